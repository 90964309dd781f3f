//! Uses wait events to detect states that a server's settings and positions do not show.

use crate::clock::Clock;
use crate::cluster::NodeStatus;
use crate::postgres::connection::session::Session;
use crate::postgres::connection::sql_error::SqlError;
use crate::types::{Mono, PgVersion, UnchangedLsn};
use std::cell::{Cell, RefCell};
use std::time::Duration;

/// The first version that shows background processes in `pg_stat_activity`.
const PROCESSES_SINCE: PgVersion = PgVersion(100_000);
/// The first version that reports wait events even if `track_activities` is off.
const UNTRACKED_WAITS_SINCE: u32 = 140_000;
/// The first version with a wait event for the pauses in a checkpoint.
const PAUSES_SINCE: u32 = 150_000;
/// Allows for statistics on older versions, which are reported within half a second.
const COUNTED: Duration = Duration::from_secs(2);
/// Time for all server processes to load new settings after one has done so.
const SPREAD: Duration = Duration::from_millis(100);
/// Longer than an attempt to fetch a segment from an archive should take.
const STANDSTILL: Duration = Duration::from_secs(120);
/// The same if the server shows no wait events, so that only the standstill marks the end of replay.
const BLIND_STANDSTILL: Duration = Duration::from_secs(5);
/// The checkpointer keeps a request for a checkpoint when the statement is cancelled.
const REQUEST_TIMEOUT: &str = "BEGIN; SET LOCAL statement_timeout = 100";

/// Remembers results, so that the server is queried only when in doubt.
#[derive(Default)]
pub(crate) struct SyncWaitProbe {
    /// Commits have been confirmed to wait for `synchronous_standby_names` since it was last seen empty.
    in_force: Cell<bool>,
    /// When the list was first seen non-empty.
    listed_since: Cell<Option<Mono>>,
    /// The checkpointer's statistics, sampled some time after `listed_since`.
    written: Cell<Option<u64>>,
    /// The standby start that has replayed all of its local WAL.
    replayed: RefCell<Option<Replayed>>,
    /// The replay position of a standby that is still replaying.
    replaying: Cell<Option<UnchangedLsn>>,
}

/// Identifies one start of a standby. A postmaster can restart its children, which resets the received position.
struct Replayed {
    postmaster_start_time: Option<String>,
    has_received: bool,
}

/// Whether commits wait for the list that the server shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InForce {
    Yes,
    /// Confirmed by this check.
    SinceNow,
    NotYet,
}

/// Whether commits wait at all depends on a flag in shared memory that only the checkpointer sets. Sessions show a new
/// list immediately, but the checkpointer loads settings only when it is idle or pauses in a checkpoint that is on
/// schedule. It does not pause in the immediate checkpoint after a promotion.
pub(crate) async fn list_in_force(
    probe: &SyncWaitProbe,
    clock: &Clock,
    session: &Session,
    status: &NodeStatus,
) -> Result<InForce, SqlError> {
    if status.synchronous_standby_names.is_empty() {
        probe.in_force.set(false);
        probe.listed_since.set(None);
        probe.written.set(None);
        return Ok(InForce::Yes);
    }
    if probe.in_force.get() {
        return Ok(InForce::Yes);
    }
    let now = clock.mono();
    let since = probe.listed_since.get().unwrap_or(now);
    probe.listed_since.set(Some(since));
    let listed_for = now.since(since);
    if listed_for < SPREAD {
        return Ok(InForce::NotYet);
    }
    let shows_waits = shows_wait_events(session).await?;
    let is_shown = shows_waits && has_read_settings(session).await?;
    if !is_shown && !has_reported(probe, session, listed_for, shows_waits).await? {
        return Ok(InForce::NotYet);
    }
    probe.in_force.set(true);
    Ok(InForce::SinceNow)
}

async fn shows_wait_events(session: &Session) -> Result<bool, SqlError> {
    if session.version() < PROCESSES_SINCE || session.version().at_least(UNTRACKED_WAITS_SINCE) {
        return Ok(session.version() >= PROCESSES_SINCE);
    }
    let rows = session.query("SELECT pg_catalog.current_setting('track_activities') = 'on'").await?;
    Ok(rows.first().is_some_and(|row| row.flag(0)))
}

/// Whether the checkpointer is in a wait that follows loading the settings, or a commit is waiting for standbys.
async fn has_read_settings(session: &Session) -> Result<bool, SqlError> {
    const QUERY: &str = "SELECT FROM pg_catalog.pg_stat_activity WHERE wait_event = 'SyncRep' \
        OR backend_type = 'checkpointer' AND wait_event IN ('CheckpointerMain', 'CheckpointWriteDelay') LIMIT 1";
    Ok(!session.query(QUERY).await?.is_empty())
}

/// The equivalent check for versions without a wait event for checkpoint pauses. The checkpointer loads the settings in
/// each pause and around each checkpoint, and reports its statistics then. So a higher count proves that it has them.
async fn has_reported(
    probe: &SyncWaitProbe,
    session: &Session,
    listed_for: Duration,
    shows_waits: bool,
) -> Result<bool, SqlError> {
    const QUERY: &str = "SELECT pg_catalog.pg_stat_get_bgwriter_buf_written_checkpoints() \
        + pg_catalog.pg_stat_get_bgwriter_requested_checkpoints()";
    if session.version().at_least(PAUSES_SINCE) || listed_for < COUNTED {
        return Ok(false);
    }
    let rows = session.query(QUERY).await?;
    let written = rows.first().and_then(|row| row.text(0)).and_then(|text| text.parse::<u64>().ok());
    let before = probe.written.replace(probe.written.get().or(written));
    // Nothing else would show an idle checkpointer.
    if before.is_none() && !shows_waits {
        request_checkpoint(session).await?;
    }
    Ok(before.zip(written).is_some_and(|(before, now)| now > before))
}

/// Does not wait for the checkpoint, which would delay the status.
async fn request_checkpoint(session: &Session) -> Result<(), SqlError> {
    const QUERY_CANCELED: &str = "57014";
    session.query(REQUEST_TIMEOUT).await?;
    let result = session.query("CHECKPOINT").await;
    session.query("ROLLBACK").await?;
    match result {
        Err(error) if !error.is(QUERY_CANCELED) => Err(error),
        _ => Ok(()),
    }
}

/// Whether a standby still has local WAL to replay after a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replay {
    Ended,
    /// Confirmed by this check.
    EndedNow,
    GoesOn,
}

/// A standby accepts queries long before it has replayed its local WAL. Until it receives new WAL, it reports only its
/// replay position.
pub(crate) async fn replay(
    probe: &SyncWaitProbe,
    clock: &Clock,
    session: &Session,
    status: &NodeStatus,
) -> Result<Replay, SqlError> {
    let has_received = status.receive_lsn.is_some();
    let same =
        |it: &Replayed| it.postmaster_start_time == status.postmaster_start_time && it.has_received == has_received;
    if !status.in_recovery || probe.replayed.borrow().as_ref().is_some_and(same) {
        return Ok(Replay::Ended);
    }
    if !has_received && replays(probe, clock, session, status).await? {
        return Ok(Replay::GoesOn);
    }
    probe.replaying.set(None);
    let postmaster_start_time = status.postmaster_start_time.clone();
    probe.replayed.replace(Some(Replayed { postmaster_start_time, has_received }));
    Ok(if has_received { Replay::Ended } else { Replay::EndedNow })
}

async fn replays(
    probe: &SyncWaitProbe,
    clock: &Clock,
    session: &Session,
    status: &NodeStatus,
) -> Result<bool, SqlError> {
    const QUERY: &str = "SELECT coalesce(wait_event, '') FROM pg_catalog.pg_stat_activity \
        WHERE backend_type = 'startup'";
    if session.version() < PROCESSES_SINCE {
        return Ok(false);
    }
    let rows = session.query(QUERY).await?;
    let Some(place) = rows.first().and_then(|row| row.text(0)) else { return Ok(false) };
    // These waits occur only after the local WAL is exhausted.
    if ["RecoveryWalStream", "RecoveryWalAll", "RecoveryRetrieveRetryInterval"].contains(&place) {
        return Ok(false);
    }
    // A standby that keeps retrying a slow archive never shows those waits.
    let (now, at) = (clock.mono(), status.replay_lsn.unwrap_or_default());
    let replay = UnchangedLsn::observe(probe.replaying.get(), at, now);
    probe.replaying.set(Some(replay));
    let held = status.replay_paused || place == "RecoveryApplyDelay";
    let standstill = if shows_wait_events(session).await? { STANDSTILL } else { BLIND_STANDSTILL };
    Ok(held || replay.duration(now) < standstill)
}
