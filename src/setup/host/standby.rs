//! `patroni join --adopt`: whether a running standby can become a member, and what that changes.

use super::adopt::{self, Adopted, Role, Server};
use super::args::JoinArguments;
use super::machine::Machine;
use super::sizing::merge;
use super::{block_on, originals, output, say, stream, wait};
use crate::cluster::slot_name;
use crate::config::backup::Policy;
use crate::config::settings::SynchronousMode;
use crate::config::{DynamicConfig, hba, parameters};
use crate::diagnosis::doctor::until_restart;
use crate::membership::REPLICATION_USER;
use crate::membership::join::{Adoption, Description};
use crate::net::HttpClient;
use crate::postgres::configuration::restore_gate;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::{Session, literal};
use crate::setup::system::resolve;
use crate::sys;
use crate::types::quantity::parse_bool;
use crate::types::{address, secrets};
use anyhow::{Context as _, Error, Result, anyhow, bail};
use serde::Deserialize;
use serde_json::{Map, Value};
use std::net::TcpStream;

/// Programs that could promote or restart the server.
const MANAGERS: [&str; 2] = ["repmgrd", "pg_autoctl"];
const AWAITED: &str = "synchronized_standby_slots";
const READ_ONLY: &str = "default_transaction_read_only";
/// The settings that delay or end recovery, with their defaults.
const RECOVERY_LIMITS: [(&str, &str); 7] = [
    ("recovery_min_apply_delay", "0"),
    ("recovery_target", ""),
    ("recovery_target_lsn", ""),
    ("recovery_target_name", ""),
    ("recovery_target_time", ""),
    ("recovery_target_timeline", "latest"),
    ("recovery_target_xid", ""),
];
/// PostgreSQL itself maintains a standby's failover slots.
const RECOVERY: &str = "SET search_path = pg_catalog; SELECT json_build_object(\
    'system_id', (SELECT system_identifier::text FROM pg_control_system()), \
    'sender', (SELECT json_build_array(sender_host, sender_port) FROM pg_stat_wal_receiver \
        WHERE status = 'streaming' AND sender_host IS NOT NULL), \
    'is_paused', pg_is_wal_replay_paused(), \
    'is_fixed', EXISTS (SELECT FROM pg_settings WHERE name LIKE 'primary%' AND source = 'command line'), \
    'may_connect', (SELECT has_database_privilege(oid, 'postgres', 'CONNECT') FROM pg_roles WHERE rolname = '{role}'), \
    'slots', ARRAY(SELECT slot_name FROM pg_replication_slots s \
        WHERE NOT temporary AND to_json(s)->>'failover' IS DISTINCT FROM 'true'))";

#[derive(Default, Deserialize)]
struct Recovery {
    system_id: String,
    /// The host and port that it streams from.
    sender: Option<(String, u16)>,
    is_paused: bool,
    /// No reload can change its upstream.
    is_fixed: bool,
    /// Whether the members' role can log in; `None` until its creation has been replayed.
    may_connect: Option<bool>,
    slots: Vec<String>,
}

pub struct Standby {
    pub adopted: Adopted,
    /// The address and port of the primary.
    pub leader: (String, u16),
    /// The member's slot.
    slot: String,
    cluster: Adoption,
}

impl Standby {
    /// Changes nothing on any host.
    pub fn examine(machine: &Machine<'_>, address: &str, described: &Description, http: &HttpClient) -> Result<Self> {
        machine.require_user()?;
        let cluster = described.adoption.clone();
        let leader = described.members.iter().find(|(name, ..)| Some(name) == cluster.leader.as_ref());
        let (_, host, ports) =
            leader.context("the cluster has no running leader; run patronictl explain on a member")?;
        let (leader, slot) = ((host.clone(), ports.postgres.unwrap_or_default()), slot_name(&machine.name));
        let adopted = adopt::examine(machine, address, Role::Standby)?;
        let (server, port) = (&adopted.server, adopted.port);
        let ask = async |sql: &str| {
            adopt::value(&Session::open(&adopted.conn, &SessionOptions::unlimited()).await?, sql).await
        };
        let recovery = || {
            let row = machine.as_user(|| block_on(ask(&RECOVERY.replace("{role}", REPLICATION_USER))))?;
            serde_json::from_str::<Recovery>(&row).map_err(Error::from)
        };
        let refuse = |reason: Error| reason.context(format!("the server on port {port} cannot be adopted"));
        check_origin(server, &recovery()?, &cluster, described.major, &leader).map_err(refuse)?;
        if server.get("recovery_min_apply_delay") == "0" {
            machine.as_user(|| block_on(until_replayed(&ask))).map_err(refuse)?;
        }
        check_settings(server, &recovery()?, &cluster.dynamic).map_err(refuse)?;
        check_host(&adopted, address, described).map_err(refuse)?;
        let primary =
            block_on(async { Ok(wait::checkup(http, host, ports.api.unwrap_or_default()).await) })?.unwrap_or_default();
        let limit = primary.settings.get("max_replication_slots").and_then(|limit| limit.parse().ok());
        let limit =
            limit.context("the leader has not reported its slots; run `patronictl doctor` there, and try again")?;
        let old = server.get("primary_slot_name");
        let mut slots: Vec<&str> = primary.slots.iter().map(|it| it.name.as_str()).collect();
        slots.retain(|name| *name != slot || !stream::has_begun(machine));
        check_slots(old, &slot, &slots, limit, &cluster.dynamic).map_err(refuse)?;
        check_awaited(server, &slot, primary.settings.get(AWAITED), &cluster.dynamic).map_err(refuse)?;
        Ok(Self { adopted, leader, slot, cluster })
    }

    /// Prints the plan, and asks if availability gets worse or clients lose their access. `local` is this member's section `postgresql`.
    pub fn announce(&self, args: &JoinArguments, local: &Value) -> Result<()> {
        let is_pair = self.cluster.voters == 1;
        if is_pair {
            say("WARNING: this leaves the cluster with two voters. Until a third host joins, there is no automatic \
                 failover, and writes stop while either host is down. Without a further standby, add a witness: run \
                 `patroni join` with --witness on a third host.");
        }
        let (server, mut dynamic) = (&self.adopted.server, self.cluster.dynamic.clone());
        merge(&mut dynamic, &serde_json::json!({"postgresql": local}));
        let (old, new) = (server.get("primary_slot_name"), &self.slot);
        let mut steps = vec![format!("stream with the member's certificate and the slot {new}, after a reload")];
        if !old.is_empty() && old != new {
            steps.push(format!("drop the slot {old} on the primary, once {new} is in use"));
        }
        steps.extend(effects(server, &dynamic));
        for file in ["pg_hba", "pg_ident"] {
            let [own, cluster] = [&self.adopted.dynamic, &dynamic].map(|tree| rules(tree, file).into_iter());
            steps.extend(originals::changed_rules(&format!("{file}.conf"), own, cluster));
        }
        steps.extend(self.adopted.steps());
        say(format!("This will:\n  {}", steps.join("\n  ")));
        warnings(server, &dynamic).iter().for_each(|text| say(format!("WARNING: {text}.")));
        let [own, cluster] = [&self.adopted.dynamic, &dynamic].map(|tree| rules(tree, "pg_hba").join("\n"));
        let loses_clients = hba::loses_clients(&own, &cluster);
        if loses_clients {
            say(
                "WARNING: clients of this standby can lose their access. To keep it, first add the removed pg_hba rules \
                 to the cluster's with `patronictl edit-config`.",
            );
        }
        if (is_pair || loses_clients) && !args.force && !args.host.dry_run { output::confirm() } else { Ok(()) }
    }
}

/// After the reload, a standby connects again only when it has replayed all that it has received.
async fn until_replayed(ask: &impl AsyncFn(&str) -> Result<String>) -> Result<()> {
    let received = ask("SELECT pg_catalog.pg_last_wal_receive_lsn()").await?;
    let sql = format!("SELECT pg_catalog.pg_last_wal_replay_lsn() >= {}", literal(&received));
    let check = async || match ask(&sql).await?.as_str() {
        "t" => Ok(()),
        _ => Err(anyhow!("its replay is too far behind; end the queries that block it, or wait for less write load")),
    };
    if check().await.is_err() {
        say("Waiting for the standby to replay the WAL that it has received");
    }
    stream::retry(check).await
}

/// A standby that streams from the leader has the cluster's history, and can get the WAL that it needs.
fn check_origin(
    server: &Server,
    recovery: &Recovery,
    cluster: &Adoption,
    major: u32,
    leader: &(String, u16),
) -> Result<()> {
    const COPY: &str = "omit --adopt to get a new copy";
    if server.get("server_version_num").parse::<u32>().map(|it| it / 10_000) != Ok(major) {
        bail!("the cluster runs PostgreSQL {major}; install that, and {COPY}");
    }
    if cluster.system_id.as_ref() != Some(&recovery.system_id) {
        bail!("it has the system identifier of another cluster; check --port, or {COPY}");
    }
    let Some((host, port)) = &recovery.sender else {
        bail!("it is not streaming; see its log and repair that, or {COPY}");
    };
    let of_leader = resolve(&leader.0, leader.1).map_err(Error::msg)?;
    if !resolve(host, *port).unwrap_or_default().iter().any(|it| of_leader.contains(it)) {
        let (own, leader) = (address::join(host, *port), address::join(&leader.0, leader.1));
        let (create, drop) = match server.get("primary_slot_name") {
            "" => Default::default(),
            slot => (
                format!("create the slot {slot} there if it is missing, "),
                format!(". Then drop the slot {slot} on {own}, unless that is the leader, or it fills that disk"),
            ),
        };
        bail!(
            "it streams from {own}, and the leader is {leader}; {create}put that address into primary_conninfo, and reload{drop}"
        );
    }
    if recovery.is_paused {
        bail!("its replay is paused; run `SELECT pg_wal_replay_resume()` if it may catch up");
    }
    Ok(())
}

fn check_settings(server: &Server, recovery: &Recovery, dynamic: &Value) -> Result<()> {
    if let Some((name, _)) = RECOVERY_LIMITS.iter().find(|(name, default)| server.get(name) != *default) {
        bail!(
            "it has {name}, but a member replays everything at once; unset that, or keep this standby outside the cluster"
        );
    }
    let restore = restore_gate::unwrap(server.get("restore_command"));
    if !restore.is_empty() && setting(dynamic, "restore_command").as_deref() != Some(restore) {
        bail!(
            "its restore_command is not the cluster's, and would be lost; unset it, or give it to all members \
                    with `patronictl edit-config -p restore_command=COMMAND`"
        );
    }
    if recovery.is_fixed {
        bail!(
            "its command line sets primary_conninfo or primary_slot_name; move them to postgresql.conf, and restart it"
        );
    }
    let global = global(dynamic);
    let is_kept =
        |slot: &String| global.slots.contains_key(slot) || global.ignore_slots.iter().any(|it| it["name"] == *slot);
    if let Some(slot) = recovery.slots.iter().find(|slot| !is_kept(slot)) {
        bail!(
            "the agent would drop its slot {slot}; drop it, or add `name: {slot}` to ignore_slots with `patronictl edit-config`"
        );
    }
    if !global.use_slots {
        bail!("the cluster uses no slots; set postgresql.use_slots with `patronictl edit-config`");
    }
    match recovery.may_connect {
        None => Err(anyhow!("it has not replayed the creation of {REPLICATION_USER}; wait until it has caught up")),
        Some(false) => Err(anyhow!(
            "its slot cannot be created; on the primary, run `GRANT CONNECT ON DATABASE postgres TO {REPLICATION_USER}`"
        )),
        Some(true) => Ok(()),
    }
}

fn check_host(adopted: &Adopted, address: &str, cluster: &Description) -> Result<()> {
    let running: Vec<_> =
        sys::process_stats().iter().filter(|it| !it.ended).filter_map(|it| sys::kernel_name(it.pid)).collect();
    if let Some(manager) = MANAGERS.iter().find(|name| running.iter().any(|it| it.trim_ascii() == name.as_bytes())) {
        bail!("{manager} is running, and could promote it; stop and disable that on all hosts");
    }
    if !resolve(address, adopted.port)
        .map_err(Error::msg)?
        .iter()
        .any(|place| TcpStream::connect_timeout(place, wait::TIME_LIMIT).is_ok())
    {
        bail!("it does not listen on {address}; add that to listen_addresses, and restart it");
    }
    if !cluster.adopted && adopted.local["config_dir"] != adopted.local["data_dir"] {
        bail!(
            "the members of this cluster copy postgresql.conf with the data; move its configuration files into \
                    the data directory, or omit --adopt"
        );
    }
    Ok(())
}

/// `present` are the primary's slots, of which it can have `limit`.
fn check_slots(old: &str, new: &str, present: &[&str], limit: usize, dynamic: &Value) -> Result<()> {
    if old == new {
        return Ok(());
    }
    if present.contains(&new) {
        bail!("the primary has a slot {new} for another consumer; drop it, or choose another --member");
    }
    if present.len() >= limit {
        bail!("the primary has no free slot; drop an unused one, or raise max_replication_slots");
    }
    if global(dynamic).slots.contains_key(old) {
        bail!(
            "`slots` names its slot {old}, which would be dropped; change that with `patronictl edit-config`, or keep the slot with --member {old}"
        );
    }
    Ok(())
}

/// Failover slots deliver nothing while a slot of this list is missing.
fn check_awaited(server: &Server, new: &str, of_primary: Option<&String>, dynamic: &Value) -> Result<()> {
    let (old, shared) = (server.get("primary_slot_name"), setting(dynamic, AWAITED));
    let is_managed = global(dynamic).manage_synchronized_standby_slots;
    let own = kept_value(server, dynamic, AWAITED).filter(|_| !is_managed || server.is_altered(AWAITED));
    let names_old = |list: &str| list.split(',').any(|name| name.trim().trim_matches('"').eq_ignore_ascii_case(old));
    for (place, list) in [("the primary", of_primary.or(shared.as_ref()).map(String::as_str)), ("this standby", own)] {
        if !old.is_empty() && old != new && list.is_some_and(names_old) {
            bail!(
                "`{AWAITED}` on {place} names its slot {old}, which would be dropped; keep the slot with --member {old}, or \
                 give the setting another value with `patronictl edit-config` and undo any ALTER SYSTEM of it"
            );
        }
    }
    Ok(())
}

/// The value in the server's own files, unless the cluster's replaces it.
fn kept_value<'a>(server: &'a Server, dynamic: &Value, name: &str) -> Option<&'a str> {
    let (_, value, _) = server.written.iter().find(|(written, ..)| written == name)?;
    (server.is_altered(name) || setting(dynamic, name).is_none()).then_some(value)
}

/// What would fail if this server became the primary.
fn warnings(server: &Server, dynamic: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for name in ["archive_mode", "wal_level", "wal_log_hints"] {
        let (own, wanted) = (server.get(name), setting(dynamic, name).unwrap_or_default());
        let is_pending = match name {
            "archive_mode" => wanted == "always" || parse_bool(&wanted) == Some(true),
            "wal_level" => wanted == "logical",
            _ => server.get("data_checksums") == "off",
        };
        let effect = until_restart(name, own).filter(|_| is_pending);
        warnings.extend(effect.map(|effect| format!("{name} is {own} until this standby is restarted: {effect}")));
    }
    let is_on = |value: Option<&str>| value.and_then(parse_bool) == Some(true);
    if is_on(kept_value(server, dynamic, READ_ONLY)) && !is_on(setting(dynamic, READ_ONLY).as_deref()) {
        warnings.push(format!(
            "this standby has {READ_ONLY}, so writes fail after a switchover to it. Unset that, and reload"
        ));
    }
    warnings
}

fn global(dynamic: &Value) -> DynamicConfig {
    DynamicConfig::of_dynamic(dynamic.as_object().unwrap_or(&Map::new())).0
}

/// The cluster's value of a parameter.
fn setting(dynamic: &Value, name: &str) -> Option<String> {
    ["parameters", "recovery_conf"].into_iter().find_map(|key| parameters::spelled(&dynamic["postgresql"][key][name]))
}

/// What the agent will do to commits and to this server.
fn effects(server: &Server, dynamic: &Value) -> Vec<String> {
    let (global, mut steps) = (global(dynamic), Vec::new());
    if global.synchronous_mode != SynchronousMode::Off {
        steps.push("make commits on the primary wait for a standby".to_owned());
    }
    let has_backups = dynamic.as_object().is_some_and(|dynamic| Policy::of_dynamic(dynamic, "").is_some());
    let gains_restore = server.get("restore_command").is_empty() && setting(dynamic, "restore_command").is_some();
    if server.get("server_version_num").starts_with("13") && (has_backups || gains_restore) {
        steps.push("RESTART this standby, which PostgreSQL 13 needs for the cluster's restore_command".to_owned());
    }
    if global.slots.values().any(|slot| slot.get("plugin").is_some()) {
        steps.push("RESTART this standby, to copy the cluster's logical slots".to_owned());
    }
    for (name, own, _) in &server.written {
        let is_agents = parameters::is_controlled(name) || parameters::is_recovery(name);
        let is_fixed = ["cluster_name", "ssl_ca_file", "ssl_cert_file", "ssl_key_file"].contains(&name.as_str());
        let wanted = match (setting(dynamic, name), name.as_str()) {
            (_, "primary_conninfo" | "primary_slot_name") => continue,
            _ if server.is_altered(name) && !is_agents => continue,
            (Some(wanted), _) if !(has_backups && name == "archive_command") => wanted,
            (_, "archive_command") if has_backups => "the cluster's".to_owned(),
            (_, "ssl" | "wal_log_hints") => "on".to_owned(),
            _ if is_fixed || name == "wal_keep_size" => "the cluster's".to_owned(),
            _ if server.is_altered(name) && parameters::is_recovery(name) => "the default".to_owned(),
            _ => continue,
        };
        if wanted != *own && wanted != server.get(name) {
            steps.push(format!(
                "override {name}: {} becomes {}",
                secrets::shown(name, own),
                secrets::shown(name, &wanted)
            ));
        }
    }
    steps
}

/// The lines of `pg_hba` or `pg_ident` in a dynamic configuration.
fn rules<'a>(dynamic: &'a Value, key: &str) -> Vec<&'a str> {
    dynamic["postgresql"][key].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

#[cfg(test)]
#[path = "standby_tests.rs"]
mod tests;
