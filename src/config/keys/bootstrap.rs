//! `bootstrap`: read only by the member that creates the cluster.

use super::dynamic;
use super::row::rule::{DICTIONARY, FLAG, Rule, TEXT, TEXTS};
use super::row::{Change, Key, key};

pub const KEYS: &[Key] = &[
    key("dcs", Rule::Section(dynamic::KEYS), "initial dynamic configuration")
        .required()
        .values("a mapping")
        .takes(Change::New),
    key(
        "initdb",
        Rule::Each(&Rule::Either(&[TEXT, DICTIONARY])),
        "initdb options, such as `- data-checksums` or `- encoding: UTF8`",
    )
    .checked()
    .values("a list of options")
    .takes(Change::New),
    key(
        "method",
        TEXT,
        "how the first data directory is created: [`from_backup`](../operating/restore.md#bootstrap-from-a-backup), or \
         the name of a section with a command; see [an example](../operating/archiving.md#restore-into-a-new-cluster)",
    )
    .checked()
    .default("initdb")
    .values("a name")
    .takes(Change::New),
    key(
        "check_repository",
        FLAG,
        "initdb waits until the repository in `bootstrap.dcs.backup` has shown that the stanza has no backups",
    )
    .checked()
    .default_is("true")
    .takes(Change::New),
    key("pg_hba", TEXTS, "lines appended to the `pg_hba.conf` that initdb writes")
        .values("a list of lines")
        .takes(Change::New),
    key(
        "post_bootstrap",
        TEXT,
        "runs with a connection string once the first server is up; if it fails, the bootstrap is cancelled",
    )
    .also(&["post_init"])
    .values("a command")
    .takes(Change::New),
    key("users", DICTIONARY, "creates no users and logs a message; use `post_bootstrap`").takes(Change::New),
];
