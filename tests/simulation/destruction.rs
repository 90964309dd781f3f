//! What a cluster from `patroni init` guarantees if any one host is destroyed with its disk. These checks read only the
//! model, so that no key which an agent has written can excuse an outage.

use super::faults::Fault;
use super::run::{Cluster, HEAL_BOUND};
use super::wal::Position;
use super::world::{Inner, Node};
use patroni::ha::sync::names;
use patroni::types::Mono;
use std::time::Duration;

/// A primary acknowledges commits again within `ttl` and this time.
const AFTER_LEASE: Duration = Duration::from_secs(15);

/// An ordinary event that the loss interrupts or follows.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Before {
    Nothing,
    /// The standbys are shut down before the primary, and start again after the loss.
    Shutdown,
    /// A standby is rebooted.
    Reboot,
    Switchover,
    Restart,
    Crash,
    /// No WAL reaches the standbys for a while.
    StalledReplication,
}

impl Before {
    pub const ALL: [Self; 7] = {
        use Before::*;
        [Nothing, Shutdown, Reboot, Switchover, Restart, Crash, StalledReplication]
    };
}

impl Inner {
    /// `node` acknowledges a commit at `at`.
    pub(super) fn check_two_disks(&mut self, node: usize, at: Position, now: Mono) {
        let has_it = |other: &usize| self.nodes[*other].server.end().is_some_and(|end| self.wal.contains(end, at));
        let outside = usize::from(self.foreign.is_some_and(|standby| standby.upstream == node));
        if self.promise.needs_two_disks && (0..self.members()).filter(has_it).count() + outside < 2 {
            self.violate_once(now, format!("{} acknowledges a commit that is on one disk", self.name(node)));
        }
    }

    /// Clients with the direct URI reach a server that was promoted by hand, so its commits must wait.
    pub(super) fn check_promotion_by_hand(&mut self, node: usize, now: Mono) {
        let list = self.nodes[node].server.data.as_ref().and_then(|data| names::parse(&data.sync_names).ok());
        if self.promise.needs_two_disks && list.is_some_and(|list| list.num == 0) {
            self.violate(now, format!("{} acknowledges commits after a promotion by hand", self.name(node)));
        }
    }
}

impl Cluster {
    /// Two members with a witness commit alone while the standby is away, so they get no event before the loss.
    pub async fn destroy_host(&self) {
        let (before, victim) = {
            let rng = &mut self.world.lock().rng;
            (rng.choice(Before::ALL).filter(|_| self.nodes() == 3).unwrap_or(Before::Nothing), rng.usize(0..3))
        };
        self.world.lock().faults = true;
        self.catch_up().await;
        self.heal("the time before the loss of a host", HEAL_BOUND).await;
        self.destroy_host_after(before, Some(victim)).await;
        self.heal("the loss of a host", HEAL_BOUND).await;
        self.withdraw_request().await;
        self.heal("the withdrawal of requests", HEAL_BOUND).await;
        let mut world = self.world.lock();
        (world.faults, world.switchover_from, world.must_have) = (false, None, None);
    }

    /// The host is replaced by an empty one only after the check. A `victim` after the members is the witness.
    pub async fn destroy_host_after(&self, before: Before, victim: Option<usize>) -> Option<()> {
        let (victim, away) = (victim?, self.begin_event(before).await?);
        self.world.log(format!("host {victim} is destroyed after {before:?}"));
        let loss = (victim < self.nodes()).then_some(Fault::DiskReplaced(victim));
        match &loss {
            Some(fault) => fault.begin(self),
            None => self.world.lock().voters.witness = Some(false),
        }
        // The primary of a switchover can be lost with WAL that it has not acknowledged.
        self.world.lock().must_have = None;
        away.iter().filter(|(node, _)| *node != victim).for_each(|(_, fault)| fault.end(self));
        if before == Before::Shutdown {
            // A standby cannot start again, and vote, before its own stop has ended.
            let stops = |node: &Node| node.server.process.as_ref().is_some_and(|it| it.stopping.is_some());
            self.wait_for(HEAL_BOUND, || (!self.world.lock().nodes.iter().any(stops)).then_some(())).await?;
        }
        // What is in flight at the loss proves nothing.
        self.wait(1_000, 1_000).await;
        let (acknowledged, bound) = {
            let world = self.world.lock();
            // A new agent honours the failsafe consent that its predecessor may have given, for a regular lease.
            let has_new_agents = matches!(before, Before::Shutdown | Before::Reboot);
            let lease = if has_new_agents { world.ttl.max(patroni::types::lease::REGULAR_MIN_TTL) } else { world.ttl };
            (world.promise.last, lease + AFTER_LEASE)
        };
        // The checks of each promotion and acknowledgement ensure that the earlier commits are there.
        let serves = || self.world.lock().promise.last.filter(|last| Some(last.lsn) > acknowledged.map(|it| it.lsn));
        if self.wait_for(bound - Duration::from_secs(1), serves).await.is_none() {
            self.violate(format!("no commit for {} s after the loss of one host after {before:?}", bound.as_secs()));
        }
        self.wait(0, 30_000).await;
        away.iter().map(|(_, fault)| fault).chain(&loss).for_each(|fault| fault.end(self));
        self.world.lock().voters.witness.iter_mut().for_each(|runs| *runs = true);
        Some(())
    }

    /// Returns the faults that end with the loss, and their hosts.
    async fn begin_event(&self, before: Before) -> Option<Vec<(usize, Fault)>> {
        let primary = self.primary()?;
        let mut standbys = Vec::from_iter((0..self.nodes()).filter(|node| *node != primary));
        self.world.lock().rng.shuffle(&mut standbys);
        let faults: Vec<(usize, Fault)> = match before {
            Before::Nothing | Before::Switchover => Vec::new(),
            Before::Shutdown => standbys.iter().map(|node| (*node, Fault::AgentStopped(*node))).collect(),
            Before::Reboot => vec![(standbys[0], Fault::NodeLost(standbys[0]))],
            Before::Restart => vec![(primary, Fault::Restarted(primary))],
            Before::Crash => vec![(primary, Fault::PostgresKilled(primary))],
            Before::StalledReplication => standbys.iter().map(|node| (*node, Fault::StreamStalled(*node))).collect(),
        };
        if before == Before::Switchover {
            self.ask_for_switchover(None).await?;
        }
        for (_, fault) in &faults {
            fault.begin(self);
            self.wait(0, 6_000).await;
        }
        self.wait(0, 6_000).await;
        Some(faults)
    }
}
