use super::*;
use std::collections::BTreeMap;

fn message(name: &str, value: &str, version: u32) -> String {
    match judge(name, value, PgVersion(version)) {
        Verdict::Keep => "kept".to_owned(),
        Verdict::Change(value, sentence) => format!("{value}: {sentence}"),
        Verdict::Remove(sentence) => sentence,
        Verdict::Unknown => "unknown".to_owned(),
    }
}

#[test]
fn values_are_judged_by_the_version() {
    for (name, value, version, wanted) in [
        ("fsync", "Off", 90_300, "kept"),
        ("fsync", "2", 150_000, "Removing bool parameter=fsync from the config due to the invalid value=2"),
        ("archive_command", "anything at all", 150_000, "kept"),
        // A boolean that became an enumeration.
        (
            "archive_mode",
            "always",
            90_400,
            "Removing bool parameter=archive_mode from the config due to the invalid value=always",
        ),
        ("archive_mode", "Always", 90_500, "kept"),
        ("archive_mode", "TRUE", 180_000, "kept"),
        (
            "password_encryption",
            "scram-sha-256",
            90_600,
            "Removing bool parameter=password_encryption from the config due to the invalid value=scram-sha-256",
        ),
        ("password_encryption", "on", 130_000, "kept"),
        (
            "password_encryption",
            "on",
            140_000,
            "Removing enum parameter=password_encryption from the config due to the invalid value=on",
        ),
        ("log_min_messages", "debug", 150_000, "kept"),
        (
            "client_min_messages",
            "loud",
            150_000,
            "Removing enum parameter=client_min_messages from the config due to the invalid value=loud",
        ),
        // Numbers, in their units.
        ("work_mem", "4MB", 150_000, "kept"),
        ("work_mem", "63", 150_000, "64: Value=63 of parameter=work_mem is too low, increasing to 64kB"),
        (
            "work_mem",
            "4XB",
            150_000,
            "Removing integer parameter=work_mem from the config due to the invalid value=4XB",
        ),
        ("shared_buffers", "1", 150_000, "16: Value=1 of parameter=shared_buffers is too low, increasing to 128kB"),
        ("statement_timeout", "1 d", 150_000, "kept"),
        ("wal_keep_segments", "5", 120_000, "kept"),
        ("wal_keep_segments", "5", 130_000, "unknown"),
        ("wal_keep_size", "5GB", 120_000, "unknown"),
        ("random_page_cost", "-1", 150_000, "0: Value=-1 of parameter=random_page_cost is too low, increasing to 0"),
        ("random_page_cost", "1e3", 150_000, "kept"),
        (
            "random_page_cost",
            "much",
            150_000,
            "Removing real parameter=random_page_cost from the config due to the invalid value=much",
        ),
        // An integer that became a real.
        (
            "autovacuum_vacuum_cost_delay",
            "101",
            110_000,
            "100: Value=101 of parameter=autovacuum_vacuum_cost_delay is too big, decreasing to 100ms",
        ),
        ("autovacuum_vacuum_cost_delay", "0.5", 120_000, "kept"),
        // Recovery.
        ("standby_mode", "on", 110_000, "kept"),
        ("standby_mode", "on", 120_000, "unknown"),
        ("recovery_target", "", 170_000, "kept"),
        (
            "recovery_target",
            "soon",
            170_000,
            "Removing enum parameter=recovery_target from the config due to the invalid value=soon",
        ),
        (
            "recovery_min_apply_delay",
            "-1",
            150_000,
            "0: Value=-1 of parameter=recovery_min_apply_delay is too low, increasing to 0ms",
        ),
        ("recovery_target_lsn", "0/0", 90_600, "unknown"),
        // A future version has the parameters of the newest known one.
        ("io_method", "worker", 990_000, "kept"),
        (
            "work_mem",
            "64mb",
            190_000,
            "Removing integer parameter=work_mem from the config due to the invalid value=64mb",
        ),
        ("io_method", "worker", 170_000, "unknown"),
        ("nonsense", "1", 150_000, "unknown"),
        ("role", "postgres", 150_000, "unknown"),
    ] {
        assert_eq!(message(name, value, version), wanted, "{name}={value} {version}");
    }
}

#[test]
fn some_came_with_a_minor_release() {
    let name = "restrict_nonsystem_relation_kind";
    assert!(came_with_a_minor(name) && !came_with_a_minor("work_mem"));
    for (version, wanted) in
        [(160_003, "unknown"), (160_004, "kept"), (150_009, "kept"), (110_022, "unknown"), (170_000, "kept")]
    {
        assert_eq!(message(name, "view", version), wanted, "{version}");
    }
}

#[test]
fn each_major_since_9_3_is_in_it() {
    let majors = [
        90_300, 90_400, 90_500, 90_600, 100_000, 110_000, 120_000, 130_000, 140_000, 150_000, 160_000, 170_000,
        180_000, 190_000,
    ];
    let of = |version: u32| {
        let names: std::collections::BTreeSet<&str> = TEXT
            .lines()
            .filter_map(|line| line.split(' ').next())
            .filter(|name| has(name, PgVersion(version)))
            .collect();
        names.len()
    };
    let counts = majors.map(of);
    assert!(counts.is_sorted() && counts[0] > 220 && counts[12] > 370, "{counts:?}");
    assert_eq!(of(90_200), 0);
}

/// Each line has the format that the header describes, and no version has two rules for a name.
#[test]
fn the_catalogue_is_well_formed() {
    let mut last: BTreeMap<&str, PgVersion> = BTreeMap::new();
    let lines = TEXT.lines().filter(|line| !line.starts_with('#'));
    for text in lines {
        let (name, rest) = text.split_once(' ').unwrap();
        assert!(!name.is_empty() && name == name.to_lowercase(), "{text}");
        let words: Vec<&str> = rest.splitn(3, ' ').collect();
        let (first, end) = (PgVersion::from_full(words[0]).unwrap(), PgVersion::from_major(words[1]).unwrap());
        assert!(first.major() <= end && last.insert(name, end).is_none_or(|before| before < first.major()), "{text}");
        let (kind, rest) = words[2].split_once(' ').unwrap_or((words[2], ""));
        match kind {
            "bool" | "string" => assert_eq!(rest, "", "{text}"),
            "enum" => assert!(rest.split('|').count() > 1, "{text}"),
            "integer" | "real" => {
                let bounds = Bounds::parse(kind, rest).unwrap();
                assert_eq!(rest.split(' ').count(), 3, "{text}");
                assert!(bounds.number(bounds.least).unwrap() <= bounds.number(bounds.most).unwrap(), "{text}");
                let unit = bounds.unit.map(crate::types::quantity::BaseUnit::parse);
                assert_ne!(unit, Some(None), "{text}");
            }
            _ => panic!("{text}"),
        }
    }
    assert!(last.len() > 390, "{}", last.len());
    assert_eq!(last.values().max(), Some(&NEWEST));
}
