//! `postgresql`.

use super::row::rule::{CONNECT, Check, DICTIONARY, FLAG, Rule, TEXT, TEXTS, between, seconds};
use super::row::{Change, Key, key};

/// What PostgreSQL allows of connections and processes.
const MOST_CONNECTIONS: i64 = 262_143;

/// `postgresql`, local and dynamic.
pub const KEYS: &[Key] = &[
    key("listen", Rule::Check(Check::ListenHosts), "`listen_addresses` and `port`")
        .env()
        .required()
        .local()
        .values("HOST[,HOST...]:PORT, needed")
        .takes(Change::Server),
    key("connect_address", CONNECT, "where others find this server")
        .env()
        .required()
        .local()
        .default_is("first host of `listen`, `localhost` for those of this machine")
        .values("HOST:PORT"),
    key("proxy_address", CONNECT, "a pooler or proxy in front of it, shown to clients as `proxy_url`")
        .env()
        .checked()
        .local()
        .values("HOST:PORT"),
    key("authentication", Rule::Section(AUTHENTICATION), "").required().local().protects(),
    key("data_dir", Rule::Check(Check::DataDir), "data directory")
        .env()
        .required()
        .local()
        .values("a path, needed")
        .takes(Change::Agent),
    key("config_dir", TEXT, "where `postgresql.conf` is")
        .env()
        .local()
        .default_is("as `data_dir`")
        .values("a path")
        .takes(Change::Agent),
    key("config_base_name", TEXT, "for forks that call `postgresql.conf` otherwise")
        .local()
        .default("postgresql")
        .values("a file name without `.conf`")
        .takes(Change::Agent),
    key("bin_name", Rule::Section(BIN_NAME), "").checked(),
    key("bin_dir", Rule::Programs, "PostgreSQL's programs")
        .env()
        .checked()
        .default_is("from `PATH`")
        .values("a path")
        .takes(Change::Next),
    key("pgpass", TEXT, "password file that the agent writes for libpq; `~/pgpass` without")
        .env()
        .local()
        .values("a path")
        .takes(Change::Next),
    key("database", TEXT, "database that the agent connects to").default("postgres"),
    key(
        "krbsrvname",
        TEXT,
        "Kerberos service name for standbys and PostgreSQL's programs; the agent itself [cannot log in by \
         GSSAPI](../differences.md#postgresql)",
    ),
    key("use_unix_socket", FLAG, "the agent connects by the socket").default("false"),
    key("use_unix_socket_repl", FLAG, "so do its replication connections").default("false"),
    key(
        "parameters",
        Rule::Open(LOCAL_PARAMETERS),
        "server parameters; null takes one away. Those that PostgreSQL reads only at its start take a \
         restart. See [those that the cluster controls](#parameters-that-the-cluster-controls)",
    )
    .checked()
    .values("a mapping")
    .takes(Change::ReloadOrServer),
    key("parameters_primary", DICTIONARY, "laid over `parameters` on the primary").takes(Change::ReloadOrServer),
    key("parameters_replica", DICTIONARY, "laid over `parameters` on a replica").takes(Change::ReloadOrServer),
    key("parameters_standby_leader", DICTIONARY, "laid over `parameters` on a standby leader")
        .takes(Change::ReloadOrServer),
    PG_HBA,
    key("pg_hba_primary", TEXTS, "in place of `pg_hba` on the primary").protects().values("a list of lines"),
    key("pg_hba_replica", TEXTS, "in place of `pg_hba` on a replica").protects().values("a list of lines"),
    key("pg_hba_standby_leader", TEXTS, "in place of `pg_hba` on a standby leader")
        .protects()
        .values("a list of lines"),
    PG_IDENT,
    key("pg_ident_primary", TEXTS, "in place of `pg_ident` on the primary").values("a list of lines"),
    key("pg_ident_replica", TEXTS, "in place of `pg_ident` on a replica").values("a list of lines"),
    key("pg_ident_standby_leader", TEXTS, "in place of `pg_ident` on a standby leader").values("a list of lines"),
    key("custom_conf", TEXT, "included in `postgresql.conf` in place of `postgresql.base.conf`").values("a path"),
    key(
        "recovery_conf",
        DICTIONARY,
        "recovery settings of a standby, as `restore_command`; those among `parameters` win over them",
    ),
    PG_CTL_TIMEOUT,
    USE_SLOTS,
    USE_PG_REWIND,
    key("rewind", DICTIONARY, "options of pg_rewind").values("a mapping or list of options").takes(Change::Next),
    key("remove_data_directory_on_rewind_failure", FLAG, "copy anew when pg_rewind fails").default("false"),
    key(
        "remove_data_directory_on_diverged_timelines",
        FLAG,
        "copy anew when timelines diverge and pg_rewind is not used or cannot help",
    )
    .default("false"),
    key(
        "remove_data_directory_on_missing_wal",
        FLAG,
        "copy a standby anew, at most once an hour, when the WAL that it needs has been removed",
    )
    .default("false"),
    key("create_replica_methods", TEXTS, "how a member is copied, tried in this order")
        .also(&["create_replica_method"])
        .default("[basebackup]")
        .values("a list of names")
        .takes(Change::Next),
    key("basebackup", DICTIONARY, "options of pg_basebackup")
        .values("a mapping or list of options")
        .takes(Change::Next),
    key("callbacks", Rule::Section(CALLBACKS), ""),
    command("before_stop", "run before a stop, 60 s at most"),
    command("pre_promote", "run before a promotion; if it fails there is none and the lock is given back"),
    key("name", TEXT, "old place of `name`").takes(Change::Agent),
    key("replication", DICTIONARY, "old place of `authentication.replication`"),
    key("superuser", DICTIONARY, "old place of `authentication.superuser`"),
    key("pg_rewind", DICTIONARY, "old place of a superuser for pg_rewind; turns `use_pg_rewind` on"),
];

const PG_HBA: Key = key("pg_hba", TEXTS, "the whole `pg_hba.conf`, if `hba_file` is not set")
    .checked()
    .protects()
    .values("a list of lines");
const PG_IDENT: Key =
    key("pg_ident", TEXTS, "the whole `pg_ident.conf`, if `ident_file` is not set").checked().values("a list of lines");
const PG_CTL_TIMEOUT: Key = key("pg_ctl_timeout", seconds(0), "seconds for start, stop and promotion")
    .checked()
    .default("60")
    .takes(Change::Next);
const USE_SLOTS: Key = key("use_slots", FLAG, "standbys stream from slots").dynamic().default("true");
const USE_PG_REWIND: Key = key("use_pg_rewind", FLAG, "a former primary is rewound").checked().default("false");

/// What Patroni checks of `bootstrap.dcs.postgresql`, in its order.
pub const DYNAMIC: &[Key] = &[
    key("parameters", Rule::Open(DYNAMIC_PARAMETERS), "").checked(),
    USE_PG_REWIND,
    PG_HBA,
    PG_IDENT,
    PG_CTL_TIMEOUT,
    USE_SLOTS.checked(),
];

/// What Patroni checks of the local parameters.
const LOCAL_PARAMETERS: &[Key] = &[key("unix_socket_directories", TEXT, "").checked()];

/// What it checks of those in `bootstrap.dcs`; the agent has bounds of its own for them.
const DYNAMIC_PARAMETERS: &[Key] = &[
    key("max_connections", between(1, MOST_CONNECTIONS), "").checked(),
    key("max_locks_per_transaction", between(10, 2_147_483_647), "").checked(),
    key("max_prepared_transactions", between(0, MOST_CONNECTIONS), "").checked(),
    key("max_replication_slots", between(0, MOST_CONNECTIONS), "").checked(),
    key("max_wal_senders", between(0, MOST_CONNECTIONS), "").checked(),
    key("max_worker_processes", between(0, MOST_CONNECTIONS), "").checked(),
];

/// `postgresql.bin_name`.
const BIN_NAME: &[Key] = &[
    program("pg_ctl"),
    program("initdb"),
    program("pg_controldata"),
    program("pg_basebackup"),
    program("postgres"),
    program("pg_isready"),
    program("pg_rewind"),
];

const fn program(name: &'static str) -> Key {
    key(name, Rule::Check(Check::Program), "the name under which this program is installed")
        .env()
        .checked()
        .default(name)
        .values("a file name")
        .takes(Change::Next)
}

/// `postgresql.callbacks`.
const CALLBACKS: &[Key] = &[
    command("on_start", "called when PostgreSQL has started"),
    command("on_stop", "called when it has stopped"),
    command("on_restart", "called when it was restarted"),
    command("on_reload", "called when it was reloaded"),
    command("on_role_change", "called when it was promoted or demoted"),
];

const fn command(name: &'static str, about: &'static str) -> Key {
    key(name, TEXT, about).values("a command").takes(Change::Next)
}

/// `postgresql.authentication`.
const AUTHENTICATION: &[Key] = &[
    key("replication", Rule::Section(USER), "").required(),
    key("superuser", Rule::Section(USER), "").required(),
    key("rewind", Rule::Section(USER), "").checked(),
];

/// A user of `postgresql.authentication`.
pub const USER: &[Key] = &[
    key("username", TEXT, "user name; the section `replication` is needed").env().required(),
    key("password", TEXT, "password").env().checked().protects(),
    key("sslmode", TEXT, "libpq's keyword").env().protects(),
    key("sslcert", TEXT, "libpq's keyword").env().values("a path"),
    key("sslkey", TEXT, "libpq's keyword").env().values("a path"),
    key("sslpassword", TEXT, "libpq's keyword").env(),
    key("sslrootcert", TEXT, "libpq's keyword").env().protects().values("a path"),
    key("sslcrl", TEXT, "libpq's keyword").env().protects().values("a path"),
    key("sslcrldir", TEXT, "libpq's keyword").env().protects().values("a path"),
    key("gssencmode", TEXT, "libpq's keyword; with `require` the agent cannot connect").env().protects(),
    key("channel_binding", TEXT, "libpq's keyword").env().protects(),
    key("sslnegotiation", TEXT, "libpq's keyword").env(),
];
