//! Detects that the WAL of a standby ends inside a record. Those bytes hold no commit, and a promotion drops them.

use super::timeline_start::{SIZES, file_part, from_hex};
use crate::cluster::{NodeStatus, WAL_PAGE};
use crate::postgres::connection::session::Session;
use crate::postgres::connection::sql_error::{SqlError, Stage};
use crate::postgres::timelines::first_record::Layout;
use crate::types::Lsn;

/// The replay position, if the next record is incomplete. `None`: the server has complete records to replay, or none.
pub(super) async fn end(session: &Session, status: &NodeStatus) -> Result<Option<Lsn>, SqlError> {
    let Some((replayed, received)) = status.replay_lsn.zip(status.receive_lsn) else { return Ok(None) };
    // A WAL sender divides a record only at a page boundary.
    if received <= replayed || !received.0.is_multiple_of(WAL_PAGE) || status.replays_own_wal {
        return Ok(None);
    }
    match ends_after(session, status, replayed, received).await {
        // An unreadable file must not fail the status query.
        Err(error) if error.stage == Stage::Statement => Ok(None),
        is_incomplete => Ok(is_incomplete?.then_some(replayed)),
    }
}

async fn ends_after(session: &Session, status: &NodeStatus, record: Lsn, received: Lsn) -> Result<bool, SqlError> {
    let streamed = status.receiver.as_ref().map(|receiver| receiver.timeline);
    let timeline = streamed.max(status.timeline_start.map(|start| start.timeline)).max(status.control_timeline);
    let sizes = session.query(&format!("SELECT {SIZES}")).await?;
    let layout = sizes.first().and_then(|row| Layout::new(row.parse(0)?, row.parse(1)?));
    let Some((layout, timeline)) = layout.zip(timeline) else { return Ok(false) };
    let [(file, offset, _), _] = layout.parts(timeline, record);
    let rows = session.query(&format!("SELECT {}", file_part(&format!("pg_wal/{file}"), offset, 4))).await?;
    // `xl_tot_len` is the first field of a record.
    let length = rows.first().and_then(|row| from_hex(row.text(0)).try_into().ok()).map(u32::from_ne_bytes);
    Ok(length.is_some_and(|length| u64::from(length) > layout.capacity(record, received)))
}
