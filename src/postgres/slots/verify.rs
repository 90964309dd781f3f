//! Tests whether the copy of a logical slot delivers every commit after its confirmed position, whoever has made it.

use super::decoding_files::{self, DecodingFile, Existing};
use super::list::{open, open_on_leader};
use crate::cluster::Upstream;
use crate::cluster::local_slots::step::Slot;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::{Session, literal};
use crate::postgres::connection::sql_error::{SqlError, Stage};
use crate::postgres::instance::Instance;
use crate::postgres::process::postmaster;
use crate::types::Lsn;
use std::time::Duration;
use tracing::{info, warn};

/// 11 and later. It never moves a slot backwards or past replay, and never moves the slot of a primary.
pub(super) const ADVANCE_COPY: &str = "SELECT pg_catalog.pg_replication_slot_advance(slot_name, \
    GREATEST(confirmed_flush_lsn, '{lsn}')) FROM pg_catalog.pg_replication_slots WHERE slot_name = {name} \
    AND pg_catalog.pg_is_in_recovery() AND confirmed_flush_lsn <= pg_catalog.pg_last_wal_replay_lsn()";
/// Version 19 reports the consistent point at this level, and earlier versions at LOG.
const REPORT: &str = "SET lc_messages = 'C'; SET client_min_messages = debug1";
const RESTART: &str = "SELECT restart_lsn FROM pg_catalog.pg_get_replication_slots() \
    WHERE NOT pg_catalog.pg_is_in_recovery() AND slot_name = {name}";
const OLDEST_XID: &str = "SELECT pg_catalog.txid_snapshot_xmin(pg_catalog.txid_current_snapshot()) % 4294967296";
/// A test that takes longer is interrupted to see whether it is blocked, and then gets more time.
const FIRST_ATTEMPT: Duration = Duration::from_millis(250);
const CANCEL_TIMEOUT: Duration = Duration::from_secs(10);
const QUERY_CANCELED: &str = "57014";
/// The leader does not let the rewind user log in or read files.
const REFUSALS: [&str; 3] = ["28000", "28P01", "42501"];
/// The messages of versions 11 to 19.
const FOUND: &str = "logical decoding found ";
const STARTS_BUILDING: &str = "initial starting point";
const CONSISTENT: &str = "consistent point";
const RESTORED: &str = "using saved snapshot";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Decoding has a consistent snapshot by the confirmed position, and has seen the start of each later commit.
    Delivers,
    /// Decoding is still building a snapshot at the confirmed position. No original is in that state.
    Skips,
    /// An original can look the same, until its `restart_lsn` has moved for the first time.
    Unknown,
}

/// Decodes the slot up to its own position, which changes nothing for its consumer.
pub(super) async fn test(instance: &Instance, slot: &Slot, time_limit: Duration) -> Result<Verdict, SqlError> {
    let Some((database, _)) = &slot.logical else { return Ok(Verdict::Unknown) };
    let session = open(instance, database, &SessionOptions::unlimited()).await?;
    session.query(REPORT).await?;
    let sql = ADVANCE_COPY.replace("{lsn}", "0/0").replace("{name}", &literal(&slot.name));
    let mut limit = FIRST_ATTEMPT;
    loop {
        session.query(&format!("SET statement_timeout = {}", limit.as_millis())).await?;
        let (rows, messages) = session.query_with_messages(&sql, FOUND, limit + CANCEL_TIMEOUT).await;
        match rows {
            Ok(rows) if rows.is_empty() => {
                return Err(SqlError::new(Stage::Statement, "replay has not reached the slot's position"));
            }
            Ok(_) => return Ok(verdict(&messages)),
            Err(error) if !error.is(QUERY_CANCELED) => return Err(error),
            Err(_) if waits_for_open_transaction(&session, &messages).await? => return Ok(Verdict::Skips),
            Err(error) if limit >= time_limit => return Err(error),
            Err(_) => limit = (limit * 4).min(time_limit),
        }
    }
}

/// Decoding that builds a snapshot waits for the transactions that were running, and those of a lost primary end only with
/// the promotion. An original never waits, because its creation has waited for the same ones.
async fn waits_for_open_transaction(session: &Session, messages: &[String]) -> Result<bool, SqlError> {
    let Some(limit) = messages.last().and_then(|text| awaited_xid(text)) else { return Ok(false) };
    session.query("RESET statement_timeout").await?;
    let oldest = session.query(OLDEST_XID).await?.first().and_then(|row| row.parse::<u32>(0));
    Ok(oldest.is_some_and(|oldest| oldest.wrapping_sub(limit).cast_signed() < 0))
}

fn awaited_xid(message: &str) -> Option<u32> {
    message.split_once(" older than ")?.1.strip_suffix(" to end.")?.parse().ok()
}

/// A slot that was created while transactions ran builds its snapshot each time, so only the result counts.
fn verdict(messages: &[String]) -> Verdict {
    let find = |point: &str| messages.iter().find(|text| text.starts_with(&format!("{FOUND}{point}")));
    match find(CONSISTENT) {
        // A snapshot from after `restart_lsn` hides the first changes of the transactions that were running.
        Some(text) if text.contains(RESTORED) => Verdict::Unknown,
        Some(_) => Verdict::Delivers,
        None if find(STARTS_BUILDING).is_some() => Verdict::Skips,
        None => Verdict::Unknown,
    }
}

/// Fetches the files that an existing copy lacks. No test can see that a mapping is missing. Returns whether the
/// original also does without a snapshot at `restart`, as a slot does that begins where it was created.
pub(super) async fn fetch_files(
    instance: &Instance,
    leader: &Upstream,
    name: &str,
    restart: Lsn,
    replay: Lsn,
) -> Result<bool, String> {
    let (data_dir, running) = (instance.data_dir(), postmaster::find(instance));
    let failed = |error: SqlError| error.to_string();
    let list = async {
        let session = open_on_leader(instance, leader).await?;
        decoding_files::needed(&session, restart).await.map(|needed| (session, needed))
    };
    let (session, needed) = match list.await {
        // A copy that was made without a restart needs neither that login nor any file.
        Err(error) if REFUSALS.iter().any(|code| error.is(code)) => {
            warn!("Logical slot {name} is tested without the files of {}: {error}", leader.name);
            return Ok(true);
        }
        other => other.map_err(failed)?,
    };
    for (path, file) in &needed {
        let is_replayed_later = matches!(file, DecodingFile::Mapping(lsn) if *lsn >= replay);
        if is_replayed_later || tokio::fs::try_exists(data_dir.join("pg_logical").join(path)).await.unwrap_or(false) {
            continue;
        }
        // The leader removes only what the consumer no longer needs.
        let Some(content) = decoding_files::read(&session, path).await.map_err(failed)? else { continue };
        if running.is_none() || postmaster::find(instance) != running {
            return Err("the server was stopped during the fetch".to_owned());
        }
        info!("Fetching pg_logical/{path}, which logical slot {name} needs, from {}", leader.name);
        let (data_dir, target) = (data_dir.clone(), path.clone());
        let write = move || decoding_files::write(&data_dir, &target, &content, Existing::Keep);
        let written = tokio::task::spawn_blocking(write).await.map_err(std::io::Error::other).flatten();
        written.map_err(|error| format!("{path}: {error}"))?;
    }
    // This comes last, so that it shows that the leader has removed nothing before the listing.
    let rows = session.query(&RESTART.replace("{name}", &literal(name))).await.map_err(failed)?;
    let original = rows.first().and_then(|row| row.parse::<Lsn>(0));
    let original = original.ok_or_else(|| format!("{} is no primary, or has no usable slot", leader.name))?;
    Ok(original <= restart && needed.iter().all(|(_, file)| *file != DecodingFile::Snapshot(restart)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_skips_commits_if_it_is_still_building_its_snapshot() {
        let start = "initial starting point at 0/1\nWaiting for transactions (approximately 2) older than 7 to end.";
        let full = "initial consistent point at 0/2\nWaiting for transactions (approximately 2) older than 9 to end.";
        let built = "consistent point at 0/3\nThere are no old transactions anymore.";
        let restored = "consistent point at 0/3\nLogical decoding will begin using saved snapshot.";
        for (points, expected) in [
            (&["consistent point at 0/1\nThere are no running transactions."][..], Verdict::Delivers),
            (&[start, full, built], Verdict::Delivers),
            (&[start], Verdict::Skips),
            (&[start, full], Verdict::Skips),
            (&[start, restored], Verdict::Unknown),
            (&[], Verdict::Unknown),
        ] {
            let messages: Vec<String> = points.iter().map(|point| format!("{FOUND}{point}")).collect();
            assert_eq!(verdict(&messages), expected, "{points:?}");
        }
        assert_eq!([start, full, built].map(awaited_xid), [Some(7), Some(9), None]);
    }
}
