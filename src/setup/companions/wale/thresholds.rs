//! Decides whether a backup is recent enough to restore.

use crate::config::python::float_repr;

/// The backup is used if the WAL written since is below both limits.
#[derive(Clone, Copy)]
pub struct Thresholds {
    pub megabytes: i64,
    /// A percentage of the backup size.
    pub percent: i64,
}

impl Thresholds {
    /// Returns whether to use the backup, and the log message.
    pub fn judge(self, size: u64, written: u64) -> (bool, String) {
        let most = i128::from(self.megabytes) << 20;
        let part = size as f64 * self.percent as f64 / 100.0;
        let (is_size_ok, is_part_ok) = (i128::from(written) < most, (written as f64) < part.trunc());
        let are_ok = is_size_ok && is_part_ok;
        let python = |flag| if flag { "True" } else { "False" };
        let verdict = if are_ok {
            "Thresholds are OK, using wal-e basebackup"
        } else {
            "wal-e backup size diff is over threshold, falling back to other means of restore"
        };
        let sentence = format!(
            "{verdict}: threshold_size={}, threshold_percent={}, threshold_percent_size={}, backup_size={}, backup_diff={}, \
             is_size_thresh_ok={}, is_percentage_thresh_ok={}",
            human(most as f64, |_| most.to_string()),
            self.percent,
            human(part, float_repr),
            human(size as f64, |_| size.to_string()),
            human(written as f64, |_| written.to_string()),
            python(is_size_ok),
            python(is_part_ok),
        );
        (are_ok, sentence)
    }
}

/// Formats bytes in the largest fitting unit. `exact` formats values below 1 KiB.
fn human(bytes: f64, exact: impl Fn(f64) -> String) -> String {
    if bytes < 1024.0 {
        return format!("{} Bytes", exact(bytes));
    }
    let mut number = bytes;
    let mut unit = ' ';
    for next in "KMGTPEZY".chars() {
        if number <= 1023.0 {
            break;
        }
        number /= 1024.0;
        unit = next;
    }
    format!("{number:.1} {unit}iB")
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: Thresholds = Thresholds { megabytes: 10240, percent: 30 };

    #[test]
    fn a_backup_is_taken_below_both_thresholds() {
        for (thresholds, size, written, taken) in [
            (DEFAULT, 1_000_000_000, 299_999_999, true),
            (DEFAULT, 1_000_000_000, 300_000_000, false),
            (DEFAULT, 1 << 40, (10 << 30) - 1, true),
            (DEFAULT, 1 << 40, 10 << 30, false),
            (Thresholds { megabytes: 0, ..DEFAULT }, 1 << 40, 0, false),
            (Thresholds { percent: 0, ..DEFAULT }, 1 << 40, 0, false),
            (Thresholds { megabytes: i64::MIN, percent: i64::MIN }, u64::MAX, u64::MAX, false),
            (Thresholds { megabytes: i64::MAX, percent: i64::MAX }, u64::MAX, u64::MAX, true),
        ] {
            assert_eq!(thresholds.judge(size, written).0, taken, "{size} {written}");
        }
    }

    #[test]
    fn the_line_is_as_pythons() {
        assert_eq!(
            DEFAULT.judge(1_000_000_000, 0).1,
            "Thresholds are OK, using wal-e basebackup: threshold_size=10.0 GiB, threshold_percent=30, \
             threshold_percent_size=286.1 MiB, backup_size=953.7 MiB, backup_diff=0 Bytes, is_size_thresh_ok=True, \
             is_percentage_thresh_ok=True"
        );
        assert_eq!(
            Thresholds { percent: 0, ..DEFAULT }.judge(1_000, 1_048_064).1,
            "wal-e backup size diff is over threshold, falling back to other means of restore: threshold_size=10.0 GiB, \
             threshold_percent=0, threshold_percent_size=0.0 Bytes, backup_size=1000 Bytes, backup_diff=1.0 MiB, \
             is_size_thresh_ok=True, is_percentage_thresh_ok=False"
        );
    }
}
