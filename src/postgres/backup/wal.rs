//! Parses the lines of `pg_waldump`.

use crate::types::{Lsn, Wall};

/// The position and the description of a record.
pub(super) fn record(line: &str) -> Option<(Lsn, &str)> {
    let (head, description) = line.strip_prefix("rmgr: ")?.split_once(", desc: ")?;
    Some((head.split_once("lsn: ")?.1.split_once(',')?.0.parse().ok()?, description))
}

/// The time of a commit. `pg_waldump` must run in UTC.
pub(super) fn commit_time(description: &str) -> Option<Wall> {
    let of_prepared = || Some(description.strip_prefix("COMMIT_PREPARED ")?.split_once(": ")?.1);
    let rest = description.strip_prefix("COMMIT ").or_else(of_prepared)?;
    format!("{}Z", rest.split_once(" UTC")?.0).parse().ok()
}

/// The time in the record that a promotion writes.
pub(super) fn promotion_time(description: &str) -> Option<Wall> {
    let (_, rest) = description.strip_prefix("END_OF_RECOVERY ")?.split_once("; time ")?;
    format!("{}Z", rest.split_once(" UTC")?.0).parse().ok()
}

/// A commit that has removed files.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Removal {
    pub time: Wall,
    /// The database and the number of each file.
    pub files: Vec<(u32, u32)>,
    /// The OIDs of the dropped relations, from PostgreSQL 15 on.
    pub dropped: Vec<u32>,
    /// The OIDs of all changed relations.
    pub changed: Vec<u32>,
}

impl Removal {
    pub fn parse(description: &str) -> Option<Self> {
        let part = |label: &str| Some(description.split_once(label)?.1.split(';').next()?.split_whitespace());
        let last_two = |path: &str| {
            let mut numbers = path.rsplit('/').map(|number| number.parse::<u32>().ok());
            let last = numbers.next()??;
            Some((numbers.next()??, last))
        };
        let files = part("; rels:")?.filter_map(last_two).collect();
        let of_relations = part("dropped stats:").into_iter().flatten().filter(|item| item.starts_with("2/"));
        let changed =
            description.split(" relcache ").skip(1).filter_map(|it| it.split([' ', ';']).next()?.parse().ok());
        Some(Self {
            time: commit_time(description)?,
            files,
            dropped: of_relations.filter_map(last_two).map(|(_, oid)| oid).collect(),
            changed: changed.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_names_its_files_and_relations() {
        let line = "rmgr: Transaction len (rec/tot):   1029/  1029, tx:        729, lsn: 0/0301E3F8, prev 0/0301E3C0, desc: \
            COMMIT 2030-01-02 09:12:48.988818 UTC; rels: base/5/7 pg_tblspc/16384/PG_15_202209061/5/8; subxacts: 730; \
            dropped stats: 2/5/6 3/5/1; inval msgs: catcache 80 relcache 6 snapshot 2608 relcache 9";
        let (lsn, description) = record(line).unwrap();
        let time = "2030-01-02T09:12:48.988818Z".parse().unwrap();
        let removal = Some(Removal { time, files: vec![(5, 7), (5, 8)], dropped: vec![6], changed: vec![6, 9] });
        assert_eq!((lsn, &Removal::parse(description)), (Lsn(0x301_E3F8), &removal));
        assert_eq!(Removal::parse(&description.replace("COMMIT", "COMMIT_PREPARED 729:")), removal);
        assert_eq!(Removal::parse(&description.replace("COMMIT", "ABORT")), None);
    }

    #[test]
    fn a_promotion_has_a_time() {
        let text = "END_OF_RECOVERY tli 2; prev tli 1; time 2030-01-02 09:12:48.500000 UTC; wal_level replica";
        assert_eq!(promotion_time(text), Some("2030-01-02T09:12:48.5Z".parse().unwrap()));
    }

    proptest::proptest! {
        #[test]
        fn no_line_breaks_the_parser(text in "(rmgr: |lsn: 0/1,|, desc: |COMMIT |; rels:| UTC| relcache |2/|\\PC){0,20}") {
            drop((record(&text), Removal::parse(&text)));
        }
    }
}
