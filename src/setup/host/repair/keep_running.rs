//! `patroni leave --keep-running`. In maintenance mode the agent exits without stopping the server.

use super::host::Host;
use super::leave::{remove_traces, renaming, set_aside, suffix};
use crate::config::{DynamicConfig, parameters};
use crate::membership::{STATE_FILE, Stage, State, tls_files};
use crate::postgres::configuration::conf_file;
use crate::postgres::connection::conninfo::Conninfo;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::{IN_RECOVERY, Session};
use crate::postgres::data_dir::config_cache;
use crate::postgres::debian;
use crate::setup::host::adopt::{SYNC_NAMES, connection, edit, value};
use crate::setup::host::service::quoted;
use crate::setup::host::stream::{RELOAD, retry};
use crate::setup::host::wait::{Observer, TIME_LIMIT};
use crate::setup::host::{block_on, files, originals, say, vip};
use crate::types::address::split_port;
use anyhow::{Context as _, Error, Result, anyhow, bail};
use serde_json::{Map, Value, json};
use std::path::{Path, PathBuf};

pub(super) fn run(host: &Host<'_>) -> Result<()> {
    let (machine, config, suffix) = (&host.machine, &host.options.config, suffix());
    let data_dir = host.data_dir().context("a witness has no server; omit --keep-running")?;
    if host.state.stage == Stage::Removed && host.state.membership.members.len() > 1 {
        bail!("this host was removed, and only the last member can keep running; omit --keep-running");
    }
    check_alone(host, host.state.membership.members.keys().map(String::as_str))?;
    let conn = machine.as_user(|| connection(&host.state, data_dir))?;
    let ask = |sql: &str| machine.as_user(|| block_on(query(&conn, sql)));
    if ask(IN_RECOVERY)? != "f" {
        bail!("PostgreSQL is not a primary; run `patronictl explain`");
    }
    let altered = "setting <> '' AND sourcefile LIKE '%/postgresql.auto.conf'";
    if !ask(&format!("SELECT 1 FROM pg_catalog.pg_file_settings WHERE name = '{SYNC_NAMES}' AND {altered}"))?.is_empty()
    {
        bail!("commits would wait for a standby; run `ALTER SYSTEM RESET {SYNC_NAMES}` first");
    }
    check_clients(host)?;
    let cached = machine.as_user(|| config_cache::load(data_dir).map_err(Error::from))?.unwrap_or_default();
    let global = DynamicConfig::of_dynamic(&cached).0;
    let has_agent = check_agent(host, &global)?;
    let file = debian::outside_server(Path::new(&ask("SHOW config_file")?));
    let duties = duties(host, data_dir, &file, ask)?;
    originals::report(machine, &host.config);
    let steps = [
        format!("end the cluster {}, and leave PostgreSQL running", host.state.scope),
        "stop the agent and the proxy, and disable the service".to_owned(),
        format!("clear {SYNC_NAMES} in {}, so that commits wait for no standby", file.display()),
        renaming(config, &suffix),
    ];
    if !host.options.confirm(&steps)? {
        return Ok(());
    }
    if has_agent {
        block_on(pause(host)).map_err(|error| anyhow!("{error:#}; run this command again, or `patronictl resume`"))?;
        say("The cluster is in maintenance mode, so stopping the agent leaves PostgreSQL running");
    }
    let (_lock, state) = host.stop()?;
    files::save_state(machine, &State { stage: Stage::Removed, ..state })?;
    host.service.control("disable")?;
    vip::stop(&host.service)?;
    machine.as_user(|| edit(&file, |content| unmanaged(content, &global)))?;
    ask(RELOAD)?;
    let is_cleared = async || match query(&conn, &format!("SHOW {SYNC_NAMES}")).await?.as_str() {
        "" => Ok(()),
        _ => Err(anyhow!("{SYNC_NAMES} is still set; see the server's log, and run this command again")),
    };
    machine.as_user(|| block_on(retry(is_cleared)))?;
    if data_dir.join(config_cache::FILE).exists() {
        machine.as_user(|| set_aside(&data_dir.join(config_cache::FILE), &suffix))?;
    }
    remove_traces(host, &suffix)?;
    set_aside(config, &suffix)?;
    // The directory stays, because the server uses the certificates and pgBackRest's configuration in it.
    machine.as_user(|| set_aside(&machine.dir.join(STATE_FILE), &suffix))?;
    say(format!("PostgreSQL keeps running without an agent. You now own:\n  {}", duties.join("\n  ")));
    Ok(())
}

async fn query(conn: &Conninfo, sql: &str) -> Result<String> {
    value(&Session::open(conn, &SessionOptions::unlimited()).await?, sql).await
}

/// Another member could be promoted beside this server.
fn check_alone<'a>(host: &Host<'_>, mut names: impl Iterator<Item = &'a str>) -> Result<()> {
    match names.find(|name| *name != host.state.name) {
        Some(name) => Err(anyhow!(
            "only the last member can keep running, and {name} is a member too; on the primary, remove the others \
             with `patronictl member remove`"
        )),
        None => Ok(()),
    }
}

fn check_cluster(host: &Host<'_>, cluster: &crate::cluster::Cluster) -> Result<()> {
    let enrolled = cluster.require_enrolled().map_err(Error::msg)?.members.keys().map(String::as_str);
    check_alone(host, enrolled.chain(cluster.members.iter().map(|member| member.name.as_str())))?;
    cluster
        .running_operation()
        .map_or(Ok(()), |it| Err(anyhow!("an operation is under way ({}); wait for it", it.summary())))
}

/// Returns whether the agent is running. Unless it has ended in maintenance mode, its guard would stop the server.
fn check_agent(host: &Host<'_>, cached: &DynamicConfig) -> Result<bool> {
    if std::fs::File::open(&host.machine.dir)?.try_lock().is_ok() {
        let is_safe = cached.pause || host.state.stage == Stage::Removed;
        return if is_safe { Ok(false) } else { Err(anyhow!("the agent is not running; start it first")) };
    }
    let cluster =
        block_on(async { Observer::new(&host.options.config)?.dcs.load_now(TIME_LIMIT).await.map_err(Error::from) })?;
    check_cluster(host, &cluster).map(|()| true)
}

/// Returns when the agent has confirmed maintenance mode, in which no host can join.
async fn pause(host: &Host<'_>) -> Result<()> {
    let observer = Observer::new(&host.options.config)?;
    let paused = retry(async || {
        let cluster = observer.dcs.load_now(TIME_LIMIT).await?;
        let config = cluster.config.as_ref().context("the config key is missing")?;
        let mut data = Map::clone(&config.data);
        if data.insert("pause".to_owned(), json!(true)) != Some(json!(true)) {
            observer.write_config("patroni leave", &cluster, &data).await?;
        } else if cluster.member(&host.state.name).is_some_and(|member| member.data.pause == Some(true)) {
            return Ok(cluster);
        }
        Err(anyhow!("the agent has not entered maintenance mode"))
    });
    check_cluster(host, &*paused.await?)
}

fn check_clients(host: &Host<'_>) -> Result<()> {
    let port = |key| split_port(host.config.tree.get("proxy")?.get(key)?.as_str()?).1?.parse().ok();
    let ports: Vec<u16> = ["primary_listen", "replica_listen", "session_listen"].into_iter().filter_map(port).collect();
    let address = vip::configured(&host.machine);
    let table = procfs::net::tcp()?.into_iter().chain(procfs::net::tcp6().unwrap_or_default());
    let used = table.filter(|it| it.state == procfs::net::TcpState::Established);
    let used = used.map(|it| (it.local_address.ip().to_canonical(), it.local_address.port()));
    // Both ends of a local connection are listed, and the client has the higher port.
    match used.filter(|(own, port)| ports.contains(port) || Some(*own) == address).min_by_key(|(_, port)| *port) {
        Some(place) => Err(anyhow!(
            "clients are connected to {}, but the proxy and the virtual IP address end with the agent; give them the \
             string of `patronictl dsn --uri --direct` first",
            std::net::SocketAddr::from(place)
        )),
        None => Ok(()),
    }
}

/// The agent's postgresql.conf without what depends on other members.
fn unmanaged(content: &str, global: &DynamicConfig) -> String {
    let is_dropped = |name: &str| {
        let is_managed = name == "synchronized_standby_slots" && global.manage_synchronized_standby_slots;
        name == SYNC_NAMES || is_managed || parameters::is_recovery(name)
    };
    let lines = content.trim_start_matches(conf_file::HEADER).lines();
    let kept = lines.filter(|line| !conf_file::parse_line(line).is_some_and(|(name, _)| is_dropped(&name)));
    kept.flat_map(|line| [line, "\n"]).collect::<String>() + &conf_file::line(SYNC_NAMES, "")
}

/// What the agent has taken care of until now.
fn duties(host: &Host<'_>, data_dir: &Path, file: &Path, ask: impl Fn(&str) -> Result<String>) -> Result<Vec<String>> {
    let configured = || host.config.tree.get("postgresql")?.get("bin_dir").and_then(Value::as_str).map(str::to_owned);
    let bin_dir =
        PathBuf::from(crate::setup::running::programs_of(data_dir).ok().or_else(configured).unwrap_or_default());
    let option = format!("--config-file={}", quoted(file));
    let [program, data, option] = [&bin_dir.join("pg_ctl"), data_dir, Path::new(&option)].map(quoted);
    let slots =
        ask("SELECT COALESCE(pg_catalog.string_agg(slot_name, ', '), 'none') FROM pg_catalog.pg_replication_slots")?;
    let (entry, dir) = (host.state.entry()?, &host.machine.dir);
    let mut duties = vec![
        format!(
            "the service: NOTHING STARTS THIS SERVER AT BOOT until you set one up. To start or restart it, run as {}:\n    \
             {program} restart -D {data} -o {option}",
            host.machine.user
        ),
        format!("the slots, which retain WAL until you drop them: {slots}"),
        "the archive: archive_command is unchanged, but the agent no longer takes or expires backups".to_owned(),
        format!(
            "the certificates: {} expires on {}, and is not renewed",
            tls_files(&host.state, dir).cert.display(),
            entry.certificate.expires_at.strftime("%Y-%m-%d")
        ),
        "pg_hba.conf: delete its lines with patroni_members, because the disks of removed hosts have the cluster's secrets"
            .to_owned(),
        format!("the directory {}: keep it while the server's settings name files in it", dir.display()),
    ];
    if entry.ports.raft.is_none() {
        duties.push(format!(
            "the keys in the DCS: KEEP THEM until every removed host has run `patroni leave` or is erased, or such a \
             host can start as a second primary. Then delete them with `patronictl -d URL remove {}`",
            host.state.scope
        ));
    }
    Ok(duties)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_no_longer_depends_on_other_members() {
        let global =
            DynamicConfig { manage_synchronized_standby_slots: true, ..DynamicConfig::of_dynamic(&Map::new()).0 };
        let lines =
            "port = '5'\nsynchronous_standby_names = '*'\nsynchronized_standby_slots = 'b'\nprimary_slot_name = 'a'\n";
        let plain = unmanaged(&format!("{}{lines}", conf_file::HEADER), &global);
        assert_eq!(plain, "port = '5'\nsynchronous_standby_names = ''\n");
        assert_eq!(unmanaged(&plain, &global), plain);
    }
}
