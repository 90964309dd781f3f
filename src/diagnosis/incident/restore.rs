//! Whether a leader's data directory was, or can have been, replaced by an older copy. No I/O.

use super::note::{Fact, Note, open_stop};
use crate::cluster::{ControlState, DataDir, Operation};
use crate::ha::View;
use crate::types::Lsn;

/// `flushed` is the last position that this agent saw while its server led.
pub(super) fn is_possible(view: &View, flushed: Option<Lsn>) -> bool {
    let Some(flushed) = flushed else { return true };
    let facts = &view.server.facts;
    let is_left_down = view.global.pause || facts.start_failure.is_some();
    let is_replaced = facts.backup_label || !matches!(facts.data_dir, DataDir::Present(_));
    is_left_down || is_replaced || end_of_wal(view).is_some_and(|end| end < flushed)
}

/// Known for a primary that was started again or shut down cleanly.
fn end_of_wal(view: &View) -> Option<Lsn> {
    let facts = &view.server.facts;
    if facts.postmaster.is_none() {
        return facts.control.as_ref().filter(|it| it.state == ControlState::ShutDown).map(|it| it.checkpoint_lsn);
    }
    // The server that is stopping has written beyond the position at which it started.
    let status = view.status.as_ref().filter(|it| !it.in_recovery && !view.server.is_stopping())?;
    Some(status.promoted_at.unwrap_or(status.write_lsn))
}

/// One note for a stop of this member that no new leader had followed before this cycle. `new` are the cycle's notes.
pub(super) fn note(view: &View, known: &[Note], new: &[Note]) -> Option<Note> {
    let resumes = |note: &&Note| matches!(note.fact, Fact::Resumed(_));
    let last = open_stop(&view.me.name, known.iter().chain(new.iter().filter(|note| !resumes(note))))?;
    let Fact::Stopped { timeline, .. } = last.fact else { return None };
    // It must be sorted between the stop and the start, even if the clock was set back.
    let at = new.iter().find(resumes).map_or(view.wall, |resumed| resumed.at).max(last.at);
    Some(Note { at, member: view.me.name.clone(), fact: Fact::Unmanaged { timeline } })
}

/// The stored restore or rollback whose data has had no primary yet.
pub(super) fn awaiting_primary<'v>(view: &'v View, notes: &[Note]) -> Option<&'v Operation> {
    let cluster = view.cluster.as_ref().ok()?;
    let (operation, first) = (cluster.operation.as_deref()?, cluster.restored()?.timeline);
    let (before, since) = notes.split_at(notes.partition_point(|note| note.at < operation.started_at));
    let has_led = since.iter().any(|note| matches!(&note.fact, Fact::Resumed(resumed) if resumed.timeline >= first));
    // The record of an operation that has ended can outlast the notes.
    let is_recent = operation.is_running() || !before.is_empty();
    (!operation.restore()?.can_be_undone() && is_recent && !has_led).then_some(operation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::NodeStatus;
    use crate::ha::testing::view;

    #[test]
    fn the_promotion_of_the_stopping_server_is_no_sign_of_a_restore() {
        let mut view = view();
        view.status = Some(NodeStatus { promoted_at: Some(Lsn(100)), ..NodeStatus::default() });
        assert!(is_possible(&view, Some(Lsn(900))));
        view.server.last_stop = Some((view.server.facts.postmaster.unwrap(), view.now));
        assert!(!is_possible(&view, Some(Lsn(900))));
    }
}
