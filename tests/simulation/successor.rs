//! An old primary keeps running without its agent, its successor is lost shortly after the failover, and both return at
//! about the same time. The successor's commits must not be lost.

use super::faults::Fault;
use super::run::{Cluster, HEAL_BOUND, STEP};
use super::wal::Position;
use patroni::config::settings::SynchronousMode;
use patroni::types::Lsn;
use std::time::Duration;
use tokio::time::sleep;

/// The time for the key to expire and for another member to be promoted.
const ELECTION: Duration = Duration::from_secs(60);

impl Cluster {
    pub async fn lose_successor(&self) {
        let Some(old) = self.primary() else { return };
        let (third, kind) = {
            let mut world = self.world.lock();
            world.faults = true;
            ((old + world.rng.usize(1..self.nodes())) % self.nodes(), world.rng.u32(0..32))
        };
        Fault::AgentKilled(old).begin(self);
        let mut away = Vec::new();
        // The successor is alone, or the third member may have followed it.
        if kind & 1 == 0 {
            away.push(Fault::AgentStopped(third));
        }
        away.iter().for_each(|fault| fault.begin(self));
        let successor = self.await_successor(old).await;
        // Around the promotion, because the successor publishes its timeline soon after.
        self.wait(0, 2_500).await;
        if let Some(successor) = successor {
            let stopped = kind & 2 == 0;
            away.push(if stopped { Fault::AgentStopped(successor) } else { Fault::NodeLost(successor) });
            away[away.len() - 1].begin(self);
        }
        if kind & 1 != 0 && kind & 4 == 0 && successor.is_some_and(|s| s != third) {
            away.push(Fault::NodeLost(third));
            away[away.len() - 1].begin(self);
        }
        self.wait(2_000, 60_000).await;
        let led = successor.and_then(|s| Some((s, self.promoted_after(old, s)?)));
        // A member that stays up may take over from one that is lost.
        let third_away = away.len() == 2 && successor.is_some_and(|s| s != third);
        let others_first = kind & 24 != 0;
        if others_first {
            away.iter().for_each(|fault| fault.end(self));
            self.wait(500, 3_000).await;
        }
        Fault::AgentKilled(old).end(self);
        if !others_first {
            self.wait(0, 50).await;
            away.iter().for_each(|fault| fault.end(self));
        }
        self.heal("the successor of a primary was lost", HEAL_BOUND).await;
        // In quorum mode, the others may continue without a member that has acknowledged nothing.
        let counts = others_first && third_away && self.sync.get().mode != SynchronousMode::Quorum;
        if let Some((successor, end)) = led.filter(|_| counts) {
            self.keeps_timeline(successor, end);
        }
        self.world.lock().faults = false;
    }

    async fn await_successor(&self, old: usize) -> Option<usize> {
        let end = self.world.now() + ELECTION;
        while self.world.now() < end {
            let now = self.world.now();
            let next = {
                let world = self.world.lock();
                (0..world.members()).find(|n| *n != old && world.has_lease(*n, now))
            };
            if next.is_some() {
                return next;
            }
            sleep(STEP).await;
        }
        None
    }

    /// The end of the successor's WAL, if it began a timeline that the old primary lacks.
    fn promoted_after(&self, old: usize, successor: usize) -> Option<Position> {
        let world = self.world.lock();
        let (before, end) = (world.nodes[old].server.end()?, world.nodes[successor].server.end()?);
        (world.wal.timeline(end.branch) > world.wal.timeline(before.branch)).then_some(end)
    }

    /// If all members were reachable when the old primary returned, the leader must continue the successor's timeline.
    fn keeps_timeline(&self, successor: usize, end: Position) {
        let now = self.world.now();
        let Some(leader) = self.primary() else { return };
        let mut world = self.world.lock();
        let Some(mine) = world.nodes[leader].server.end() else { return };
        let begun = Position { branch: end.branch, lsn: Lsn(0) };
        if !world.wal.contains(mine, begun) {
            let (leader, name) = (world.name(leader), world.name(successor));
            world.violate(now, format!("{leader} leads on without the timeline that {name} has begun"));
        }
    }
}
