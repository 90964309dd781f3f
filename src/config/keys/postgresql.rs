//! The `postgresql` section.

use super::row::rule::{CONNECT, Check, DICTIONARY, FLAG, Rule, TEXT, TEXTS, between, seconds};
use super::row::{Change, Key, key};

/// PostgreSQL's upper limit for connections and processes.
const MOST_CONNECTIONS: i64 = 262_143;

/// `postgresql`, local and dynamic.
pub const KEYS: &[Key] = &[
    key("listen", Rule::Check(Check::ListenHosts), "sets `listen_addresses` and `port`")
        .env()
        .required()
        .local()
        .values("HOST[,HOST...]:PORT, required")
        .takes(Change::Server),
    key("connect_address", CONNECT, "address that other members and clients use for this server")
        .env()
        .required()
        .local()
        .default_is("first host of `listen`, or `localhost` if it includes loopback")
        .values("HOST:PORT"),
    key("proxy_address", CONNECT, "pooler or proxy in front of this server, published as `proxy_url`")
        .env()
        .checked()
        .local()
        .values("HOST:PORT")
        .lenient(),
    key("authentication", Rule::Section(AUTHENTICATION), "").required().local().protects(),
    key("data_dir", Rule::Check(Check::DataDir), "data directory")
        .env()
        .required()
        .local()
        .values("a path, required")
        .takes(Change::Agent),
    key("config_dir", TEXT, "directory of `postgresql.conf`")
        .env()
        .local()
        .default_is("as `data_dir`")
        .values("a path")
        .takes(Change::Agent),
    key("config_base_name", TEXT, "for forks that rename `postgresql.conf`")
        .local()
        .default("postgresql")
        .values("a file name without `.conf`")
        .takes(Change::Agent),
    key("bin_name", Rule::Section(BIN_NAME), "").checked(),
    key("bin_dir", Rule::Programs, "directory of the PostgreSQL binaries")
        .env()
        .checked()
        .default_is("from `PATH`")
        .values("a path")
        .takes(Change::Next),
    key(
        "bin_dir_template",
        TEXT,
        "directory of the binaries of other major versions, if `bin_dir` has no version number",
    )
    .local()
    .values("a path with `{version}`")
    .takes(Change::Next),
    key("pgpass", TEXT, "password file that the agent writes for libpq; `~/pgpass` if unset")
        .env()
        .local()
        .values("a path")
        .takes(Change::Next),
    key("database", TEXT, "database that the agent connects to").default("postgres"),
    key(
        "krbsrvname",
        TEXT,
        "Kerberos service name for standbys and PostgreSQL's client programs; the agent itself [does not support \
         GSSAPI](differences.md#postgresql)",
    )
    .lenient(),
    key("use_unix_socket", FLAG, "the agent connects through the Unix socket").default("false").lenient(),
    key("use_unix_socket_repl", FLAG, "the agent's replication connections use the Unix socket")
        .default("false")
        .lenient(),
    key(
        "parameters",
        Rule::Open(LOCAL_PARAMETERS),
        "server parameters; null removes one. Some need a PostgreSQL restart. See also [parameters that the cluster \
         controls](#parameters-that-the-cluster-controls)",
    )
    .checked()
    .values("a mapping")
    .takes(Change::ReloadOrServer),
    key("parameters_primary", DICTIONARY, "overrides `parameters` on the primary").takes(Change::ReloadOrServer),
    key("parameters_replica", DICTIONARY, "overrides `parameters` on a replica").takes(Change::ReloadOrServer),
    key("parameters_standby_leader", DICTIONARY, "overrides `parameters` on a standby leader")
        .takes(Change::ReloadOrServer),
    PG_HBA,
    key("pg_hba_primary", TEXTS, "replaces `pg_hba` on the primary").protects().values("a list of lines"),
    key("pg_hba_replica", TEXTS, "replaces `pg_hba` on a replica").protects().values("a list of lines"),
    key("pg_hba_standby_leader", TEXTS, "replaces `pg_hba` on a standby leader").protects().values("a list of lines"),
    PG_IDENT,
    key("pg_ident_primary", TEXTS, "replaces `pg_ident` on the primary").values("a list of lines"),
    key("pg_ident_replica", TEXTS, "replaces `pg_ident` on a replica").values("a list of lines"),
    key("pg_ident_standby_leader", TEXTS, "replaces `pg_ident` on a standby leader").values("a list of lines"),
    PG_HOSTS,
    key("pg_hosts_primary", TEXTS, "replaces `pg_hosts` on the primary").values("a list of lines"),
    key("pg_hosts_replica", TEXTS, "replaces `pg_hosts` on a replica").values("a list of lines"),
    key("pg_hosts_standby_leader", TEXTS, "replaces `pg_hosts` on a standby leader").values("a list of lines"),
    key("custom_conf", TEXT, "file that `postgresql.conf` includes instead of `postgresql.base.conf`").values("a path"),
    key(
        "recovery_conf",
        DICTIONARY,
        "a standby's recovery settings, such as `restore_command`; `parameters` overrides them",
    ),
    PG_CTL_TIMEOUT,
    USE_SLOTS,
    USE_PG_REWIND,
    key("rewind", DICTIONARY, "pg_rewind options").values("a mapping or list of options").takes(Change::Next),
    key("remove_data_directory_on_rewind_failure", FLAG, "reinitialize the member if pg_rewind fails")
        .default("false")
        .lenient(),
    key(
        "remove_data_directory_on_diverged_timelines",
        FLAG,
        "reinitialize a diverged member if pg_rewind is off or cannot be used",
    )
    .default("false")
    .lenient(),
    key(
        "remove_data_directory_on_missing_wal",
        FLAG,
        "reinitialize a standby, at most once an hour, if WAL that it needs has been removed",
    )
    .default("false")
    .lenient(),
    key("create_replica_methods", TEXTS, "methods for cloning a member, tried in order")
        .also(&["create_replica_method"])
        .default("[basebackup]")
        .values("a list of names")
        .takes(Change::Next),
    key("basebackup", DICTIONARY, "pg_basebackup options").values("a mapping or list of options").takes(Change::Next),
    key("callbacks", Rule::Section(CALLBACKS), "").lenient(),
    command("before_stop", "runs before PostgreSQL is stopped, for at most 60 s (2 s before an immediate stop)"),
    command("pre_promote", "runs before a promotion; if it fails, the member releases the leader lock instead"),
    command(
        "post_upgrade",
        "runs on the primary after a major upgrade or its rollback, with the previous and the current version",
    ),
    key("name", TEXT, "legacy location of `name`").takes(Change::Agent),
    key("replication", DICTIONARY, "legacy location of `authentication.replication`"),
    key("superuser", DICTIONARY, "legacy location of `authentication.superuser`"),
    key("pg_rewind", DICTIONARY, "legacy superuser for pg_rewind; enables `use_pg_rewind`"),
];

const PG_HBA: Key = key("pg_hba", TEXTS, "content of `pg_hba.conf`, unless `hba_file` is set")
    .checked()
    .protects()
    .values("a list of lines");
const PG_IDENT: Key = key("pg_ident", TEXTS, "content of `pg_ident.conf`, unless `ident_file` is set")
    .checked()
    .values("a list of lines");
const PG_HOSTS: Key =
    key("pg_hosts", TEXTS, "content of `pg_hosts.conf` (PostgreSQL 19 and later), unless `hosts_file` is set")
        .checked()
        .values("a list of lines");
const PG_CTL_TIMEOUT: Key = key("pg_ctl_timeout", seconds(0), "seconds to wait for a start, stop or promotion")
    .checked()
    .default("60")
    .takes(Change::Next);
const USE_SLOTS: Key = key("use_slots", FLAG, "standbys stream through replication slots").dynamic().default("true");
const USE_PG_REWIND: Key =
    key("use_pg_rewind", FLAG, "use pg_rewind to rejoin a diverged member").checked().default("false").lenient();

/// The keys of `bootstrap.dcs.postgresql` that Patroni validates, in Patroni's order.
pub const DYNAMIC: &[Key] = &[
    key("parameters", Rule::Open(DYNAMIC_PARAMETERS), "").checked(),
    USE_PG_REWIND,
    PG_HBA,
    PG_IDENT,
    PG_HOSTS,
    PG_CTL_TIMEOUT,
    USE_SLOTS.checked(),
];

/// The local parameters that Patroni validates.
const LOCAL_PARAMETERS: &[Key] = &[key("unix_socket_directories", TEXT, "").checked()];

/// The parameters in `bootstrap.dcs` that Patroni validates. The agent applies its own bounds to them.
const DYNAMIC_PARAMETERS: &[Key] = &[
    key("max_connections", between(1, MOST_CONNECTIONS), "").checked(),
    key("max_locks_per_transaction", between(10, 2_147_483_647), "").checked(),
    key("max_prepared_transactions", between(0, MOST_CONNECTIONS), "").checked(),
    key("max_replication_slots", between(0, MOST_CONNECTIONS), "").checked(),
    key("max_wal_senders", between(0, MOST_CONNECTIONS), "").checked(),
    key("max_worker_processes", between(0, MOST_CONNECTIONS), "").checked(),
];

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
    key(name, Rule::Check(Check::Program), "installed name of this binary")
        .env()
        .checked()
        .default(name)
        .values("a file name")
        .takes(Change::Next)
}

const CALLBACKS: &[Key] = &[
    command("on_start", "runs after PostgreSQL has started"),
    command("on_stop", "runs after PostgreSQL has stopped"),
    command("on_restart", "runs after a restart"),
    command("on_reload", "runs after a reload"),
    command("on_role_change", "runs after a promotion or demotion"),
];

const fn command(name: &'static str, about: &'static str) -> Key {
    key(name, TEXT, about).values("a command").takes(Change::Next)
}

const AUTHENTICATION: &[Key] = &[
    key("replication", Rule::Section(USER), "").required(),
    key("superuser", Rule::Section(USER), "").required(),
    key("rewind", Rule::Section(USER), "").checked(),
];

/// A user of `postgresql.authentication`.
pub const USER: &[Key] = &[
    key("username", TEXT, "user name; the `replication` section is required").env().required(),
    key("password", TEXT, "password").env().checked(),
    key("sslmode", TEXT, "as in libpq").env().protects(),
    key("sslcert", TEXT, "as in libpq").env().values("a path"),
    key("sslkey", TEXT, "as in libpq").env().values("a path"),
    key("sslpassword", TEXT, "as in libpq").env(),
    key("sslrootcert", TEXT, "as in libpq").env().protects().values("a path"),
    key("sslcrl", TEXT, "as in libpq").env().protects().values("a path"),
    key("sslcrldir", TEXT, "as in libpq").env().protects().values("a path"),
    key("gssencmode", TEXT, "as in libpq; the agent cannot connect with `require`").env().protects(),
    key("channel_binding", TEXT, "as in libpq").env().protects(),
    key("sslnegotiation", TEXT, "as in libpq").env(),
];
