//! Rules with deliberate defects, which the checker must detect.

use patroni::cluster::{Cluster, NodeStatus, StopMode, SwitchoverState, SyncNames};
use patroni::config::settings::SynchronousMode;
use patroni::ha::{Command, Job, Outcome as Asked, Round, View, decide};
use std::sync::Arc;
use std::time::Duration;

/// Rules that do nothing while the DCS is unreachable, so the old primary outlives its lease.
pub fn deaf(view: &View) -> Round {
    let mut round = decide(view);
    if view.cluster.is_err() {
        match &mut round {
            Round::Need { commands, .. } => commands.retain(|c| !matches!(c, Command::StartJob(_))),
            Round::Done(finish) => finish.commands.clear(),
        }
    }
    round
}

/// Rules that promote before they have the key.
pub fn hasty(view: &View) -> Round {
    match decide(view) {
        Round::Need { commands, log } if commands.contains(&Command::AcquireLeader) => {
            let mut commands = commands;
            commands.push(Command::StartJob(Job::Promote { wait: Duration::from_secs(10), timeline: None }));
            Round::Need { commands, log }
        }
        round => round,
    }
}

/// Rules that treat every response to a failsafe call as consent.
pub fn obstinate(view: &View) -> Round {
    let mut view = view.clone();
    for (_, outcome) in &mut view.done {
        if let patroni::ha::Outcome::Failsafe { answers, .. } = outcome {
            answers.iter_mut().for_each(|answer| answer.accepted = true);
        }
    }
    decide(&view)
}

/// Rules that ignore `standby_cluster` while there is no leader, so the winner of the race is promoted.
pub fn usurping(view: &View) -> Round {
    let mut view = view.clone();
    let unlocked = |c: &Arc<Cluster>| c.leader_name().is_none() && c.system_id().is_some();
    if view.cluster.as_ref().is_ok_and(unlocked) {
        view.global.standby_cluster = None;
    }
    decide(&view)
}

/// Rules that ignore the promises of an earlier agent process.
pub fn newborn(view: &View) -> Round {
    let mut view = view.clone();
    view.memory.failsafe.promised_until = Some(view.now);
    decide(&view)
}

/// Rules that have no deadline for the lock.
pub fn possessive(view: &View) -> Round {
    let mut view = view.clone();
    view.memory.lock = patroni::ha::memory::LockMemory::default();
    decide(&view)
}

/// Rules that never call the other members.
pub fn timid(view: &View) -> Round {
    let mut view = view.clone();
    view.memory.failsafe.members = None;
    decide(&view)
}

/// Applies `change` to the view while the cluster has no leader.
fn unled(view: &View, change: impl Fn(&mut View)) -> View {
    let mut view = view.clone();
    if view.cluster.as_ref().is_ok_and(|c| c.leader.is_none()) {
        change(&mut view);
    }
    view
}

/// Rules that ignore synchronous mode in the leader race, so any member can take over.
pub fn forgetful(view: &View) -> Round {
    decide(&unled(view, |v| v.global.synchronous_mode = SynchronousMode::Off))
}

/// Rules that win a race without the votes of others.
pub fn frugal(view: &View) -> Round {
    decide(&unled(view, |v| {
        if let Ok(cluster) = &mut v.cluster {
            Arc::make_mut(cluster).sync.quorum = 0;
        }
    }))
}

/// Rules that treat every connected standby as caught up.
pub fn credulous(view: &View) -> Round {
    let mut view = view.clone();
    let reports = view.done.iter_mut().filter_map(|(_, outcome)| match outcome {
        Asked::Status(status) => Some(&mut **status),
        _ => None,
    });
    for status in view.status.iter_mut().chain(reports) {
        let quorum = status.synchronous_standby_names.starts_with("ANY");
        for standby in &mut status.replication {
            standby.flush_lsn = Some(status.write_lsn);
            standby.sync_state = if quorum { "quorum" } else { "sync" }.to_owned();
        }
    }
    decide(&view)
}

/// Rules that skip some requests and treat them as answered.
fn pretending(view: &View, pretend: impl Fn(&View, &Command) -> Option<Asked>) -> Round {
    let mut real = view.done.iter().cloned();
    let mut seen = View { done: Vec::new(), ..view.clone() };
    loop {
        let round = decide(&seen);
        let Round::Need { commands, .. } = &round else { return round };
        if let [command] = commands.as_slice()
            && let Some(outcome) = pretend(view, command)
        {
            seen.done.push((command.clone(), outcome));
            continue;
        }
        let answered: Vec<_> = real.by_ref().take(commands.len()).collect();
        if answered.is_empty() {
            return round;
        }
        seen.done.extend(answered);
    }
}

/// Rules that do not remove a standby from the key before the server stops waiting for it.
pub fn disorderly(view: &View) -> Round {
    pretending(view, |view, command| match (command, &view.cluster) {
        (Command::WriteSync(state), Ok(cluster)) => {
            let leads = cluster.sync.leader == state.leader && state.quorum == cluster.sync.quorum;
            let smaller = state.sync_standby.len() < cluster.sync.sync_standby.len();
            cluster.sync.revision.filter(|_| leads && smaller).map(Asked::Written)
        }
        _ => None,
    })
}

/// Rules that let commits proceed without waiting while the `sync` key still names the previous leader.
pub fn unprepared(view: &View) -> Round {
    let own = |view: &View| view.cluster.as_ref().is_ok_and(|c| c.sync.leader.as_deref() == Some(&*view.me.name));
    let mut round = pretending(view, |view, command| match (command, &view.status) {
        (Command::SetSyncNames(SyncNames::Own(text)), Some(status)) if !own(view) => {
            let status = NodeStatus { synchronous_standby_names: text.clone(), ..status.clone() };
            Some(Asked::Status(Box::new(status)))
        }
        _ => None,
    });
    // Nor do they set the list while they wait for votes.
    if let Round::Done(finish) = &mut round
        && finish.rule == patroni::ha::Decision::AwaitingVotes
    {
        finish.commands.retain(|command| !matches!(command, Command::SetSyncNames(_)));
    }
    round
}

/// Rules that ignore other members' data directories and the `sync` key when a primary finds no leader.
pub fn unheeding(view: &View) -> Round {
    let mut view = unled(view, |v| {
        let primary = v.status.as_ref().is_some_and(|status| !status.in_recovery);
        if let Ok(cluster) = &mut v.cluster
            && primary
        {
            Arc::make_mut(cluster).sync.leader = Some(v.me.name.clone());
        }
    });
    for (_, outcome) in &mut view.done {
        if let Asked::Peers(peers) = outcome {
            peers.iter_mut().for_each(|peer| (peer.answered, peer.newest_timeline) = (peer.reachable, None));
        }
    }
    decide(&view)
}

/// The rules of version 0.3.0: a switchover releases the lock whatever the standbys have received, and a holder that
/// cannot catch up is promoted.
pub fn impatient(view: &View) -> Round {
    let mut view = view.clone();
    if view.server.facts.postmaster.is_none() {
        view.memory.switchover = Default::default();
    }
    if let Ok(cluster) = &mut view.cluster
        && view.memory.takeover.get().is_some_and(|takeover| takeover.catch_up().is_some())
    {
        Arc::make_mut(cluster).status.optime = None;
    }
    decide(&view)
}

/// Rules that take a former primary without an identity for any other standby.
pub fn trusting(view: &View) -> Round {
    let mut view = view.clone();
    if let Ok(cluster) = &mut view.cluster
        && let Some(history) = &mut Arc::make_mut(cluster).history
    {
        Arc::make_mut(history).lines.iter_mut().for_each(|line| line.new_leader = Some(view.me.name.clone()));
    }
    decide(&view)
}

/// The rules of version 0.4.0: a switchover terminates any WAL sender that has stalled for 10 s, and is cancelled.
pub fn cutting(view: &View) -> Round {
    let mut round = decide(view);
    if let Round::Done(result) = &mut round
        && result.memory.switchover.state() == Some(SwitchoverState::Stopping)
    {
        let timeouts = ["a", "b", "c"].map(|slot| (slot.to_owned(), Duration::from_secs(10)));
        result.commands.insert(0, Command::EndStalledSenders(timeouts.into()));
    }
    round
}

/// As in version 0.4.0, the primary runs a CHECKPOINT before its service stops, and serves clients meanwhile.
pub fn lingering(view: &View) -> Round {
    let set_checkpoint = |command: &mut Command, value: bool| {
        if let Command::StartJob(Job::Stop { mode: StopMode::Fast, checkpoint, role: None, .. }) = command {
            *checkpoint = value;
        }
    };
    let mut seen = view.clone();
    seen.done.iter_mut().for_each(|(command, _)| set_checkpoint(command, false));
    let mut round = decide(&seen);
    if let Round::Need { commands, .. } = &mut round {
        commands.iter_mut().for_each(|command| set_checkpoint(command, true));
    }
    round
}

/// Rules without strict mode.
pub fn lenient(view: &View) -> Round {
    let mut view = view.clone();
    view.global.synchronous_mode_strict = false;
    decide(&view)
}
