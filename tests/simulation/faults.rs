//! The faults of the simulation, which are drawn from the seed.

use super::parts::Part;
use super::run::Cluster;
use super::world::{Inner, StoreFault};
use patroni::ha::Request;
use patroni::types::{Lsn, Mono};
use std::time::Duration;

/// The most WAL since a snapshot. The model's links need a minute for this, and more would only test their speed.
const SNAPSHOT_AGE: u64 = 16 << 20;

/// A fault and the nodes that it affects.
#[derive(Clone, Debug)]
pub enum Fault {
    /// kill -9 of the agent.
    AgentKilled(usize),
    /// SIGTERM to the agent.
    AgentStopped(usize),
    /// kill -9 of the postmaster.
    PostgresKilled(usize),
    /// The machine is switched off.
    NodeLost(usize),
    /// The machine is switched off and comes back with an empty disk.
    DiskReplaced(usize),
    /// A node is cut off from the DCS.
    StoreCut(usize),
    /// All nodes are cut off from the DCS.
    StoreDown,
    /// DCS responses are lost after the request was applied.
    ResponsesLost(usize, u32),
    /// The DCS is slow for all nodes.
    StoreSlow(Duration),
    /// Two members do not reach each other.
    LinkCut(usize, usize),
    /// A member is cut off from the others and from the DCS.
    Isolated(usize),
    /// Messages between members are slow and lost.
    PeersSlow,
    /// A server is frozen.
    PostgresFrozen(usize),
    /// File operations hang.
    DiskDead(usize),
    /// A member cannot open a replication connection.
    Lagging(usize),
    /// A member's replication connection stays open, but no WAL arrives.
    StreamStalled(usize),
    /// The agent's actors are suspended while PostgreSQL runs.
    AgentStalled(usize),
    /// POST /restart.
    Restarted(usize),
    /// A standby's machine is switched off and returns from a snapshot.
    Restored(usize),
    /// A standby outside the cluster connects to the leader under this member's name.
    ForeignStandby(usize),
    /// The primary writes this many bytes of WAL at once.
    BulkLoad(u64),
    /// POST /reinitialize.
    Reinitialized(usize),
    /// The DCS ends the node's lease just before its next request for the leader key, and refuses that request.
    LockRevoked(usize),
    Broken(usize, Part),
    /// Two hosts share the part, such as their storage.
    BothBroken(usize, usize, Part),
}

impl Fault {
    /// The kinds that every run draws. `FaultKinds` has the others.
    pub const KINDS: u32 = 22;
    pub const NODE_LOST: u32 = 4;

    pub fn draw(rng: &mut fastrand::Rng, nodes: usize, primary: Option<usize>) -> Self {
        let victims = Self::victims(rng, nodes, primary);
        Self::of_kind(rng.u32(0..Self::KINDS), rng, victims)
    }

    /// Any node, one that is often the primary, and another one than that.
    pub fn victims(rng: &mut fastrand::Rng, nodes: usize, primary: Option<usize>) -> [usize; 3] {
        let any = rng.usize(0..nodes);
        // Faults of the primary matter most.
        let one = primary.filter(|_| rng.bool()).unwrap_or(any);
        [any, one, (one + rng.usize(1..nodes)) % nodes]
    }

    pub fn of_kind(kind: u32, rng: &mut fastrand::Rng, [any, one, other]: [usize; 3]) -> Self {
        match kind {
            0 | 1 => Self::AgentKilled(one),
            2 => Self::AgentStopped(one),
            3 => Self::PostgresKilled(one),
            Self::NODE_LOST => Self::NodeLost(one),
            5 => Self::DiskReplaced(any),
            6 => Self::StoreCut(one),
            7 => Self::StoreDown,
            8 => Self::ResponsesLost(one, rng.u32(1..4)),
            9 => Self::StoreSlow(Duration::from_millis(rng.u64(100..8000))),
            10 => Self::LinkCut(one, other),
            11 => Self::Isolated(one),
            12 => Self::PeersSlow,
            13 => Self::PostgresFrozen(one),
            14 => Self::DiskDead(one),
            15 => Self::Lagging(any),
            16 => Self::StreamStalled(any),
            17 => Self::AgentStalled(one),
            18 => Self::Restarted(one),
            19 => Self::Restored(other),
            20 => Self::ForeignStandby(other),
            _ => Self::BulkLoad(rng.u64(2..=6) << 20),
        }
    }

    /// Whether the fault can cost the leader its role. A fault of a standby or of replication cannot.
    fn justifies_failover(&self, world: &Inner, now: Mono) -> bool {
        let may_lead = |node: usize| world.holder(now).is_none_or(|holder| holder == node);
        match *self {
            Self::AgentKilled(node)
            | Self::AgentStopped(node)
            | Self::PostgresKilled(node)
            | Self::NodeLost(node)
            | Self::DiskReplaced(node)
            | Self::StoreCut(node)
            | Self::ResponsesLost(node, _)
            | Self::Isolated(node)
            | Self::PostgresFrozen(node)
            | Self::DiskDead(node)
            | Self::AgentStalled(node)
            | Self::Restarted(node)
            | Self::LockRevoked(node)
            | Self::Broken(node, _)
            | Self::Restored(node) => may_lead(node),
            Self::BothBroken(one, other, _) => may_lead(one) || may_lead(other),
            Self::StoreDown | Self::StoreSlow(_) => true,
            Self::LinkCut(..)
            | Self::PeersSlow
            | Self::Lagging(_)
            | Self::StreamStalled(_)
            | Self::ForeignStandby(_)
            | Self::Reinitialized(_)
            | Self::BulkLoad(_) => false,
        }
    }

    fn note_excuse(&self, cluster: &Cluster) {
        if self.justifies_failover(&cluster.world.lock(), cluster.world.now()) {
            cluster.excuse_failover();
        }
    }

    pub fn begin(&self, cluster: &Cluster) {
        self.note_excuse(cluster);
        let world = &cluster.world;
        world.log(format!("fault begins: {self:?}"));
        let now = world.now();
        if let Self::DiskReplaced(node) | Self::Restored(node) | Self::Reinitialized(node) = *self {
            world.lock().maintenance.must_keep.take_if(|(keeper, _)| *keeper == node);
        }
        match *self {
            Self::AgentKilled(node) => cluster.kill_agent(node),
            Self::AgentStopped(node) => cluster.stop_agent(node),
            Self::PostgresKilled(node) => {
                world.lock().end_process(node, now, "kill -9");
            }
            Self::NodeLost(node) => cluster.power_off(node),
            Self::DiskReplaced(node) => {
                cluster.power_off(node);
                world.lock().nodes[node].server.erase();
            }
            Self::Restored(node) => {
                cluster.power_off(node);
                world.lock().restore(node, now);
            }
            Self::StreamStalled(node) => world.lock().nodes[node].server.stream_stalled = true,
            Self::AgentStalled(node) => cluster.stall_agent(node, true),
            Self::Restarted(node) => cluster.restart_server(node),
            Self::Reinitialized(node) => cluster.ask(node, Request::Reinitialize { force: true, from_leader: false }),
            Self::LockRevoked(node) => world.lock().nodes[node].loses_lock = true,
            Self::Broken(node, part) => cluster.set_broken(node, part, true),
            Self::BothBroken(one, other, part) => {
                [one, other].into_iter().for_each(|n| cluster.set_broken(n, part, true))
            }
            Self::ForeignStandby(node) => world.lock().connect_foreign(node, now),
            Self::BulkLoad(bytes) => world.lock().load_in_bulk(bytes, now),
            Self::StoreCut(node) => world.lock().nodes[node].store.cut = true,
            Self::StoreDown => world.lock().nodes.iter_mut().for_each(|n| n.store.cut = true),
            Self::ResponsesLost(node, n) => world.lock().nodes[node].store.lose_one_in = Some(n),
            Self::StoreSlow(slow) => world.lock().nodes.iter_mut().for_each(|n| n.store.slow = slow),
            Self::LinkCut(a, b) => cluster.cut(a, b, true),
            Self::Isolated(node) => {
                world.lock().nodes[node].store.cut = true;
                let others = world.lock().nodes.len();
                (0..others).filter(|o| *o != node).for_each(|o| cluster.cut(node, o, true));
            }
            Self::PeersSlow => world.lock().slow_peers = true,
            Self::PostgresFrozen(node) => {
                let mut inner = world.lock();
                let server = &mut inner.nodes[node].server;
                server.frozen = server.process.is_some();
            }
            Self::DiskDead(node) => world.lock().nodes[node].server.dead_disk = true,
            Self::Lagging(node) => world.lock().nodes[node].server.lagging = true,
        }
        world.changed.notify_waiters();
    }

    pub fn end(&self, cluster: &Cluster) {
        self.note_excuse(cluster);
        let world = &cluster.world;
        world.log(format!("fault ends: {self:?}"));
        match *self {
            Self::AgentKilled(node) | Self::AgentStopped(node) => {
                // An agent that has not exited after SIGTERM is killed, as a service manager would do.
                cluster.restart_agent(node);
            }
            Self::NodeLost(node) | Self::DiskReplaced(node) | Self::Restored(node) => {
                world.lock().nodes[node].off = false;
                cluster.start_agent(node);
            }
            Self::PostgresKilled(_) | Self::Restarted(_) | Self::BulkLoad(_) | Self::Reinitialized(_) => {}
            Self::LockRevoked(node) => world.lock().nodes[node].loses_lock = false,
            Self::Broken(node, part) => cluster.set_broken(node, part, false),
            Self::BothBroken(one, other, part) => {
                [one, other].into_iter().for_each(|n| cluster.set_broken(n, part, false))
            }
            Self::StreamStalled(node) => world.lock().nodes[node].server.stream_stalled = false,
            Self::AgentStalled(node) => cluster.stall_agent(node, false),
            Self::ForeignStandby(_) => world.lock().foreign = None,
            Self::StoreCut(_) | Self::StoreDown | Self::ResponsesLost(..) | Self::StoreSlow(_) => {
                world.lock().nodes.iter_mut().for_each(|n| n.store = StoreFault::default());
            }
            Self::LinkCut(a, b) => cluster.cut(a, b, false),
            Self::Isolated(node) => {
                world.lock().nodes[node].store = StoreFault::default();
                let others = world.lock().nodes.len();
                (0..others).filter(|o| *o != node).for_each(|o| cluster.cut(node, o, false));
            }
            Self::PeersSlow => world.lock().slow_peers = false,
            Self::PostgresFrozen(node) => world.lock().nodes[node].server.frozen = false,
            Self::DiskDead(node) => world.lock().nodes[node].server.dead_disk = false,
            Self::Lagging(node) => world.lock().nodes[node].server.lagging = false,
        }
        world.changed.notify_waiters();
    }
}

impl Inner {
    /// Takes a snapshot of each standby's data directory. The primary keeps its earlier one while that is recent.
    pub fn take_images(&mut self, now: Mono) {
        for node in &mut self.nodes {
            if node.server.is_standby(now) {
                node.image.clone_from(&node.server.data);
            }
            let end = node.server.end().map(|end| end.lsn).unwrap_or_default();
            node.image.take_if(|image| end.ahead_of(image.end.lsn) > SNAPSHOT_AGE);
        }
    }

    /// Whether the member is a standby without the leader key, of which there is a snapshot.
    pub fn can_restore(&self, node: usize, now: Mono) -> bool {
        let it = &self.nodes[node];
        it.image.is_some() && it.server.is_standby(now) && !self.may_lead(node, now)
    }

    pub fn restore(&mut self, node: usize, now: Mono) {
        let image = self.nodes[node].image.clone().unwrap();
        self.log(now, format!("{} is restored to {}", self.name(node), self.wal.show(image.end)));
        let it = &mut self.nodes[node];
        it.availability.former_end = it.availability.former_end.max(it.server.end().map(|end| end.lsn));
        it.server.data = Some(image);
        self.promise.restored = true;
    }

    fn load_in_bulk(&mut self, bytes: u64, now: Mono) {
        for server in self.nodes.iter_mut().map(|node| &mut node.server).filter(|server| server.writable(now)) {
            let (Some(data), Some(process)) = (&mut server.data, &mut server.process) else { continue };
            process.commits_end = None;
            data.end.lsn = Lsn(data.end.lsn.0 + bytes);
            data.replayed = data.end.lsn;
        }
    }
}
