//! `postgresql` and `bootstrap` as typed settings.

use super::keys::postgresql::USER;
use super::loose::{Flag, Lines, Seconds, Text, Words};
use super::options::{self, REFUSED_BY_BASEBACKUP, REFUSED_BY_INITDB, REFUSED_BY_REWIND};
use super::parameters::{Parameters, canonical, check_name, is_recovery, spelled};
use super::python;
use super::reader::Section;
use super::roles;
use super::settings::{Bootstrap, ByRole, CustomMethod, PgUser, Postgresql, Secret};
use crate::types::address::{join, netloc, split_host_port};
use indexmap::IndexMap;
use serde_json::{Map, Value};
use std::path::{Path, PathBuf};

const DEFAULT_PORT: u16 = 5432;

/// Reads `postgresql`. `merged` holds its merged parameters. Problems are recorded in the section.
pub(super) fn read(section: &Section<'_>, scope: &str, merged: &Parameters) -> Postgresql {
    let (listen_addresses, port) = listen(section);
    let data_dir = section.path("data_dir").unwrap_or_else(|| {
        section.missing("data_dir");
        PathBuf::new()
    });
    let config_dir = absolute(section.path("config_dir").as_ref().unwrap_or(&data_dir));
    let local_host = local_host(&listen_addresses);
    let own = |parameters: &mut IndexMap<String, String>| {
        parameters.insert("cluster_name".into(), scope.to_owned());
        parameters.insert("listen_addresses".into(), listen_addresses.clone());
        parameters.insert("port".into(), port.to_string());
    };
    let complete = |merged: &Parameters| server_parameters(section, merged, &config_dir, own);
    name_bad_values(section, merged);
    let (parameters, recovery_conf) = complete(merged);
    let users = section.section("authentication");
    if users.raw("replication").is_none() {
        users.missing("replication");
    }
    let mut settings = Postgresql {
        connect_address: address(section, "connect_address", port).unwrap_or_else(|| join(&local_host, port)),
        proxy_address: address(section, "proxy_address", port),
        listen_addresses: listen_addresses.clone(),
        port,
        config_dir: config_dir.clone(),
        config_base_name: section.text_or_default("config_base_name"),
        data_dir,
        bin_dir: section.path("bin_dir"),
        bin_dir_template: section.text("bin_dir_template"),
        bin_name: section.section("bin_name").texts(),
        pgpass: section.path("pgpass").as_deref().map(absolute),
        database: section.text_or_default("database"),
        superuser: user(&users.section("superuser")),
        replication: user(&users.section("replication")),
        rewind: users.raw("rewind").map(|_| user(&users.section("rewind"))),
        parameters,
        pg_hba: lines(section, "pg_hba"),
        pg_ident: lines(section, "pg_ident"),
        pg_hosts: lines(section, "pg_hosts"),
        custom_conf: section.text("custom_conf"),
        recovery_conf,
        callbacks: section.section("callbacks").texts(),
        create_replica_methods: replica_methods(section),
        basebackup: program_options(section, "basebackup", &REFUSED_BY_BASEBACKUP),
        rewind_options: program_options(section, "rewind", &REFUSED_BY_REWIND),
        pg_ctl_timeout: section.value_or_default::<Seconds>("pg_ctl_timeout").0,
        use_unix_socket: section.flag("use_unix_socket"),
        use_unix_socket_repl: section.flag("use_unix_socket_repl"),
        before_stop: section.text("before_stop"),
        pre_promote: section.text("pre_promote"),
        post_upgrade: section.text("post_upgrade"),
        krbsrvname: section.text("krbsrvname"),
        by_role: ByRole::default(),
    };
    settings.by_role = roles::read(section, &settings, merged, complete);
    settings
}

/// Reads `bootstrap`; `None` when there is no such section.
pub(super) fn bootstrap(section: &Section<'_>) -> Option<Bootstrap> {
    if !section.present() {
        return None;
    }
    let users = section.raw("users").is_some_and(python::truth);
    if users {
        section.warn(
            "User creation is not be supported starting from v4.0.0. Please use `bootstrap.post_bootstrap` script to \
             create users."
                .into(),
        );
    }
    section.section("dcs").name_misread();
    let dcs = section.section("dcs").entries().map(|(key, value)| (key.clone(), value.clone())).collect();
    let method = section.text("method").filter(|name| name != "initdb").map(|name| {
        if !section.section(&name).present() {
            // Patroni runs initdb in this case, but an empty cluster must not replace a restore.
            section.replace("method", &format!("there is no section bootstrap.{name}"), "a bootstrap would fail");
        }
        CustomMethod { options: method_options(section, &name), name }
    });
    Some(Bootstrap {
        dcs,
        initdb: program_options(section, "initdb", &REFUSED_BY_INITDB),
        method,
        pg_hba: lines(section, "pg_hba").unwrap_or_default(),
        post_bootstrap: section.text("post_bootstrap").or_else(|| section.text("post_init")),
        users,
        skips_repository_check: section.get::<Flag>("check_repository").is_some_and(|flag| !flag.0),
    })
}

fn listen(section: &Section<'_>) -> (String, u16) {
    let Some(Text(listen)) = section.required::<Text>("listen") else { return ("localhost".into(), DEFAULT_PORT) };
    split_host_port(&listen, DEFAULT_PORT).unwrap_or_else(|| {
        section.problem("listen", &format!("'{listen}' is not host:port, or has no port number after its last colon"));
        (listen, DEFAULT_PORT)
    })
}

/// The host for local connections: `localhost` if the server listens there.
fn local_host(listen_addresses: &str) -> String {
    let mut hosts = listen_addresses.split(',').map(str::trim);
    let local = |host: &str| ["*", "localhost", "0.0.0.0", "127.0.0.1"].contains(&host.to_lowercase().as_str());
    if hosts.clone().any(local) { "localhost".into() } else { hosts.next().unwrap_or("localhost").to_owned() }
}

fn address(section: &Section<'_>, key: &str, port: u16) -> Option<String> {
    let address = section.address(key)?;
    let joined = netloc(&address, port);
    if joined.is_none() {
        section.problem(key, &format!("'{address}' is not host:port, or has no port number after its last colon"));
    }
    joined
}

fn name_bad_values(section: &Section<'_>, merged: &Parameters) {
    let given = section.section("parameters");
    for (name, value) in merged.entries().filter(|(_, value)| !value.is_null() && spelled(value).is_none()) {
        given.ignore(name, &format!("{} is not a valid parameter value", python::repr(value)));
    }
    for (name, _) in merged.entries().filter(|(_, value)| !value.is_null()) {
        if let Err(reason) = check_name(name) {
            given.ignore(&name.escape_debug().to_string(), &reason);
        }
    }
}

/// PostgreSQL and its client programs support GSSAPI (Kerberos); the agent's own connections do not.
pub(super) fn name_gssapi(section: &Section<'_>, settings: &Postgresql) {
    if settings.krbsrvname.is_some() {
        let text =
            "postgresql.krbsrvname applies only to PostgreSQL's programs: the agent does not support GSSAPI (Kerberos)";
        section.warn(text.into());
    }
    let users = [
        ("superuser", Some(&settings.superuser)),
        ("replication", Some(&settings.replication)),
        ("rewind", settings.rewind.as_ref()),
    ];
    for (name, user) in users {
        let mode = user.and_then(|user| user.options.get("gssencmode"));
        if mode.is_some_and(|mode| mode == "require") {
            section.warn(format!(
                "postgresql.authentication.{name}.gssencmode: require is not supported: the agent cannot connect"
            ));
        }
    }
}

/// Returns the server parameters, including those that the agent sets, and the recovery settings. Recovery settings in
/// `parameters` override `recovery_conf`.
fn server_parameters(
    section: &Section<'_>,
    merged: &Parameters,
    config_dir: &Path,
    own: impl FnOnce(&mut IndexMap<String, String>),
) -> (IndexMap<String, String>, IndexMap<String, String>) {
    let given = section.section("recovery_conf");
    let mut recovery: IndexMap<String, String> = given
        .entries()
        .filter_map(|(name, _)| Some((canonical(name.clone()), spelled(given.written(name)?)?)))
        .collect();
    let mut parameters = IndexMap::new();
    for (name, value) in merged.entries() {
        let Some(text) = spelled(value) else { continue };
        let name = canonical(name.clone());
        let place = if is_recovery(&name) { &mut recovery } else { &mut parameters };
        place.insert(name, text);
    }
    own(&mut parameters);
    for name in ["hba_file", "ident_file"] {
        if let Some(file) = parameters.get_mut(name) {
            *file = config_dir.join(&*file).to_string_lossy().into_owned();
        }
    }
    (parameters, recovery)
}

fn user(section: &Section<'_>) -> PgUser {
    let keys = USER.iter().map(|row| row.name).filter(|key| !["username", "password"].contains(key));
    let options = keys.filter_map(|key| Some((key.to_owned(), section.text(key)?))).collect();
    PgUser { username: section.text("username"), password: section.text("password").map(Secret::new), options }
}

fn replica_methods(section: &Section<'_>) -> Vec<CustomMethod> {
    let given = |key: &str| section.get::<Words>(key).map(|words| words.0).filter(|words| !words.is_empty());
    let names = given("create_replica_methods").or_else(|| given("create_replica_method"));
    methods(section, &names.unwrap_or_default())
}

/// The named methods with their sections; `basebackup` if there are no names.
pub(super) fn methods(section: &Section<'_>, names: &[String]) -> Vec<CustomMethod> {
    let basebackup = ["basebackup".to_owned()];
    let names = if names.is_empty() { &basebackup } else { names };
    names.iter().map(|name| CustomMethod { options: method_options(section, name), name: name.clone() }).collect()
}

fn method_options(section: &Section<'_>, name: &str) -> Map<String, Value> {
    match section.written(name) {
        Some(Value::Object(map)) => map.clone(),
        Some(list @ Value::Array(_)) => {
            let (options, _) = options::read(name, list, &[]);
            options.into_iter().map(|(key, value)| (key, value.map_or(Value::Null, Value::String))).collect()
        }
        _ => Map::new(),
    }
}

fn program_options(section: &Section<'_>, key: &str, refused: &[&str]) -> Vec<(String, Option<String>)> {
    let (options, complaints) = options::read(key, section.written(key).unwrap_or(&Value::Null), refused);
    for complaint in complaints {
        section.warn(complaint);
    }
    options
}

fn absolute(path: impl AsRef<Path>) -> PathBuf {
    std::path::absolute(&path).unwrap_or_else(|_| path.as_ref().to_owned())
}

fn lines(section: &Section<'_>, key: &str) -> Option<Vec<String>> {
    section.get::<Lines>(key).map(|lines| lines.0).filter(|lines| !lines.is_empty())
}
