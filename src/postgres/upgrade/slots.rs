//! From PostgreSQL 17 on, `pg_upgrade` keeps logical slots, and refuses any whose consumer has not confirmed all WAL.

use super::Work;
use super::sql::{self, column};
use crate::cluster::operation::TaskReport;
use crate::postgres::PgError;
use crate::postgres::connection::local;
use crate::postgres::process::program::pause;
use crate::postgres::slots::list;
use crate::postgres::slots::step::Slot;
use crate::types::Lsn;
use std::time::Duration;

/// Debezium confirms once a minute by default.
const TIMEOUT: Duration = Duration::from_secs(70);
/// pg_recvlogical confirms every 10 s by default, and at once when a stopping server asks it.
const PROMPT: Duration = Duration::from_secs(12);
const POLL: Duration = Duration::from_millis(100);
/// This record is no change that a consumer would have to read.
const NEW_WAL: &str = "SELECT pg_catalog.pg_log_standby_snapshot()";
/// The connected consumers that have sent nothing since the new WAL. A stopping server asks them for a reply. Some send
/// no time with their replies; they count as asked if the server asks within the test, at half of `wal_sender_timeout`.
const UNASKED: &str = "SELECT slot_name FROM pg_catalog.pg_replication_slots JOIN pg_catalog.pg_stat_replication \
    ON pid = active_pid, pg_catalog.pg_settings WHERE name = 'wal_sender_timeout' \
    AND (reply_time IS NOT NULL OR flush_lsn IS NULL OR setting::int NOT BETWEEN 1 AND 120000) AND coalesce(reply_time::text, '') = ";
const REPLIES: &str = "SELECT pg_catalog.format('WHEN %s THEN %L', pid, coalesce(reply_time::text, '')) \
    FROM pg_catalog.pg_stat_replication";
const REMEDY: &str = "Let it confirm keepalives or heartbeats, or drop the slot";
const REMEDY_IF_SLOW: &str = "Stop the writes until it has confirmed all changes";

/// Writes WAL, and watches whether each consumer confirms it.
pub(super) async fn test(work: &Work<'_>) -> Result<TaskReport, PgError> {
    let session = sql::connect(&local::conninfo(work.instance)).await?;
    let (mut report, clock) = (TaskReport::default(), work.instance.clock());
    let logical = list::load(&session).await?.into_iter().filter(|slot| slot.logical.is_some());
    let (mut behind, unread): (Vec<Slot>, Vec<Slot>) = logical.partition(|slot| slot.active);
    let unread = unread.iter().map(|slot| &slot.name);
    report.obstacles.extend(unread.map(|name| {
        format!("the logical slot {name} has no client that reads it to the end; connect its client, or drop it")
    }));
    if behind.is_empty() || !report.obstacles.is_empty() {
        return Ok(report);
    }
    let (target, began) = (column(&session, NEW_WAL).await?.concat().parse::<Lsn>().ok(), clock.mono());
    let (mut now, replies) = (Vec::new(), column(&session, REPLIES).await?.join(" "));
    while let Some(first) = behind.first().filter(|_| clock.mono().since(began) < TIMEOUT) {
        work.activity.update(|| format!("waiting for the consumer of slot {} to confirm new WAL", first.name));
        pause(POLL, work.cancel).await?;
        now = list::load(&session).await?;
        let has_caught_up = |slot: &mut Slot| position(&now, slot).is_none_or(|lsn| Some(lsn) >= target);
        let waited = clock.mono().since(began);
        for Slot { name, .. } in behind.extract_if(.., has_caught_up).filter(|_| waited > PROMPT) {
            report.warnings.push(format!(
                "the consumer of the logical slot {name} confirms late. The stop of the primary waits for it, and the \
                 upgrade is reverted if it stalls for longer than primary_stop_client_timeout"
            ));
        }
    }
    let unasked = column(&session, &format!("{UNASKED} CASE pid WHEN 0 THEN '' {replies} END")).await?;
    for slot @ Slot { name, .. } in &behind {
        let text =
            format!("the consumer of the logical slot {name} has not confirmed new WAL within {} s", TIMEOUT.as_secs());
        if position(&now, slot) > slot.confirmed_flush {
            report
                .warnings
                .push(format!("{text}, but advances. The upgrade is reverted unless it catches up. {REMEDY_IF_SLOW}"));
        } else if unasked.contains(name) {
            report.warnings.push(format!(
                "{text}, and has sent nothing, which wal_sender_timeout allows. The upgrade is reverted unless it \
                 confirms when the stopping primary asks it"
            ));
        } else {
            report.obstacles.push(format!("{text} and stands still, so pg_upgrade would refuse the slot. {REMEDY}"));
        }
    }
    Ok(report)
}

/// `None` if the slot is gone.
fn position(slots: &[Slot], of: &Slot) -> Option<Lsn> {
    slots.iter().find(|slot| slot.name == of.name)?.confirmed_flush
}

/// Adds what to do if `pg_upgrade` has refused a slot.
pub(super) fn with_remedy(error: PgError) -> PgError {
    match error {
        PgError::Program(text) if text.contains("invalid logical slots") => PgError::Program(format!(
            "{text}. Its consumer did not confirm the last WAL when the primary stopped. {REMEDY_IF_SLOW}, \
             and try again. If it confirms only changes, turn on its heartbeats or drop the slot"
        )),
        other => other,
    }
}
