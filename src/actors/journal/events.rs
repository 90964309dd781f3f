//! What a cycle adds to the history of the page at /ui. No I/O.

use super::Record;
use crate::api::ui::history::{Event, Kind, Sample};
use crate::cluster::{Cluster, Modes};
use crate::ha::explanation::Explanation;
use crate::ha::{self, Cause, Decision, Level, View};
use crate::types::Wall;

/// The cycle's decision as `patronictl explain` words it, if it differs from the previous one.
pub fn decision(before: Option<&Record>, record: &Record) -> Option<Event> {
    let Record { view, finish, .. } = record;
    if before.is_some_and(|before| is_same(&before.finish.rule, &finish.rule)) {
        return None;
    }
    let Explanation { doing, why, sentence, mut lines, .. } = Explanation::new(view, finish, Vec::new(), false);
    lines.retain(|line| !line.starts_with("Lock owner: "));
    lines.insert(0, sentence);
    let kind = finish.events.last().map_or(Kind::Other, kind);
    Some(Event::new(view.wall, kind, &view.me.name, &doing, &why).with_log(lines.join("\n").trim()))
}

/// All steps of a countdown count as one decision.
fn is_same(before: &Decision, rule: &Decision) -> bool {
    let counts_down =
        matches!(rule, Decision::StillStarting(_) | Decision::LeaseOutlastsStore(_) | Decision::RaceBackoff(_));
    before == rule || counts_down && std::mem::discriminant(before) == std::mem::discriminant(rule)
}

fn kind(event: &ha::Event) -> Kind {
    use ha::Event as E;
    match event {
        E::Demoting(Cause::DcsUnreachable | Cause::LockLost) => Kind::Lease,
        E::LockEndedInPause | E::DcsUnreachable | E::Failsafe => Kind::Lease,
        E::LockAcquired | E::Elected(_) | E::Promoting | E::Leading | E::Demoting(_) | E::Resigned => Kind::Role,
        E::Stopping(_) | E::RestartingPrimary | E::Starting | E::Repairing => Kind::Restart,
        E::PromotionFailed | E::StartFailed | E::Blocked => Kind::Refusal,
    }
}

/// Events of a cycle other than its decision: starts, and warnings such as a switchover without a suitable candidate.
pub fn notices(before: Option<&Record>, record: &Record) -> Vec<Event> {
    let event = |kind, what: &str, why: &str| Event::new(record.view.wall, kind, &record.view.me.name, what, why);
    let Some(before) = before else { return vec![event(Kind::Restart, "has started its agent", "")] };
    let mut events = Vec::new();
    let postmaster = record.view.server.facts.postmaster;
    if postmaster.is_some() && postmaster != before.view.server.facts.postmaster {
        events.push(event(Kind::Restart, "has started PostgreSQL", ""));
    }
    let warnings = record.finish.log.iter().filter(|line| !matches!(line.level, Level::Debug | Level::Info));
    let new = warnings.filter(|line| !before.finish.log.contains(line));
    events.extend(new.map(|line| event(Kind::Refusal, "warns", &line.text)));
    events
}

/// Changes observed in the DCS. A member that fails cannot record its own failure.
pub fn observed(before: &Cluster, now: &Cluster, at: Wall) -> Vec<Event> {
    let mut events = Vec::new();
    let mut add = |kind, member: &str, what: &str, why: &str| {
        events.push(Event { observed: true, ..Event::new(at, kind, member, what, why) });
    };
    if before.leader_name() != now.leader_name() {
        if let Some(name) = before.leader_name() {
            add(Kind::Lease, name.as_str(), "no longer holds the leader key", "the key was released or has expired");
        }
        if let Some(name) = now.leader_name() {
            add(Kind::Role, name.as_str(), "has taken the leader key", "");
        }
    }
    for member in before.members.iter().filter(|m| now.member(m.name.as_str()).is_none()) {
        add(Kind::Lease, member.name.as_str(), "has left the cluster", "its agent has exited or cannot reach the DCS");
    }
    for member in now.members.iter().filter(|m| before.member(m.name.as_str()).is_none()) {
        add(Kind::Other, member.name.as_str(), "has joined the cluster", "");
    }
    for (one, other, what) in
        [(before, now, "is no longer a synchronous standby"), (now, before, "becomes a synchronous standby")]
    {
        let changed = one.sync.sync_standby.iter().filter(|name| !other.sync.sync_standby.contains(name));
        changed.for_each(|name| add(Kind::Role, name, what, ""));
    }
    match (Modes::of(before).paused, Modes::of(now).paused) {
        (false, true) => add(Kind::Other, "", "is paused", "there is no automatic failover"),
        (true, false) => add(Kind::Other, "", "is resumed", ""),
        _ => {}
    }
    events
}

/// Replication lag and remaining lease time in this cycle.
pub fn sample(view: &View) -> Sample {
    let lag = view.status.as_ref().filter(|status| status.in_recovery).and_then(|status| {
        let sent = status.receiver.as_ref().and_then(|receiver| receiver.latest_end_lsn);
        let published = view.cluster.as_ref().ok().map(|cluster| cluster.last_lsn());
        Some(sent.max(published)?.max(status.position()).ahead_of(status.replay_lsn?))
    });
    let lease = view.memory.lease_until.and_then(|until| u32::try_from(until.since(view.now).as_secs()).ok());
    Sample { at: view.wall.as_second(), lag, lease }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::journal::replay::tests::record;
    use crate::api_fixture as fixture;
    use crate::ha::{LogLine, Outcome};

    fn decided(rule: Decision) -> Record {
        let mut record = record(1, Outcome::Ok);
        record.finish.events.extend(ha::Event::of_rule(&rule));
        record.finish.rule = rule;
        record
    }

    #[test]
    fn only_a_changed_decision_is_an_event() {
        for (before, rule, kind) in [
            (Decision::Leader, Decision::Leader, None),
            (Decision::StillStarting(9), Decision::StillStarting(8), None),
            (Decision::Leader, Decision::LeaseOutlastsStore(8), Some(Kind::Lease)),
            (Decision::Replica("a".into()), Decision::Replica("b".into()), Some(Kind::Other)),
            (Decision::Replica("a".into()), Decision::Promoted, Some(Kind::Role)),
        ] {
            assert_eq!(decision(Some(&decided(before)), &decided(rule.clone())).map(|e| e.kind), kind, "{rule:?}");
        }
    }

    #[test]
    fn a_warning_is_recorded_once() {
        let mut warned = decided(Decision::Leader);
        warned.finish.log.push(LogLine { level: Level::Warning, text: "no healthy members found".into() });
        assert_eq!(notices(Some(&decided(Decision::Leader)), &warned)[0].why, "no healthy members found");
        assert_eq!(notices(Some(&warned), &warned), []);
    }

    #[test]
    fn a_dead_leader_is_recorded_by_the_others() {
        let (before, mut now) = (fixture::cluster(), fixture::cluster());
        assert_eq!(observed(&before, &now, Wall::UNIX_EPOCH), []);
        now.members.remove(0);
        now.leader.as_mut().unwrap().name = "b".into();
        let texts: Vec<_> =
            observed(&before, &now, Wall::UNIX_EPOCH).iter().map(|e| format!("{} {}", e.member, e.what)).collect();
        assert_eq!(texts, ["a no longer holds the leader key", "b has taken the leader key", "a has left the cluster"]);
    }
}
