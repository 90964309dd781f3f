//! Whether another server still has the WAL that the local standby is waiting for.

use super::local::{self, LocalConnection};
use super::replication::{ReplicationSession, member_connection};
use super::sql_error::{SqlError, Stage};
use crate::cluster::archive::WalFile;
use crate::cluster::{ControlData, Upstream};
use crate::postgres::PgError;
use crate::postgres::data_dir::history;
use crate::postgres::instance::Instance;
use crate::types::{Lsn, Timeline};
use std::time::Duration;

/// Limits the entire probe, during which the cycle cannot notice a free leader key.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The startup process waits here only after `pg_wal` and `restore_command` have failed to provide the next segment. It does
/// not while it runs `restore_command`, or while replay is delayed, paused or in conflict with a query.
const WAITS_FOR_WAL: &str = "SELECT 1 FROM pg_catalog.pg_stat_activity WHERE backend_type = 'startup' \
    AND wait_event IN ('RecoveryWalStream', 'RecoveryWalAll', 'RecoveryRetrieveRetryInterval')";

/// The timelines of a server, each with its end. The last is the current one.
type Timelines = Vec<(Timeline, Lsn)>;

/// Whether `upstream` has removed the WAL at `from`. It is an error if the standby is not waiting for WAL, or if `upstream`
/// has another history or is not ahead. Needs PostgreSQL 10 or later.
///
/// `startup` gives the segment that a standby which accepts no connections yet is waiting for, and its control data. That
/// segment is checked instead, and `from` is the last byte before its minimum recovery point.
pub async fn is_removed(
    own: &LocalConnection,
    startup: impl Future<Output = Option<(String, ControlData)>>,
    upstream: &Upstream,
    from: Lsn,
) -> Result<bool, PgError> {
    let (instance, unknown) = (own.instance(), |why: &str| SqlError::new(Stage::Statement, why));
    let probe = async {
        let ((my_id, mine), needed) = match own.query(WAITS_FOR_WAL).await {
            Ok(rows) if rows.is_empty() => return Err(unknown("the standby is not waiting for WAL")),
            Ok(_) => {
                (identify(&mut ReplicationSession::open(&local::replication_conninfo(instance)).await?).await?, from)
            }
            Err(error) => {
                startup.await.and_then(|(name, control)| from_files(instance, &name, &control, from)).ok_or(error)?
            }
        };
        let mut conn = member_connection(instance, upstream, &instance.replication_user());
        conn.shift_remove("dbname");
        let mut session = ReplicationSession::open(&conn).await?;
        let (its_id, its) = identify(&mut session).await?;
        let continues = my_id == its_id && timeline_of(from, &mine, &its).is_some();
        let found = its.iter().find(|(_, end)| continues && needed < *end);
        let (timeline, _) = found.ok_or_else(|| unknown("the server has a different history or is not ahead"))?;
        Ok(!session.sends_wal(*timeline, needed).await?)
    };
    let late = |_| PgError::TimedOut(format!("{} did not respond to the WAL check in time", upstream.name));
    Ok(tokio::time::timeout(TIMEOUT, probe).await.map_err(late)??)
}

/// The identity of a standby that cannot become consistent without this segment, and the start of the segment.
fn from_files(
    instance: &Instance,
    segment: &str,
    control: &ControlData,
    from: Lsn,
) -> Option<((String, Timelines), Lsn)> {
    let (size, timeline) = (control.segment_size()?, control.min_recovery_timeline);
    let number = WalFile::parse(segment, size)?.number;
    let former = if timeline.0 > 1 { history::read(instance, timeline).ok()?.lines } else { Vec::new() };
    let mine: Timelines = former.iter().map(|line| (line.timeline, line.lsn)).chain([(timeline, from)]).collect();
    let has_file =
        |&(timeline, _): &(Timeline, Lsn)| instance.wal_dir().join(WalFile { timeline, number }.name(size)).exists();
    let start = Lsn(number.checked_mul(size)?);
    if control.min_recovery_lsn.ahead_of(from) != 1 || start > from || mine.iter().any(has_file) {
        return None;
    }
    Some(((control.system_id?.to_string(), mine), start))
}

async fn identify(session: &mut ReplicationSession) -> Result<(String, Timelines), SqlError> {
    let identity = session.identify_system().await?;
    let text = if identity.timeline.0 > 1 { session.timeline_history(identity.timeline).await? } else { String::new() };
    let former = history::parse(&text).into_iter().map(|line| (line.timeline, line.lsn));
    Ok((identity.system_id, former.chain([(identity.timeline, identity.lsn)]).collect()))
}

/// The timeline on which the other server wrote the WAL at `from`, if its history continues the local one.
fn timeline_of(from: Lsn, mine: &[(Timeline, Lsn)], its: &[(Timeline, Lsn)]) -> Option<Timeline> {
    let ((current, _), former) = mine.split_last()?;
    let rest = its.strip_prefix(former)?;
    rest.first().filter(|(timeline, end)| timeline == current && from <= *end)?;
    rest.iter().find(|(_, end)| from < *end).map(|(timeline, _)| *timeline)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_that_continues_my_history_is_asked() {
        let timelines = |list: &[(u32, u64)]| list.iter().map(|(t, lsn)| (Timeline(*t), Lsn(*lsn))).collect::<Vec<_>>();
        for (what, its, expected) in [
            ("the same timeline", &[(1, 100), (2, 900)][..], Some(2)),
            ("a later switch", &[(1, 100), (2, 700), (4, 900)], Some(2)),
            ("a switch at my position", &[(1, 100), (2, 500), (4, 900)], Some(4)),
            ("an earlier switch", &[(1, 100), (2, 499), (4, 900)], None),
            ("not ahead", &[(1, 100), (2, 500)], None),
            ("another timeline of the same number", &[(1, 101), (2, 900)], None),
            ("without my timeline", &[(1, 100), (3, 900)], None),
            ("an older timeline", &[(1, 900)], None),
        ] {
            let found = timeline_of(Lsn(500), &timelines(&[(1, 100), (2, 500)]), &timelines(its));
            assert_eq!(found, expected.map(Timeline), "{what}");
        }
    }
}
