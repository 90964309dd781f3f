//! Moves an adopted standby to the member's certificate and slot.
//!
//! This happens before the configuration file exists. So no agent can vote, or replace the data, until the standby has
//! streamed as a member. Each step can be repeated.

use super::adopt::{Adopted, edit, value};
use super::machine::Machine;
use super::wait::{Observer, TIME_LIMIT};
use super::{block_on, say};
use crate::cluster::slot_name;
use crate::membership::{self, REPLICATION_USER, State, tls_files};
use crate::postgres::configuration::conf_file::{self, AUTO_CONF};
use crate::postgres::connection::conninfo::{self, Conninfo};
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::{Session, literal};
use anyhow::{Context as _, Error, Result, anyhow};
use serde_json::{Map, Value};
use std::time::Duration;

/// Has the name of the slot that the standby used before, which the server forgets.
const OLD_SLOT: &str = "join.slot";
const TIMEOUT: Duration = Duration::from_mins(2);
const POLL: Duration = Duration::from_millis(250);
pub const RELOAD: &str = "SELECT pg_catalog.pg_reload_conf()";

/// Whether an earlier run may have created the member's slot.
pub fn has_begun(machine: &Machine<'_>) -> bool {
    machine.dir.join(OLD_SLOT).exists()
}

/// Repeats `attempt` until it succeeds. After a timeout it returns the last error.
pub async fn retry<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let clock = crate::clock::Clock::system();
    let start = clock.mono();
    loop {
        match attempt().await {
            Err(_) if clock.mono().since(start) < TIMEOUT => tokio::time::sleep(POLL).await,
            result => return result,
        }
    }
}

pub fn switch(machine: &Machine<'_>, state: &State, standby: &Adopted, leader: &(String, u16)) -> Result<()> {
    let (tls, file) = (tls_files(state, &machine.dir), machine.dir.join(OLD_SLOT));
    let conn = [
        ("host", leader.0.clone()),
        ("port", leader.1.to_string()),
        ("dbname", "postgres".to_string()),
        ("user", REPLICATION_USER.to_string()),
        ("application_name", state.name.clone()),
        ("sslmode", "verify-full".to_string()),
        ("sslrootcert", tls.ca.display().to_string()),
        ("sslcert", tls.cert.display().to_string()),
        ("sslkey", tls.key.display().to_string()),
    ];
    let conn: Conninfo = conn.map(|(key, value)| (key.to_owned(), value)).into();
    let result = machine.as_user(|| {
        let (used, new) = (standby.server.get("primary_slot_name"), slot_name(&state.name));
        if used != new || !file.exists() {
            edit(&file, |_| used.to_owned())?;
        }
        block_on(change_slot(standby, &conn, &membership::read(&file)?, &new))
    });
    result.map_err(|error| {
        anyhow!("{error:#}. The data is unchanged; see the logs of both servers, and run this command again")
    })
}

async fn change_slot(standby: &Adopted, conn: &Conninfo, old: &str, new: &str) -> Result<()> {
    let options = SessionOptions::unlimited();
    say("Waiting for the primary to accept the member's certificate");
    let primary = retry(async || Session::open(conn, &options).await.map_err(Error::from)).await?;
    let local = Session::open(&standby.conn, &options).await?;
    if value(&primary, &of_slot("slot_name", new)).await?.is_empty() {
        // A copy retains the same WAL, however far behind the standby is.
        let create = match old {
            "" => format!("SELECT pg_catalog.pg_create_physical_replication_slot({}, true)", literal(new)),
            _ => format!("SELECT pg_catalog.pg_copy_physical_replication_slot({}, {})", literal(old), literal(new)),
        };
        value(&primary, &create).await?;
    }
    say(format!("The primary has the slot {new}"));
    // This file overrides all others, and the agent removes recovery settings from it.
    let file = standby.data_dir().join(AUTO_CONF);
    let upstream = conf_file::line("primary_conninfo", &conninfo::format(conn, local.version()));
    let lines = format!("\n{upstream}{}", conf_file::line("primary_slot_name", new));
    edit(&file, |content| content.replace(&lines, "") + &lines)?;
    value(&local, RELOAD).await?;
    say("Waiting for the standby to stream as a member");
    if let Err(error) = retry(async || streams(&local, &primary, new).await).await {
        // After an earlier run has changed the slot, the old one may be gone.
        if standby.server.get("primary_slot_name") == old {
            edit(&file, |content| content.replace(&lines, ""))?;
            value(&local, RELOAD).await?;
            say("Restored the standby's former connection");
            drop_slot(&primary, new, old).await?;
        }
        return Err(error);
    }
    drop_slot(&primary, old, new).await
}

fn of_slot(expression: &str, slot: &str) -> String {
    format!("SELECT {expression} FROM pg_catalog.pg_replication_slots WHERE slot_name = {}", literal(slot))
}

/// A connection that fails for missing WAL looks the same for a moment, so it must last.
async fn streams(local: &Session, primary: &Session, slot: &str) -> Result<()> {
    let receiver = format!(
        "SELECT pid FROM pg_catalog.pg_stat_wal_receiver \
         WHERE status = 'streaming' AND slot_name = {} AND conninfo LIKE '%user={REPLICATION_USER} %'",
        literal(slot)
    );
    let pid = value(local, &receiver).await?;
    tokio::time::sleep(POLL).await;
    let is_active = value(primary, &of_slot("active", slot)).await? == "t";
    let has_lasted = !pid.is_empty() && value(local, &receiver).await? == pid;
    (is_active && has_lasted).then_some(()).with_context(|| format!("the standby does not stream from the slot {slot}"))
}

/// PostgreSQL refuses this until the slot's WAL sender has exited.
async fn drop_slot(primary: &Session, slot: &str, kept: &str) -> Result<()> {
    if !slot.is_empty() && slot != kept {
        retry(async || value(primary, &of_slot("pg_catalog.pg_drop_replication_slot(slot_name)", slot)).await).await?;
        say(format!("Dropped the slot {slot} on the primary"));
    }
    Ok(())
}

/// Removes the old slot from `ignore_slots`. If it has the member's name, it would otherwise outlast the member.
pub fn forget_old_slot(machine: &Machine<'_>) -> Result<()> {
    if !has_begun(machine) {
        return Ok(());
    }
    let file = machine.dir.join(OLD_SLOT);
    let old = machine.as_user(|| membership::read(&file).map_err(Error::from))?;
    let result = block_on(retry(async || {
        let observer = Observer::new(&machine.args.config)?;
        let cluster = observer.dcs.load_now(TIME_LIMIT).await?;
        let config = cluster.config.as_ref().context("the config key is missing")?;
        let mut data = Map::clone(&config.data);
        if let Some(Value::Array(ignored)) = data.get_mut("ignore_slots") {
            ignored.retain(|slot| slot["name"] != old);
        }
        if data == *config.data {
            return Ok(());
        }
        observer.write_config("patroni join", &cluster, &data).await
    }));
    result.map_err(|error| anyhow!("ignore_slots cannot be updated: {error:#}; run this command again"))?;
    machine.as_user(|| crate::postgres::files::remove(&file).map_err(Error::from))
}
