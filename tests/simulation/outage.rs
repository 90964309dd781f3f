//! DCS outages in failsafe mode, first alone and then combined with other faults.

use super::faults::Fault;
use super::run::{Cluster, HEAL_BOUND, STEP};
use super::world::Inner;
use actix::Recipient;
use patroni::actors::messages::HearPrimary;
use patroni::types::Mono;
use std::time::Duration;
use tokio::time::sleep;

/// After an outage, a new leader may have to wait for a promise to expire, even one that was only possibly given.
const PROMISE: Duration = Duration::from_secs(30);

/// The world's state of failsafe mode.
#[derive(Default)]
pub struct Failsafe {
    pub on: bool,
    /// Members agree and forget.
    pub forgets: bool,
    /// The members in the `failsafe` key, according to the DCS.
    pub map: Vec<usize>,
    /// The primary that all members reach during an outage, which must stay the primary.
    pub must_stay: Option<usize>,
}

impl Failsafe {
    pub fn begin(&mut self, on: bool, forgets: bool) {
        (self.on, self.forgets) = (on, forgets);
    }
}

/// A node's state for failsafe calls.
#[derive(Default)]
pub struct Word {
    /// The recipient of the calls.
    pub hear: Option<Recipient<HearPrimary>>,
    /// The primary that the node has acknowledged, and until when. The promise survives a restart of its agent.
    pub promise: Option<(usize, Mono)>,
}

impl Inner {
    /// A known limit: the leader has released the lock, and a member is still bound by its consent from a DCS outage.
    pub fn consent_delays_switchover(&self, now: Mono) -> bool {
        let binds = |(to, end): (usize, Mono)| Some(to) == self.switchover_from && now < end;
        self.holder(now).is_none() && self.nodes.iter().any(|node| node.word.promise.is_some_and(binds))
    }

    /// Whether all other possible leaders consider themselves bound by a promise to this node.
    pub fn is_promised(&self, node: usize, now: Mono) -> bool {
        let word = |n: usize| self.nodes[n].word.promise.is_some_and(|(to, end)| to == node && now < end);
        let mut others =
            self.failsafe.map.iter().filter(|n| **n != node && self.cluster_of(**n) == self.cluster_of(node));
        self.failsafe.map.contains(&node) && others.all(|n| word(*n))
    }
}

impl Cluster {
    /// A healthy cluster loses the DCS, on all members or only on the primary.
    pub(super) async fn outage(&self) {
        self.members_known().await;
        self.map_known().await;
        let Some(primary) = self.primary() else { return };
        let others: Vec<usize> = (0..self.nodes()).filter(|n| *n != primary).collect();
        let (alone, harmed, restarted, victim) = {
            let mut world = self.world.lock();
            let victim = world.rng.usize(0..others.len());
            (world.rng.bool(), world.rng.bool(), world.rng.bool(), others[victim])
        };
        let away = if alone { Fault::StoreCut(primary) } else { Fault::StoreDown };
        let promotions = {
            let mut world = self.world.lock();
            world.faults = true;
            world.failsafe.must_stay = Some(primary);
            world.promotions
        };
        away.begin(self);
        self.wait(20_000, 150_000).await;
        let now = self.world.now();
        if self.world.lock().promotions != promotions {
            self.world.lock().violate(now, "a member was promoted beside a primary that all members reach".to_owned());
        }
        let mut faults = Vec::new();
        if harmed {
            self.world.lock().failsafe.must_stay = None;
            faults = if restarted { vec![Fault::LinkCut(primary, victim)] } else { self.harms(primary, victim) };
            faults.iter().for_each(|fault| fault.begin(self));
            if restarted {
                // A member that has just acknowledged the primary is restarted and can no longer reach it.
                self.kill_agent(victim);
                self.start_agent(victim);
            }
            self.wait(1_000, 90_000).await;
        }
        // The order is random, so the DCS may return before the other faults end.
        if self.world.lock().rng.bool() {
            away.end(self);
            self.wait(0, 40_000).await;
        }
        self.world.lock().failsafe.must_stay = None;
        faults.iter().for_each(|fault| fault.end(self));
        away.end(self);
        self.heal("an outage", HEAL_BOUND + PROMISE).await;
        self.world.lock().faults = false;
    }

    fn harms(&self, primary: usize, victim: usize) -> Vec<Fault> {
        let pick = self.world.lock().rng.u32(0..8);
        vec![match pick {
            0 => Fault::LinkCut(primary, victim),
            1 => Fault::Isolated(primary),
            2 => Fault::AgentKilled(primary),
            3 => Fault::AgentKilled(victim),
            4 => Fault::NodeLost(primary),
            5 => Fault::NodeLost(victim),
            6 => Fault::PostgresFrozen(primary),
            _ => Fault::PeersSlow,
        }]
    }

    /// Waits until the leader has read a map of all members.
    async fn map_known(&self) {
        for _ in 0..300 {
            let is_healthy = self.primary().is_some_and(|primary| {
                let world = self.world.lock();
                let snapshot = world.nodes[primary].snapshot.as_ref().map(|s| s.borrow().clone());
                let map = snapshot.and_then(|s| s.cluster.as_ref().and_then(|(c, _)| c.failsafe.clone()));
                map.is_some_and(|map| map.len() == world.nodes.len())
            });
            if is_healthy {
                return;
            }
            sleep(STEP).await;
        }
        let now = self.world.now();
        self.world.lock().violate(now, "the failsafe map does not have all members".to_owned());
    }
}
