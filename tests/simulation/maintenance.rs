//! With `strict_failover`, maintenance mode suspends no protection. So the operator fails over, switches over, restarts,
//! promotes by hand and resumes at any moment of a pause, and the checker makes no allowance for that.

use super::faults::Fault;
use super::parts::Part;
use super::promise::Level;
use super::run::{Cluster, HEAL_BOUND, StandbySetup, StoreSetup, TIME_LIMIT};
use super::wal::Position;
use super::world::{Inner, Node};
use patroni::cluster::NewerCommits;
use patroni::types::Mono;
use std::time::Duration;
use tokio::time::sleep;

/// An agent that works has updated its record after this time. A member that has been available for as long is known.
const SETTLED: Duration = Duration::from_secs(20);
/// Work that began before a pause has ended after this time.
const EARLIER_WORK: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum StrictFailover {
    #[default]
    Off,
    On,
    /// It is on, and every episode is a pause.
    InEveryEpisode,
    /// A deliberate defect: it is off, and the checker expects its protections.
    OnlyExpected,
}

impl StrictFailover {
    pub fn is_set(self) -> bool {
        matches!(self, Self::On | Self::InEveryEpisode)
    }
}

#[derive(Default)]
pub struct Maintenance {
    pub strict_failover: StrictFailover,
    /// The operator's requests start and stop servers in this pause.
    has_requests: bool,
    /// Each node that has been a primary in a pause, and has not had the chance to show that this has ended.
    may_be_unfenced: [bool; 4],
    /// The node that the operator has promoted in this pause.
    promoted_by_hand: Option<(usize, Mono)>,
    /// No agent could know of that promotion, and another server has become a primary.
    pub has_hidden_primary: bool,
    /// What the last manual failover was to do.
    pub newer_commits: NewerCommits,
    pub had_manual_failover: bool,
    /// A standby that a manual failover has left ahead, and the last acknowledged commit that it has.
    pub must_keep: Option<(usize, Position)>,
}

/// Whether its server accepts writes, or will without further help.
fn is_primary(node: &Node) -> bool {
    node.server.process.as_ref().is_some_and(|it| !it.in_recovery || it.promote_at.is_some())
}

impl Inner {
    pub fn expects_strict_failover(&self) -> bool {
        self.maintenance.strict_failover != StrictFailover::Off
    }

    /// Whether any start or stop of a server is a violation of maintenance mode.
    pub fn must_leave_servers_alone(&self, now: Mono) -> bool {
        !self.maintenance.has_requests && self.paused_since.is_some_and(|since| now.since(since) > EARLIER_WORK)
    }

    pub fn is_promoted_in_pause(&self, node: usize) -> bool {
        self.maintenance.promoted_by_hand.is_some_and(|(promoted, _)| promoted == node)
    }

    /// Whether the election rightly waits for a member that may still run as a primary.
    pub fn awaits_unfenced_primary(&self) -> bool {
        self.maintenance.may_be_unfenced.contains(&true)
    }

    /// Whether its agent has not been able to read the DCS since the end of a pause.
    pub fn has_missed_resume(&self, node: usize) -> bool {
        let it = &self.nodes[node];
        let is_paused = it.snapshot.as_ref().is_none_or(|snapshot| snapshot.borrow().settings.global.pause);
        self.maintenance.may_be_unfenced[node] && (is_paused || !it.agent || it.stalled)
    }

    pub(super) fn note_maintenance(&mut self, now: Mono) {
        if !self.expects_strict_failover() {
            return;
        }
        let resumed_at = self.resumed_at.unwrap_or_default();
        for node in 0..self.members() {
            let it = &self.nodes[node];
            let is_paused = it.snapshot.as_ref().is_some_and(|snapshot| snapshot.borrow().settings.global.pause);
            if (self.paused || is_paused) && (is_primary(it) || self.has_lease(node, now)) {
                self.maintenance.may_be_unfenced[node] = true;
            } else if !self.paused && now.since(it.availability.impaired.max(resumed_at)) > SETTLED {
                self.maintenance.may_be_unfenced[node] = false;
            }
        }
        let Some((node, commit)) = self.maintenance.must_keep else { return };
        if self.nodes[node].server.end().is_none_or(|end| !self.wal.contains(end, commit)) {
            self.maintenance.must_keep = None;
            self.violate(now, format!("{} has lost commits that a manual failover lacked", self.name(node)));
        }
    }

    /// An agent promotes this server, or starts it as a primary. It must know of a server that the operator has promoted,
    /// if it can reach that one or if that one's agent has had the time to record it.
    pub(super) fn judge_new_primary(&mut self, node: usize, now: Mono) {
        let Some((other, promoted_at)) = self.maintenance.promoted_by_hand.filter(|(other, _)| *other != node) else {
            return;
        };
        if !self.nodes[other].server.end().is_some_and(|end| self.is_foreign(end)) {
            return;
        }
        let since = now - SETTLED;
        let is_reached = self.was_linked(node, other, since) && self.linked(node, other);
        let is_recorded = self.paused && self.nodes[other].availability.impaired < promoted_at && promoted_at < since;
        if self.nodes[other].server.writable(now) && (is_reached || is_recorded) {
            let (name, other) = (self.name(node), self.name(other));
            return self.violate(now, format!("{name} becomes a primary beside {other}, which was promoted by hand"));
        }
        if is_primary(&self.nodes[other]) {
            self.maintenance.has_hidden_primary = true;
            self.promise.suspend();
        }
    }

    /// The candidate of a manual failover is promoted at `at`. It has the acknowledged commits of every standby from which
    /// it could stream. Any other standby that it reaches keeps them.
    pub(super) fn judge_manual_failover(&mut self, node: usize, at: Position, now: Mono) {
        self.maintenance.must_keep = None;
        let applies = self.expects_strict_failover() && self.maintenance.newer_commits == NewerCommits::Keep;
        let Some(last) = self.promise.last.filter(|_| applies && self.promise.level == Level::NoLoss) else { return };
        let since = self.nodes[node].acquired - self.grace(SETTLED);
        for other in (0..self.members()).filter(|other| *other != node) {
            let Some(end) = self.nodes[other].server.end() else { continue };
            let commit = self.wal.along(last, self.wal.common(end, last));
            let responds = self.was_standby(other, since) && self.nodes[other].availability.silent < since;
            // A candidate on another history is the operator's choice of that history.
            let continues = self.wal.contains(end, at) && !self.is_diverged(end) && !self.is_foreign(end);
            if !responds || !self.was_linked(node, other, since) || !continues || self.wal.contains(at, commit) {
                continue;
            }
            let can_replay = self.was_standby(node, since) && !self.nodes[node].server.is_broken(Part::Replay);
            if self.could_receive(node, since) && can_replay {
                let (name, other) = (self.name(node), self.name(other));
                self.violate(now, format!("a manual failover loses commits: {name} lacks what {other} has"));
            } else {
                self.maintenance.must_keep = Some((other, commit));
            }
        }
    }
}

/// A fixed sequence of events in maintenance mode.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum InPause {
    /// The primary is lost, and the operator names the standby that has missed the last commits.
    FailoverBehindStandby { can_fetch: bool },
    /// A standby without its agent is promoted by hand, and the operator restarts the stopped primary.
    RestartBesidePromoted,
    /// The primary is cut off, and the operator resumes and then fails over.
    ResumeBesideCutOffPrimary,
    /// The primary's host is lost, and the operator resumes without and with `--primary-is-off`.
    ResumeAfterLostPrimary,
    /// The candidate of a switchover never gets the lock.
    SwitchoverToCutOffCandidate,
}

impl InPause {
    pub const ALL: [Self; 6] = [
        Self::FailoverBehindStandby { can_fetch: true },
        Self::FailoverBehindStandby { can_fetch: false },
        Self::RestartBesidePromoted,
        Self::ResumeBesideCutOffPrimary,
        Self::ResumeAfterLostPrimary,
        Self::SwitchoverToCutOffCandidate,
    ];
}

impl Cluster {
    /// The episode needs three members of a primary cluster, and an operator who always reaches the DCS.
    pub fn draws_maintenance(&self) -> bool {
        let has_operator = matches!(self.options.store, StoreSetup::External | StoreSetup::OnMembers);
        if !has_operator || self.options.standby != StandbySetup::Never {
            return false;
        }
        match self.options.strict_failover {
            StrictFailover::On => self.world.lock().rng.u32(0..8) == 0,
            other => other == StrictFailover::InEveryEpisode,
        }
    }

    pub async fn events_in_a_pause(&self) {
        self.begin_pause().await;
        self.wait(0, 12_000).await;
        let resume = async || {
            if self.world.lock().rng.bool() {
                self.confirm_that_primary_is_off().await;
            }
            if self.world.lock().paused {
                self.set_pause(false).await;
            }
        };
        self.run_events(async || self.next_event_in_pause().await, resume).await;
        self.end_pause();
    }

    async fn begin_pause(&self) {
        self.world.lock().maintenance.has_requests = true;
        self.set_pause(true).await;
    }

    fn end_pause(&self) {
        let maintenance = &mut self.world.lock().maintenance;
        (maintenance.has_requests, maintenance.promoted_by_hand, maintenance.has_hidden_primary) = (false, None, false);
    }

    async fn next_event_in_pause(&self) -> Option<Fault> {
        let (kind, node, is_paused, primary) = {
            let mut world = self.world.lock();
            let (kind, node) = (world.rng.u32(0..20), world.rng.usize(0..self.nodes()));
            (kind, node, world.paused, world.nodes.iter().position(is_primary).unwrap_or(node))
        };
        match kind {
            0 | 1 => self.fail_over(node).await,
            2 => self.fail_over_with(node, NewerCommits::Discard).await,
            3 => {
                self.confirm_that_primary_is_off().await;
                self.fail_over(node).await;
            }
            4 | 5 => {
                let [leader, candidate, _] = self.roles().await?;
                let name = self.world.lock().name(candidate);
                self.request_switchover(leader, Some(name), None).await;
            }
            6 | 7 => self.promote_in_pause(node).await,
            8 => self.set_pause(!is_paused).await,
            9 | 10 => return Some(Fault::Restarted(node)),
            11 | 12 => return Some(Fault::PostgresKilled(primary)),
            13 => return Some(Fault::Isolated(primary)),
            14 => return Some(Fault::NodeLost(primary)),
            15 => return Some(Fault::AgentStopped(node)),
            16 => return Some(Fault::StreamStalled(node)),
            _ => return Some(self.draw()),
        }
        None
    }

    /// `--primary-is-off`, if that is true.
    pub async fn confirm_that_primary_is_off(&self) {
        let Ok(cluster) = self.operator.load_now(TIME_LIMIT).await else { return };
        {
            let world = self.world.lock();
            if world.nodes.iter().any(is_primary) || world.holder(self.world.now()).is_some() {
                return;
            }
        }
        self.world.log("operator states that the primary is off".to_owned());
        if let Some(state) = cluster.timeline_key_without_unfenced()
            && self.operator.write_timeline(&state, TIME_LIMIT).await.is_err()
        {
            return;
        }
        self.world.lock().maintenance.may_be_unfenced = Default::default();
    }

    /// As the manual asks, the operator has made sure that the primary is down, and chooses a standby with all commits.
    async fn promote_in_pause(&self, node: usize) {
        let Ok(cluster) = self.operator.load_now(TIME_LIMIT).await else { return };
        let (mut world, now) = (self.world.lock(), self.world.now());
        let has_request = cluster.failover.as_ref().is_some_and(|key| !key.is_empty());
        let is_quiet = !has_request && world.holder(now).is_none() && !world.nodes.iter().any(is_primary);
        let is_known = world.paused_since.is_some_and(|since| now.since(since) > world.ttl);
        let Some(end) = world.nodes[node].server.end().filter(|_| world.nodes[node].server.is_standby(now)) else {
            return;
        };
        let has_commits =
            world.promise.last.is_none_or(|last| world.wal.contains(end, last)) && !world.is_diverged(end);
        if is_quiet && is_known && has_commits && world.maintenance.promoted_by_hand.is_none() {
            world.promote_by_hand(node, now);
            world.maintenance.promoted_by_hand = Some((node, now));
            (world.switchover_from, world.must_have) = (None, None);
        }
    }

    pub async fn story_in_pause(&self, story: InPause) -> Option<()> {
        let [primary, standby, third] = self.roles().await?;
        self.begin_pause().await;
        sleep(SETTLED).await;
        let mut faults = Vec::new();
        let mut cause = async |fault: Fault, seconds| {
            fault.begin(self);
            faults.push(fault);
            sleep(Duration::from_secs(seconds)).await;
        };
        let is_as_expected = match story {
            InPause::FailoverBehindStandby { can_fetch } => {
                cause(Fault::StreamStalled(third), 2).await;
                cause(Fault::NodeLost(primary), 0).await;
                if can_fetch {
                    Fault::StreamStalled(third).end(self);
                }
                sleep(HEAL_BOUND).await;
                self.confirm_that_primary_is_off().await;
                self.fail_over(third).await;
                let has_failed_over = self.wait_for(HEAL_BOUND, || self.primary()).await == Some(third);
                let commits = || self.world.lock().promise.last.map(drop);
                has_failed_over && (!can_fetch || self.wait_for(HEAL_BOUND, commits).await.is_some())
            }
            InPause::RestartBesidePromoted => {
                self.world.lock().idle = true;
                cause(Fault::AgentStopped(standby), 70).await;
                cause(Fault::PostgresKilled(primary), 40).await;
                self.promote_in_pause(standby).await;
                cause(Fault::Restarted(primary), 20).await;
                self.world.lock().idle = false;
                self.world.lock().maintenance.promoted_by_hand.is_some()
            }
            InPause::ResumeBesideCutOffPrimary => {
                cause(Fault::Isolated(primary), 40).await;
                self.set_pause(false).await;
                sleep(HEAL_BOUND).await;
                self.fail_over(standby).await;
                self.wait_for(HEAL_BOUND, || self.primary()).await.is_none()
            }
            InPause::ResumeAfterLostPrimary => {
                cause(Fault::NodeLost(primary), 40).await;
                self.set_pause(false).await;
                let has_waited = self.wait_for(HEAL_BOUND, || self.primary()).await.is_none();
                self.confirm_that_primary_is_off().await;
                has_waited && self.wait_for(HEAL_BOUND, || self.primary()).await.is_some()
            }
            InPause::SwitchoverToCutOffCandidate => {
                let name = self.world.lock().name(standby);
                self.request_switchover(primary, Some(name), None).await;
                self.wait_for(HEAL_BOUND, || self.primary().is_none().then_some(())).await?;
                cause(Fault::StoreCut(standby), 0).await;
                self.wait_for(HEAL_BOUND * 2, || self.primary()).await == Some(primary)
            }
        };
        if story == InPause::RestartBesidePromoted {
            faults.drain(..).for_each(|fault| fault.end(self));
        }
        self.set_pause(false).await;
        sleep(HEAL_BOUND).await;
        faults.iter().for_each(|fault| fault.end(self));
        self.heal("a story in a pause", HEAL_BOUND).await;
        self.end_pause();
        is_as_expected.then_some(())
    }
}
