//! Several faults and operator actions in a row, without time to heal between them.

use super::checked_rules::decision_changes;
use super::faults::Fault;
use super::run::{Cluster, HEAL_BOUND, TIME_LIMIT};
use super::service::TAKEOVER_BOUND;
use super::world::Node;
use patroni::cluster::NewerCommits;
use patroni::dcs::FailoverRequest;
use std::time::Duration;

/// The delay of a switchover that does not become due in an episode.
pub const TOMORROW: Duration = Duration::from_secs(24 * 3600);

impl Cluster {
    /// Two to six events, or up to twelve dense ones. Faults end in any order.
    pub async fn events_in_a_row(&self) {
        self.run_events(async || self.next_event().await, async || ()).await;
    }

    /// `next` carries out an operator action or returns a fault. `last` runs before the remaining faults end.
    pub async fn run_events(&self, next: impl AsyncFn() -> Option<Fault>, last: impl AsyncFn()) {
        self.world.lock().faults = true;
        let mut faults: Vec<Fault> = Vec::new();
        let (most, pause) = if self.options.dense { (12, 2_000) } else { (6, 10_000) };
        let (count, mut only_copy) = (self.world.lock().rng.u32(2..=most), None);
        for _ in 0..count {
            if let Some(fault) = next().await {
                only_copy = self.destroys_only_copy(&fault).or(only_copy);
                fault.begin(self);
                faults.push(fault);
            }
            self.pause_between_events().await;
            if !faults.is_empty() && self.world.lock().rng.bool() {
                let index = self.world.lock().rng.usize(0..faults.len());
                faults.remove(index).end(self);
                self.wait(0, pause).await;
            }
        }
        last().await;
        // Long enough for the checker to see whether a fit member takes over while the others are away.
        self.wait_for(TAKEOVER_BOUND + Duration::from_secs(40), || self.primary()).await;
        faults.iter().for_each(|fault| fault.end(self));
        let candidate = self.world.lock().interrupted_candidate();
        // Only an operator can accept that loss.
        if let Some(node) = only_copy.or(candidate)
            && self.wait_for(HEAL_BOUND, || self.primary()).await.is_none()
        {
            if (0..self.nodes()).any(|n| self.world.lock().is_fit(n, self.world.now())) {
                self.violate("no primary after several events in a row, although a member is fit".to_owned());
            }
            self.world.lock().promise.forced = None;
            self.fail_over(node).await;
        }
        self.heal("several events in a row", HEAL_BOUND).await;
        self.withdraw_request().await;
        self.heal("the withdrawal of requests", HEAL_BOUND).await;
        let mut world = self.world.lock();
        (world.faults, world.switchover_from, world.must_have, world.promise.forced) = (false, None, None, None);
    }

    /// The member that this fault restores from a snapshot, if no other has all its WAL of the newest timeline.
    fn destroys_only_copy(&self, fault: &Fault) -> Option<usize> {
        let Fault::Restored(node) = *fault else { return None };
        let world = self.world.lock();
        let end = world.nodes[node].server.end().filter(|end| Some(end.branch) == world.promise.newest)?;
        let mut others = (0..world.members()).filter(|n| *n != node).filter_map(|n| world.nodes[n].server.end());
        (!others.any(|other| world.wal.contains(other, end))).then_some(node)
    }

    /// Carries out an operator action, or returns the next fault.
    async fn next_event(&self) -> Option<Fault> {
        let (kind, node) = {
            let mut world = self.world.lock();
            (world.rng.u32(0..20), world.rng.usize(0..self.nodes()))
        };
        let leader = self.world.lock().holder(self.world.now());
        match (kind, leader) {
            (0, _) => self.schedule_switchover(node, TOMORROW).await,
            (1, _) => drop(self.ask_for_switchover(None).await),
            (2, _) => self.fail_over(node).await,
            (3 | 4, _) if self.options.synchronous => {
                let requested = self.draw_sync();
                self.set_sync(requested).await;
            }
            (5 | 6, _) if self.options.wipes => self.wipe().await,
            (7, _) if self.options.dense && !self.world.lock().standby.section => self.pause_briefly(node).await,
            (8.., _) if self.options.dense => return Some(self.draw()),
            (7..=10, Some(leader)) => return Some(Fault::NodeLost(leader)),
            (11, Some(leader)) => return Some(Fault::Restarted(leader)),
            (12, Some(leader)) => return Some(Fault::PostgresKilled(leader)),
            _ => return Some(self.draw()),
        }
        None
    }

    /// Maintenance mode in the midst of other events. It fences no primary, so without `strict_failover` the operator
    /// fails over only if none runs.
    async fn pause_briefly(&self, candidate: usize) {
        self.set_pause(true).await;
        self.wait(0, 15_000).await;
        let is_due = {
            let mut world = self.world.lock();
            let is_primary = |node: &Node| node.server.process.as_ref().is_some_and(|it| !it.in_recovery);
            // An agent that does not run cannot stop the promotion that it has begun.
            let is_unattended = |node: &Node| !node.off && (!node.agent || node.stalled);
            let is_safe = !world.nodes.iter().any(|node| is_primary(node) || is_unattended(node));
            (is_safe || world.expects_strict_failover()) && world.rng.bool()
        };
        if is_due {
            self.fail_over(candidate).await;
        }
        self.wait(0, 20_000).await;
        self.set_pause(false).await;
    }

    /// Waits for a random time, or until shortly after a member has decided something new or taken the leader key.
    async fn pause_between_events(&self) {
        if self.world.lock().rng.bool() {
            return self.wait(0, if self.options.dense { 3_000 } else { 30_000 }).await;
        }
        if self.options.dense && self.world.lock().rng.bool() {
            let before = decision_changes();
            self.wait_for(Duration::from_secs(35), || (decision_changes() > before).then_some(())).await;
            return self.wait(0, 500).await;
        }
        let holder = || self.world.lock().holder(self.world.now());
        let before = holder();
        self.wait_for(Duration::from_secs(45), || holder().filter(|next| Some(*next) != before)).await;
        self.wait(0, 3_000).await;
    }

    /// The wall-clock time after `delay`, as the `failover` key has it.
    pub fn time_in(&self, delay: Duration) -> String {
        (self.world.clock.wall() + delay).to_string()
    }

    pub async fn schedule_switchover(&self, candidate: usize, delay: Duration) {
        let Some(leader) = self.primary().filter(|leader| *leader != candidate) else { return };
        let [leader, candidate] = [leader, candidate].map(|node| Some(self.world.lock().name(node)));
        self.request(FailoverRequest {
            leader,
            candidate,
            scheduled_at: Some(self.time_in(delay)),
            ..FailoverRequest::default()
        })
        .await;
    }

    /// A manual failover. There is at most one in an episode, so that the accepted loss is that of one candidate.
    pub async fn fail_over(&self, candidate: usize) {
        self.fail_over_with(candidate, NewerCommits::Keep).await;
    }

    pub async fn fail_over_with(&self, candidate: usize, newer_commits: NewerCommits) {
        let name = {
            let mut world = self.world.lock();
            // Without `strict_failover`, the operator must stop the primary before a failover to a member outside the map.
            let has_primary = world.nodes.iter().any(|node| node.server.writable(self.world.now()));
            let is_unsafe = has_primary && world.failsafe.on && !world.failsafe.map.contains(&candidate);
            if is_unsafe && !world.expects_strict_failover()
                || world.promise.forced.is_some()
                || world.has_lease(candidate, self.world.now())
            {
                return;
            }
            world.promise.forced = Some(candidate);
            (world.maintenance.newer_commits, world.maintenance.had_manual_failover) =
                (newer_commits, world.expects_strict_failover());
            world.name(candidate)
        };
        self.request(FailoverRequest { candidate: Some(name), newer_commits, ..FailoverRequest::default() }).await;
    }

    pub async fn withdraw_request(&self) {
        self.request(FailoverRequest::default()).await;
    }

    pub async fn request(&self, request: FailoverRequest) {
        if request.leader.is_some() || request.candidate.is_some() {
            self.excuse_failover();
        }
        self.world.log(format!("operator writes {request:?}"));
        if let Err(error) = self.operator.write_failover(&request, None, TIME_LIMIT).await {
            self.violate(format!("the operator failed: {error}"));
        }
    }

    /// Deletes all keys. Not while a member has no data: that one would initialize a new cluster.
    pub async fn wipe(&self) {
        if self.world.lock().nodes.iter().any(|node| node.server.data.is_none()) {
            return;
        }
        self.world.log("the DCS is wiped".to_owned());
        self.excuse_failover();
        self.operator.delete_cluster(TIME_LIMIT).await.unwrap();
        self.world.lock().note_wipe();
        // The model's agents have no cache file from which they could restore the configuration.
        self.write_config().await;
    }
}
