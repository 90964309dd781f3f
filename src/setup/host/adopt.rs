//! `--adopt` of `init` and `join`: reads a running server, and prepares it for the agent.

use super::default_server::POSTGRES_PORT;
use super::machine::Machine;
use super::{block_on, programs, release, say, tls};
use crate::config::parameters;
use crate::config::settings::PgUser;
use crate::membership::{REPLICATION_USER, REWIND_USER, State};
use crate::postgres::configuration::conf_file::{self, AUTO_CONF};
use crate::postgres::connection::conninfo::Conninfo;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::Session;
use crate::postgres::data_dir::volumes;
use crate::postgres::debian;
use crate::postgres::provision::users;
use anyhow::{Context as _, Error, Result, anyhow, bail};
use indexmap::IndexMap;
use serde_json::{Value, json};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

const CANNOT_CONNECT_NOW: &str = "57P03";
const TIMEOUT: Duration = Duration::from_secs(30);
/// These belong to one host, or the agent sets them.
const NOT_SHARED: [&str; 15] = [
    "cluster_name",
    "config_file",
    "data_directory",
    "external_pid_file",
    "hba_file",
    "hosts_file",
    "ident_file",
    "listen_addresses",
    "port",
    "ssl",
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_key_file",
    "stats_temp_directory",
    "unix_socket_directories",
];
const AUTHENTICATION_FILES: [(&str, &str); 2] = [("hba_file", "pg_hba.conf"), ("ident_file", "pg_ident.conf")];

pub const SYNC_NAMES: &str = "synchronous_standby_names";
/// The agent includes the old postgresql.conf, whose values apply whenever the agent omits these settings. A standby
/// could then not disconnect from a former primary, and a primary would wait for standbys that are gone.
const CLEARED: [(&str, &str); 4] =
    [("primary_conninfo", ""), ("primary_slot_name", ""), ("recovery_min_apply_delay", "0"), (SYNC_NAMES, "")];

/// What the server must be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Primary,
    Standby,
}

pub struct Adopted {
    role: Role,
    pub server: Server,
    pub port: u16,
    /// For the `postgresql` section of this member.
    pub local: Value,
    /// For the dynamic configuration.
    pub dynamic: Value,
    pub config_dir: PathBuf,
    /// What is lost later, unless the operator acts.
    pub warnings: Vec<String>,
    debian: Option<debian::Cluster>,
    pub conn: Conninfo,
}

/// What the server reports.
#[derive(Default)]
pub struct Server {
    /// All settings as SHOW prints them.
    pub shown: IndexMap<String, String>,
    /// The settings in its files, with the file of each.
    pub written: Vec<(String, String, String)>,
    /// The same without postgresql.auto.conf.
    pub base: IndexMap<String, String>,
    pub slots: Vec<String>,
    /// Those that PostgreSQL does not synchronize to standbys.
    pub local_slots: Vec<String>,
    /// The parameters on its command line that the agent does not take over.
    pub command_line: Vec<String>,
}

impl Server {
    /// Whether ALTER SYSTEM has set it.
    pub fn is_altered(&self, name: &str) -> bool {
        self.written.iter().any(|(written, _, file)| written == name && file.ends_with(AUTO_CONF))
    }

    pub fn get(&self, name: &str) -> &str {
        self.shown.get(name).map_or("", String::as_str)
    }
}

async fn read(conn: &Conninfo) -> Result<Server> {
    let port = conn.get("port").map_or("", String::as_str);
    let session = Session::open(conn, &SessionOptions::unlimited()).await.map_err(|error| {
        let user = conn.get("user").map_or("", String::as_str);
        match error.is(CANNOT_CONNECT_NOW) {
            true => {
                anyhow!("{error:#}. Wait until the server has started. A standby needs hot_standby = on, and a restart")
            }
            false => anyhow!(
                "{error:#}. The server must run on port {port} (see --port), and admit the superuser {user} by `peer`"
            ),
        }
    })?;
    let rows = async |sql: &str| {
        let rows = session.query_within(sql, TIMEOUT).await?;
        let cell = |row: &crate::postgres::connection::session::Row, at| row.text(at).unwrap_or_default().to_owned();
        anyhow::Ok(rows.iter().map(|row| (cell(row, 0), cell(row, 1), cell(row, 2))).collect::<Vec<_>>())
    };
    let shown = "SELECT name, pg_catalog.current_setting(name), '' FROM pg_catalog.pg_settings \
                 UNION ALL SELECT 'in_recovery', pg_catalog.pg_is_in_recovery()::text, ''";
    let written = "SELECT DISTINCT ON (lower(name)) lower(name), setting, sourcefile FROM pg_catalog.pg_file_settings \
                   WHERE name IS NOT NULL ORDER BY lower(name), seqno DESC";
    let base = "SELECT lower(name), setting, '' FROM pg_catalog.pg_file_settings \
                WHERE sourcefile NOT LIKE '%/postgresql.auto.conf' ORDER BY seqno";
    let slots = "SELECT slot_name, pg_catalog.to_json(s)->>'failover', '' FROM pg_catalog.pg_replication_slots s \
                 WHERE NOT temporary ORDER BY 1";
    let slots = rows(slots).await?;
    let options = "SELECT name, '', '' FROM pg_catalog.pg_settings WHERE source = 'command line' ORDER BY 1";
    let is_lost = |name: &String| !NOT_SHARED.contains(&name.as_str()) && !parameters::is_controlled(name);
    Ok(Server {
        shown: rows(shown).await?.into_iter().map(|(name, value, _)| (name, value)).collect(),
        written: rows(written).await?,
        base: rows(base).await?.into_iter().map(|(name, value, _)| (name, value)).collect(),
        local_slots: slots
            .iter()
            .filter(|(_, failover, _)| failover != "true")
            .map(|(name, ..)| name.clone())
            .collect(),
        slots: slots.into_iter().map(|(name, ..)| name).collect(),
        command_line: rows(options).await?.into_iter().map(|(name, ..)| name).filter(is_lost).collect(),
    })
}

/// Why this server cannot be adopted, with the remedy.
fn obstacle(server: &Server, role: Role, config_dir: &Path, has_own_certificate: bool) -> Option<String> {
    let is_overriding = |(name, _, file): &&(String, String, String)| {
        file.ends_with(AUTO_CONF) && name.starts_with("ssl") && NOT_SHARED.contains(&name.as_str())
    };
    let misplaced =
        AUTHENTICATION_FILES.iter().find(|(name, file)| Path::new(server.get(name)) != config_dir.join(file));
    let is_debians = server.get("ssl_cert_file").contains("snakeoil") && server.get("ssl_ca_file").is_empty();
    let has_certificate = server.get("ssl") == "on" && !is_debians;
    Some(if server.get("server_version_num").parse::<u32>().is_ok_and(|it| it < programs::OLDEST * 10_000) {
        format!("it is older than PostgreSQL {}; follow the manual's installation page", programs::OLDEST)
    } else if role == Role::Primary && server.get("in_recovery") == "true" {
        "it is a standby; adopt its primary, and add this host with `patroni join --adopt`".to_owned()
    } else if role == Role::Standby && server.get("in_recovery") != "true" {
        "it is not a standby; give the standby's --port, or omit --adopt to get a new copy".to_owned()
    } else if Path::new(server.get("data_directory")).join("patroni.dynamic.json").exists() {
        let remedy = match role {
            Role::Primary => {
                "to do without etcd, follow \"To another DCS\" in the manual's migrate.md, which needs no restart"
            }
            Role::Standby => "if no agent can start on this host, delete patroni.dynamic.json in its data directory",
        };
        format!("Patroni manages it already; {remedy}")
    } else if role == Role::Primary && !server.get(SYNC_NAMES).is_empty() {
        format!(
            "it has {SYNC_NAMES}, which the agent must control. Run `ALTER SYSTEM SET {SYNC_NAMES} = ''` and \
             `SELECT pg_reload_conf()`, and run this command again. From then until the first standby has joined, \
             commits wait for no standby"
        )
    } else if let Some((name, ..)) = server.written.iter().find(is_overriding) {
        format!("ALTER SYSTEM has set {name}, which would override the agent; move it to postgresql.conf")
    } else if let Some((name, file)) = misplaced {
        format!("its {name} is not {}; move the file there", config_dir.join(file).display())
    } else if has_certificate && !has_own_certificate {
        "its clients may verify its certificate; keep that with --cert-file, --key-file and --ca-file, or set ssl = off"
            .to_owned()
    } else {
        return None;
    })
}

/// Why Debian's configuration directory cannot be moved, with the remedy.
fn obstacle_to_release(machine: &Machine<'_>, server: &Server, cluster: &debian::Cluster) -> Option<String> {
    let (directory, args) = (&cluster.registered, machine.args);
    let (from, to) = (directory.display(), cluster.released.display());
    let needs_path = |what: &str| Some(format!("{from} is to become {to}, which would break {what}; use another path"));
    if !cluster.is_released() && cluster.released.exists() {
        return Some(format!("{from} is to become {to}, which exists; move that away"));
    }
    let written = server.written.iter().map(|(name, value, _)| (name, value));
    for (name, value) in written.chain(&server.shown) {
        let is_set_by_agent = ["config_file", "hba_file", "hosts_file", "ident_file"].contains(&name.as_str());
        if !is_set_by_agent && release::mentions(value, directory) {
            return needs_path(name);
        }
    }
    let mut own =
        [&args.cert_file, &args.key_file, &args.ca_file].into_iter().flatten().chain([&args.config, &machine.dir]);
    if let Some(path) = own.find(|path| path.starts_with(directory)) {
        return needs_path(&path.to_string_lossy());
    }
    needs_path(&release::fixed_include(&directory.join("postgresql.conf"), directory, 0)?)
}

/// The rules of pg_hba.conf or pg_ident.conf.
fn rules(text: &str) -> Result<Vec<String>> {
    let joined = text.replace("\\\n", "");
    let lines = joined.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let check = |line: &str| {
        let rule = line.split('#').next().unwrap_or_default();
        let words: Vec<&str> = rule.split_whitespace().collect();
        let is_loopback =
            words.iter().any(|word| word.starts_with("127.") || word.starts_with("::1") || *word == "localhost");
        let needs_no_proof = words.iter().skip(3).any(|word| ["trust", "ident"].contains(word));
        if line.starts_with("include") || rule.split([' ', '\t', ',']).any(|word| word.starts_with('@')) {
            Err(anyhow!("the other members would lack the file in '{line}'; put its contents in place of it"))
        } else if line.starts_with("host") && needs_no_proof && !is_loopback {
            Err(anyhow!("'{line}' could admit every client of the proxy; require a password there"))
        } else {
            Ok(line.replace('\t', " "))
        }
    };
    lines.map(check).collect()
}

pub fn examine(machine: &Machine<'_>, address: &str, role: Role) -> Result<Adopted> {
    let port = machine.args.port.unwrap_or(POSTGRES_PORT);
    let mut conn: Conninfo =
        [("port", port.to_string()), ("user", machine.user.clone()), ("dbname", "postgres".into())]
            .map(|(key, value)| (key.to_owned(), value))
            .into();
    conn.extend(
        std::env::var("PGHOST").ok().filter(|host| host.starts_with('/')).map(|host| ("host".to_owned(), host)),
    );
    let server = machine.as_user(|| block_on(read(&conn)))?;
    let data_dir = Path::new(server.get("data_directory"));
    let config_dir = Path::new(server.get("config_file")).parent().unwrap_or(data_dir).to_owned();
    let refuse = |reason: Error| reason.context(format!("the server on port {port} cannot be adopted"));
    if let Some(reason) = obstacle(&server, role, &config_dir, machine.args.cert_file.is_some()) {
        return Err(refuse(anyhow!(reason)));
    }
    let debian = debian::Cluster::of(&config_dir, data_dir);
    if let Some(cluster) = &debian
        && let Some(reason) = machine.as_user(|| Ok(obstacle_to_release(machine, &server, cluster)))?
    {
        return Err(refuse(anyhow!(reason)));
    }
    // An interrupted run may have moved it.
    let config_dir = debian.as_ref().map_or(config_dir, |cluster| cluster.config_dir().to_owned());
    let rules_of = |file: &str| {
        let text = machine.as_user(|| crate::membership::read(&config_dir.join(file)).map_err(Error::from))?;
        rules(&text).context(file.to_owned()).map_err(refuse)
    };
    let written = server.written.iter().map(|(name, value, _)| (name.as_str(), value.as_str()));
    // The agent puts the controlled parameters on the command line, so they need the values that are in effect.
    let controlled = parameters::controlled_names().filter(|name| !["wal_log_hints", "wal_keep_size"].contains(name));
    let controlled = controlled.filter(|name| server.shown.contains_key(*name)).map(|name| (name, server.get(name)));
    let shared = written.chain(controlled).filter(|(name, _)| !NOT_SHARED.contains(name));
    // A promoted standby may still have these.
    let is_cleared = |name: &str| CLEARED.iter().any(|(cleared, _)| *cleared == name);
    let shared = shared.filter(|(name, _)| !is_cleared(name) && !name.starts_with("recovery_target"));
    let shared: IndexMap<&str, &str> = shared.filter(|setting| *setting != ("wal_level", "minimal")).collect();
    // The agent drops the slots that it does not know.
    let slots: Vec<Value> = server.slots.iter().map(|name| json!({"name": name})).collect();
    let dynamic = json!({"ignore_slots": slots,
        "postgresql": {"parameters": shared, "pg_hba": rules_of("pg_hba.conf")?, "pg_ident": rules_of("pg_ident.conf")?}});
    let hba = rules_of("pg_hba.conf")?.join("\n");
    machine
        .as_user(|| {
            tls::check_place(machine, data_dir)?;
            let former = Some(server.get("ssl_ca_file")).filter(|it| !it.is_empty()).map(|file| data_dir.join(file));
            tls::check_client_ca(machine.args.ca_file.as_deref(), former.as_deref(), &hba)
        })
        .map_err(refuse)?;
    let mut warnings = if role == Role::Primary { warnings_of_primary(&server) } else { Vec::new() };
    let bin_dir = crate::setup::running::programs_of(data_dir)?;
    say(format!("PostgreSQL {} in {}; address {address}", server.get("server_version"), data_dir.display()));
    let local = json!({"listen": listen(server.get("listen_addresses"), address, port), "data_dir": data_dir,
        "config_dir": debian.as_ref().map_or(&config_dir, |cluster| &cluster.released), "bin_dir": bin_dir,
        "parameters": {"unix_socket_directories": server.get("unix_socket_directories")}});
    if let Some(wal) =
        machine.as_user(|| Ok(volumes::linked_wal(data_dir).filter(|it| !volumes::can_be_emptied(it))))?
    {
        warnings.push(format!(
            "pg_basebackup cannot use {}, which has lost+found, so a new copy of this member puts the WAL on the data \
             disk. Name a directory inside it in postgresql.basebackup.waldir",
            wal.display()
        ));
    }
    Ok(Adopted { role, server, port, local, dynamic, config_dir, warnings, debian, conn })
}

fn warnings_of_primary(server: &Server) -> Vec<String> {
    let mut warnings = Vec::new();
    if !server.local_slots.is_empty() {
        warnings.push(format!(
            "these slots stay on this host, and would not survive a failover: {}. `patroni join --adopt` replaces those \
             of the standbys. For the others, see `patronictl doctor`",
            server.local_slots.join(", ")
        ));
    }
    warnings
}

/// The server's addresses, and this member's if they do not cover it.
fn listen(current: &str, address: &str, port: u16) -> String {
    let mut hosts: Vec<&str> = current.split(',').map(str::trim).filter(|host| !host.is_empty()).collect();
    let everywhere = if address.contains(':') { "::" } else { "0.0.0.0" };
    if !hosts.iter().any(|host| ["*", everywhere, address].contains(host)) {
        hosts.push(address);
    }
    let hosts: Vec<String> =
        hosts.iter().map(|host| if host.contains(':') { format!("[{host}]") } else { (*host).to_owned() }).collect();
    format!("{}:{port}", hosts.join(","))
}

/// Changes a configuration file, and keeps its permissions. A missing one is created.
pub fn edit(file: &Path, change: impl FnOnce(&str) -> String) -> Result<()> {
    let old = if file.exists() { crate::membership::read(file)? } else { String::new() };
    edit_bytes(file, |_| change(&old).into_bytes())
}

/// The operator's files can have any encoding.
fn edit_bytes(file: &Path, change: impl FnOnce(&[u8]) -> Vec<u8>) -> Result<()> {
    let (old, mode) = match file.metadata().and_then(|meta| Ok((std::fs::read(file)?, meta.mode() & 0o777))) {
        Ok(found) => found,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => (Vec::new(), 0o600),
        Err(error) => bail!("{}: {error:#}", file.display()),
    };
    crate::postgres::files::write(file, &change(&old), mode).map_err(Error::from)
}

/// An earlier agent has left this file. While it exists, the next one would include it and overwrite postgresql.conf.
fn set_aside_unused_base(config_dir: &Path) -> Result<()> {
    const BASE: &str = "postgresql.base.conf";
    let (base, main) = (config_dir.join(BASE), std::fs::read(config_dir.join("postgresql.conf"))?);
    if !base.exists() || conf_file::parse(&String::from_utf8_lossy(&main)).iter().any(|(_, it)| it.ends_with(BASE)) {
        return Ok(());
    }
    crate::sys::durable::rename(&base, &base.with_added_extension("unused")).context(BASE)
}

pub fn without_sync_names(content: &[u8]) -> Vec<u8> {
    let is_kept = |line: &&[u8]| {
        conf_file::parse_line(&String::from_utf8_lossy(line))
            .is_none_or(|(name, _)| !name.eq_ignore_ascii_case(SYNC_NAMES))
    };
    content.split_inclusive(|byte| *byte == b'\n').filter(is_kept).flatten().copied().collect()
}

/// The first value of the result, or an empty string.
pub async fn value(session: &Session, sql: &str) -> Result<String> {
    let rows = session.query_within(sql, TIMEOUT).await?;
    Ok(rows.first().and_then(|row| row.text(0)).unwrap_or_default().to_owned())
}

/// The superuser's connection to a member's running server.
pub fn connection(state: &State, data_dir: &Path) -> Result<Conninfo> {
    let file = crate::membership::read(&data_dir.join("postmaster.pid"));
    let file = file.map_err(|_| anyhow!("PostgreSQL is not running; start the agent first"))?;
    let place = ["port", "host"].into_iter().zip(file.lines().skip(3));
    let login = [("user", state.membership.superuser.as_str()), ("dbname", "postgres")];
    let password = state.secrets.superuser_password.as_deref().map(|password| ("password", password));
    Ok(place.chain(login).chain(password).map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
}

impl Adopted {
    pub fn data_dir(&self) -> &Path {
        Path::new(self.server.get("data_directory"))
    }

    /// Debian starts the server at boot if this file says `auto`.
    fn start_conf(&self) -> Option<(PathBuf, String)> {
        let file = self.config_dir.join("start.conf");
        let text = std::fs::read_to_string(&file).ok()?;
        let line = |line: &str| format!("{}\n", if line.trim() == "auto" { "manual" } else { line });
        Some((file, text.lines().map(line).collect()))
    }

    fn cleared(&self) -> impl Iterator<Item = (&str, &str)> {
        CLEARED.into_iter().filter(|(name, neutral)| self.server.base.get(*name).is_some_and(|value| value != neutral))
    }

    pub fn steps(&self) -> Vec<String> {
        let roles = format!("create the roles {REPLICATION_USER} and {REWIND_USER}");
        let mut steps = Vec::from_iter((self.role == Role::Primary).then_some(roles));
        steps.push("save the server's configuration files beside the certificate, in before-patroni".to_owned());
        steps.extend(self.cleared().map(|(name, _)| format!("clear {name} in postgresql.conf")));
        steps.extend(self.server.is_altered(SYNC_NAMES).then(|| format!("remove {SYNC_NAMES} from {AUTO_CONF}")));
        steps.extend(self.start_conf().map(|(file, _)| format!("set {} to manual", file.display())));
        steps.extend(self.debian.iter().flat_map(release::steps));
        steps
    }

    /// The originals must have been saved. Each step can be repeated. Returns where the configuration files are afterwards.
    pub fn prepare(&self, machine: &Machine<'_>) -> Result<&Path> {
        machine.as_user(|| {
            if self.role == Role::Primary {
                block_on(async {
                    let session = Session::open(&self.conn, &SessionOptions::unlimited()).await?;
                    let role = |name: &str| PgUser { username: Some(name.to_owned()), ..PgUser::default() };
                    users::create_in(&session, &role(REPLICATION_USER), Some(&role(REWIND_USER)))
                        .await
                        .map_err(Error::from)
                })?;
            }
            set_aside_unused_base(&self.config_dir)?;
            let lines: String = self.cleared().map(|(name, value)| conf_file::line(name, value)).collect();
            if !lines.is_empty() {
                edit_bytes(&self.config_dir.join("postgresql.conf"), |old| [old, b"\n", lines.as_bytes()].concat())?;
            }
            // Even an empty value would override the agent's list. It goes last, because it can hide another value.
            if self.server.is_altered(SYNC_NAMES) {
                edit_bytes(&self.data_dir().join(AUTO_CONF), without_sync_names)?;
            }
            match self.start_conf() {
                Some((file, manual)) => {
                    crate::postgres::files::write(&file, manual.as_bytes(), 0o644).map_err(Error::from)
                }
                None => Ok(()),
            }
        })?;
        say(match self.start_conf() {
            Some((file, _)) => {
                format!("Set {} to manual: from now on only the agent starts this server", file.display())
            }
            None => "Disable the service that has started this server, but do not stop it: only the agent may start it"
                .into(),
        });
        let Some(cluster) = &self.debian else { return Ok(&self.config_dir) };
        release::run(machine, cluster, &self.conn)?;
        Ok(cluster.config_dir())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_kept_unless_they_depend_on_this_host_or_trust_the_proxy() {
        let text =
            "# comment\r\n\nlocal\tall all trust\nhost all all 127.0.0.1/32 trust\nhost all \\\n all all md5 # trust\n";
        let kept = ["local all all trust", "host all all 127.0.0.1/32 trust", "host all  all all md5 # trust"];
        assert_eq!(rules(text).unwrap(), kept);
        for bad in ["host all all 10.0.0.0/8 trust", "hostssl all all all ident", "include x", "local a,@b all peer"] {
            assert!(rules(bad).unwrap_err().to_string().contains(bad), "{bad}");
        }
    }

    #[test]
    fn the_server_keeps_its_addresses_and_gains_that_of_the_member() {
        for (current, wanted) in
            [("*", "*"), ("", "10.0.0.1"), ("localhost", "localhost,10.0.0.1"), ("10.0.0.1, x", "10.0.0.1,x")]
        {
            assert_eq!(listen(current, "10.0.0.1", 5), format!("{wanted}:5"));
        }
    }
}
