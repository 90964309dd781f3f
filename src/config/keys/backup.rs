//! `backup` in the dynamic configuration, and `pgbackrest` in the local one.

use super::row::rule::{DICTIONARY, FLAG, INTEGER, Rule, TEXT};
use super::row::{Key, key};

const INTERVAL: Rule = Rule::Either(&[TEXT, INTEGER]);
const INTERVAL_VALUES: &str = "a number with `min`, `h` or `d`";

pub const DYNAMIC: &[Key] = &[
    key("repo", TEXT, "enables backups to this repository")
        .checked()
        .values("a shared directory, or an `s3://`, `gs://` or `azure://` URL"),
    key("stanza", TEXT, "the cluster's name in the repository").checked().default_is("the scope"),
    key("encrypt", FLAG, "encrypts the repository with the secret `repo1-cipher-pass`").checked().default_is("true"),
    key("every", INTERVAL, "interval between backups, which are differential unless a full one is due")
        .checked()
        .values(INTERVAL_VALUES)
        .default_is("1d"),
    key("full_every", INTERVAL, "interval between full backups").checked().values(INTERVAL_VALUES).default_is("7d"),
    key("at", TEXT, "time of day, in UTC, from which `every` counts").checked().values("a string such as `'02:30'`"),
    key("retention", INTERVAL, "how far back a restore stays possible; rounded up to days")
        .checked()
        .values(INTERVAL_VALUES)
        .default_is("14d"),
    key("verify_every", INTERVAL, "interval between test restores; 0 turns them off")
        .checked()
        .values(INTERVAL_VALUES)
        .default_is("0"),
    key("options", DICTIONARY, "further pgBackRest options, without secrets").checked().values("a mapping"),
    key(
        "scratch_parameters",
        DICTIONARY,
        "PostgreSQL parameters for the scratch server of a restore or a verification",
    )
    .checked()
    .values("a mapping"),
    key("replace_archive_command", FLAG, "overrides a configured `archive_command` or `archive_library`")
        .checked()
        .default_is("false"),
    key("secrets_id", TEXT, "identifies the secrets that `patronictl backup enable` has distributed; other changes keep it while `repo` is the same").checked(),
    key(
        "repositories",
        DICTIONARY,
        "further repositories by name, each with the keys from `repo` to `options`, and `secrets_id`",
    )
    .checked()
    .values("a mapping"),
];

pub const LOCAL: &[Key] = &[
    key("program", TEXT, "the pgBackRest binary").env().checked().values("a path").default_is("found in `PATH`"),
    key("dir", TEXT, "where the agent keeps `pgbackrest.conf` and the secrets")
        .env()
        .checked()
        .values("a path")
        .default_is("in `membership.dir`, or next to the data directory"),
    key("secrets_file", TEXT, "secret pgBackRest options, one `NAME=VALUE` per line").env().checked().values("a path"),
    key("secrets_files", DICTIONARY, "such a file for each of `backup.repositories`, by name")
        .checked()
        .values("a mapping"),
];
