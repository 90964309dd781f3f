//! Which backups a retention removes. pgBackRest does the removal, and counts every backup, whether or not it can be restored.

use super::catalog::Backup;
use crate::config::backup::Retention;
use crate::types::Wall;

/// The oldest full backup that stays. The backups are in the order in which they were taken.
fn first_kept<'a>(backups: impl Iterator<Item = &'a Backup>, retention: Retention, now: Wall) -> Option<&'a Backup> {
    let full: Vec<&Backup> = backups.filter(|backup| backup.is_full).collect();
    let position = match retention {
        Retention::Count(count) => full.len().saturating_sub(count.max(1)),
        Retention::Days(days) => {
            let limit = now.as_second().saturating_sub_unsigned(days.saturating_mul(86_400));
            full.iter().rposition(|backup| backup.ended_at.as_second() < limit).unwrap_or_default()
        }
    };
    full.get(position).copied()
}

/// The backups that expire after the next one, which can be a full one.
#[must_use]
pub fn expiring(backups: &[Backup], retention: Retention, now: Wall) -> Vec<&Backup> {
    let next = Backup { is_full: true, ended_at: now, ..Backup::default() };
    let first = first_kept(backups.iter().chain([&next]), retention, now);
    backups.iter().take_while(|backup| first.is_some_and(|first| first != *backup)).collect()
}

/// The number of full backups to keep, if the retention would let one that cannot be restored replace a good one.
/// Failed attempts leave such backups, every five minutes.
#[must_use]
pub fn safe_count(
    backups: &[Backup],
    is_good: impl Fn(&Backup) -> bool,
    retention: Retention,
    now: Wall,
) -> Option<usize> {
    let from = |first: &Backup| backups.iter().skip_while(|it| *it != first).filter(|it| it.is_full).count();
    let needed = from(first_kept(backups.iter().filter(|backup| is_good(backup)), retention, now)?);
    (needed > from(first_kept(backups.iter(), retention, now)?)).then_some(needed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> Wall {
        Wall::from_second(1000 * 86_400).unwrap()
    }

    /// Each word is an age in days, and F for a full backup, D for a differential one, or X for a full one without its WAL.
    fn backups(words: &str) -> Vec<Backup> {
        let backup = |word: &str| {
            let age: i64 = word.trim_end_matches(char::is_alphabetic).parse().unwrap();
            let ended_at = Wall::from_second((1000 - age) * 86_400).unwrap();
            Backup { label: word.to_owned(), is_full: !word.ends_with('D'), ended_at, ..Backup::default() }
        };
        words.split(' ').map(backup).collect()
    }

    #[test]
    fn the_backups_before_the_oldest_needed_one_expire() {
        let all = backups("300F 299D 90F 30F 2D");
        for (retention, expected) in [
            (Retention::Days(14), "300F 299D 90F"),
            (Retention::Days(365), ""),
            (Retention::Count(3), "300F 299D"),
            (Retention::Count(1), "300F 299D 90F 30F 2D"),
        ] {
            let labels: Vec<&str> = expiring(&all, retention, now()).iter().map(|it| it.label.as_str()).collect();
            assert_eq!(labels.join(" "), expected, "{retention:?}");
        }
    }

    #[test]
    fn failed_attempts_push_no_good_backup_out() {
        for (words, retention, expected) in [
            ("21F 14F 7F 3X 2X 0F", Retention::Count(2), Some(4)),
            ("21F 14X 7F 0F", Retention::Count(2), None),
            ("28F 21F 15X 7F 0F", Retention::Days(14), Some(4)),
            ("28X 21F 7X 0F", Retention::Days(14), None),
        ] {
            let count = safe_count(&backups(words), |it| !it.label.ends_with('X'), retention, now());
            assert_eq!(count, expected, "{words}");
        }
    }
}
