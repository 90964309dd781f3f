//! The remote server of a standby cluster, and the transitions between standby cluster and primary cluster.
//!
//! The remote server is a node without an agent. The simulation promotes and demotes it directly.

use super::checker::healthy;
use super::faults::Fault;
use super::faulty_dcs::FaultyDcs;
use super::model_postgres::FIRST_LSN;
use super::run::{Cluster, TIME_LIMIT};
use super::server::{Data, Process, Source};
use super::wal::Position;
use super::world::{Inner, World};
use patroni::cluster::{ControlState, Postmaster};
use patroni::dcs::Dcs;
use patroni::types::{Mono, SystemId, Timeline};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The name under which members know it.
pub const REMOTE: &str = "remote_member";
/// Every member restarts once. Each may also be rewound, the standbys after the leader.
const TURN_BOUND: Duration = Duration::from_secs(120);
const STEP: Duration = Duration::from_millis(200);

/// The cluster's relation to the remote server.
#[derive(Clone, Copy, Debug, Default)]
pub struct Standby {
    /// Index of the remote server among the nodes.
    pub remote: Option<usize>,
    /// The dynamic configuration has a `standby_cluster` section.
    pub section: bool,
    /// The cluster has since been seen as a healthy standby cluster, so no member may be a primary.
    pub settled: bool,
    pub turns: u64,
}

impl Inner {
    /// How many nodes are members of the cluster.
    pub fn members(&self) -> usize {
        self.standby.remote.unwrap_or(self.nodes.len())
    }

    /// Creates the data of a remote cluster that exists before this one.
    pub fn found_remote(&mut self, now: Mono) {
        let Some(remote) = self.standby.remote else { return };
        let branch = self.wal.root();
        self.nodes[remote].server.data = Some(Data {
            system_id: SystemId(7_100_000_000_000_000_000),
            end: Position { branch, lsn: FIRST_LSN },
            replayed: FIRST_LSN,
            control: ControlState::InProduction,
            checkpoint: FIRST_LSN,
            checkpoint_timeline: Timeline(1),
            newest_timeline: Timeline(1),
            standby_signal: false,
            upstream: None,
            slots: BTreeMap::new(),
            logical: None,
            sync_names: String::new(),
            fresh: false,
        });
        self.run_remote(now, false);
    }

    fn run_remote(&mut self, now: Mono, in_recovery: bool) {
        let pid = self.next_pid();
        let Some(remote) = self.standby.remote else { return };
        self.nodes[remote].server.process = Some(Process {
            postmaster: Postmaster { pid, start_ticks: 1 },
            started: now,
            ready_at: now,
            in_recovery,
            upstream: None,
            streaming: false,
            replayed_at: now,
            waits_at: now,
            seen_waiting_at: now,
            in_flight: 0,
            commits_end: None,
            loaded_at: now,
            sessions: std::sync::Arc::default(),
            outside_client: None,
            connect_at: now,
            unusable: None,
            promote_at: None,
            has_promotion_record: false,
            promoted: None,
            promote_to: None,
            stopping: None,
        });
    }

    /// As a standby, the remote server streams from the cluster's leader and is copied again if it diverges. As a
    /// primary, it completes checkpoints immediately.
    pub fn tend_remote(&mut self, now: Mono) {
        let Some(remote) = self.standby.remote else { return };
        if self.nodes[remote].server.writable(now) {
            let end = self.nodes[remote].server.end();
            let timeline = end.map(|end| self.wal.timeline(end.branch));
            if let (Some(data), Some(timeline)) = (&mut self.nodes[remote].server.data, timeline) {
                data.checkpoint_timeline = timeline;
            }
            return;
        }
        let leads = |n: &usize| self.nodes[*n].server.writable(now) && self.has_lease(*n, now);
        let Some(leader) = (0..self.members()).find(leads).filter(|_| !self.standby.section) else { return };
        let theirs = self.nodes[leader].server.data.clone();
        let mine = self.nodes[remote].server.end();
        let fits = mine.zip(theirs.as_ref()).is_some_and(|(mine, theirs)| self.wal.contains(theirs.end, mine));
        if !fits {
            self.nodes[remote].server.data = theirs;
        }
        if self.nodes[remote].server.process.is_none() {
            self.run_remote(now, true);
        }
        let source = Source { name: self.name(leader), slot: None };
        if let Some(process) = &mut self.nodes[remote].server.process {
            process.upstream = Some(source);
        }
    }

    /// No member of a standby cluster is a primary or is being promoted.
    pub fn check_standby(&mut self, now: Mono) {
        if !self.standby.settled {
            return;
        }
        for node in 0..self.members() {
            if self.is_or_becomes_primary(node) {
                let text = format!("{} is a primary in a standby cluster", self.name(node));
                if !self.violations.contains(&text) {
                    self.violate(now, text);
                }
            }
        }
    }

    fn is_or_becomes_primary(&self, node: usize) -> bool {
        let process = self.nodes[node].server.process.as_ref();
        process.is_some_and(|p| !p.in_recovery || p.promote_at.is_some())
    }
}

/// In a healthy standby cluster, the leader streams from the remote server and all other members from the leader.
pub fn healthy_standby(world: &World, remote: usize) -> Result<(), String> {
    let now = world.now();
    let inner = world.lock();
    let members = 0..inner.members();
    if let Some(primary) = members.clone().find(|n| inner.is_or_becomes_primary(*n)) {
        return Err(format!("{} is a primary", inner.name(primary)));
    }
    let Some(leader) = members.clone().find(|n| inner.has_lease(*n, now)) else {
        return Err("no member holds the leader key".to_owned());
    };
    let branch = inner.nodes[remote].server.end().map(|end| end.branch);
    for node in members {
        let source = if node == leader { remote } else { leader };
        if !inner.nodes[node].agent {
            return Err(format!("the agent of {} does not run", inner.name(node)));
        }
        if inner.streams_from(node, now) != Some(source) {
            return Err(format!("{} does not stream from {}", inner.name(node), inner.name(source)));
        }
        if inner.nodes[node].server.end().map(|end| end.branch) != branch {
            return Err(format!("{} is on another timeline", inner.name(node)));
        }
    }
    Ok(())
}

impl Cluster {
    /// Checks that the cluster is healthy in its current role.
    pub fn check_health(&self) -> Result<(), String> {
        let standby = self.world.lock().standby;
        match standby.remote.filter(|_| standby.section) {
            Some(remote) => healthy_standby(&self.world, remote),
            None => healthy(&self.world),
        }
    }

    /// The writable primary with the key, or the key holder of a standby cluster.
    pub fn leader(&self) -> Option<usize> {
        if !self.world.lock().standby.section {
            return self.primary();
        }
        let now = self.world.now();
        let world = self.world.lock();
        (0..world.members()).find(|n| world.has_lease(*n, now) && world.nodes[*n].server.ready(now))
    }

    /// Turns the cluster into a standby cluster or back, possibly with a fault in between.
    pub async fn turn(&self) {
        self.members_known().await;
        self.world.lock().standby.turns += 1;
        if self.world.lock().standby.section {
            self.world.log("operator: the cluster stands alone".to_owned());
            self.retire_remote();
            self.set_section(false).await;
            self.heal("promotion of the cluster", TURN_BOUND).await;
        } else {
            // A remote server that is promoted from an earlier timeline would take the number of the present one.
            let branch = |node: usize| self.world.lock().nodes[node].server.end().map(|end| end.branch);
            self.wait_for(TURN_BOUND, || self.leader().filter(|it| branch(*it) == branch(self.nodes()))).await;
            self.world.log("operator: the cluster becomes a standby cluster".to_owned());
            self.set_section(true).await;
            self.disturb().await;
            self.await_demotion().await;
            self.promote_remote();
            self.heal("demotion of the cluster", TURN_BOUND).await;
        }
    }

    pub async fn standby_cluster(&self) -> Option<()> {
        let leader = self.leader()?;
        self.restart_agent(leader);
        sleep(Duration::from_secs(5)).await;
        Fault::PostgresKilled(leader).begin(self);
        self.heal("a crash", TURN_BOUND).await;

        // After a power cut, the lock names a member that has not written its key yet.
        let (inner, world) = (self.client_of(leader), Arc::clone(&self.world));
        (0..self.nodes()).for_each(|node| Fault::NodeLost(node).begin(self));
        sleep(Duration::from_secs(40)).await;
        (0..self.nodes()).filter(|node| *node != leader).for_each(|node| Fault::NodeLost(node).end(self));
        sleep(Duration::from_secs(3)).await;
        self.world.lock().nodes[leader].off = false;
        FaultyDcs { inner, world, node: leader, grants_twice: false }.acquire_leader(TIME_LIMIT).await.ok()?;
        sleep(Duration::from_secs(12)).await;
        self.heal("a power cut", TURN_BOUND).await;

        // The primary's agent misses the demotion of its cluster.
        self.turn().await;
        sleep(Duration::from_secs(15)).await;
        self.kill_agent(self.primary()?);
        self.set_section(true).await;
        sleep(Duration::from_secs(45)).await;
        self.await_demotion().await;
        self.promote_remote();
        self.heal("a missed demotion", TURN_BOUND).await;
        self.turn().await;
        self.turn().await;
        Some(())
    }

    /// Updates the checker's assumptions after the first bootstrap and after each transition.
    pub fn settle(&self) {
        let mut world = self.world.lock();
        world.standby.settled = world.standby.section;
    }

    async fn disturb(&self) {
        if self.world.lock().rng.u32(0..3) > 0 {
            return;
        }
        self.world.lock().faults = true;
        self.wait(0, 5_000).await;
        let fault = self.draw();
        fault.begin(self);
        self.wait(1_000, 30_000).await;
        fault.end(self);
        self.world.lock().faults = false;
    }

    /// No member is a primary any more.
    async fn await_demotion(&self) {
        let deadline = self.world.now() + TURN_BOUND;
        loop {
            self.restart_ended();
            let primary = {
                let world = self.world.lock();
                (0..world.members()).find(|n| world.is_or_becomes_primary(*n))
            };
            let Some(primary) = primary else { return };
            let now = self.world.now();
            if now > deadline {
                let mut world = self.world.lock();
                let text = format!("{} is a primary still after the cluster's demotion", world.name(primary));
                return world.violate(now, text);
            }
            sleep(STEP).await;
        }
    }

    async fn set_section(&self, section: bool) {
        self.excuse_failover();
        {
            let mut world = self.world.lock();
            world.standby.section = section;
            world.standby.settled = false;
        }
        let config = self.world.lock().first_config(section);
        if let Err(error) = self.operator.write_config(&config, None, TIME_LIMIT).await {
            let now = self.world.now();
            self.world.lock().violate(now, format!("the operator failed: {error}"));
        }
    }

    fn promote_remote(&self) {
        let now = self.world.now();
        let mut world = self.world.lock();
        let remote = world.standby.remote.unwrap_or_default();
        if let Some(process) = world.process(remote) {
            process.promote_at = Some(now);
        }
    }

    fn retire_remote(&self) {
        let now = self.world.now();
        self.world.lock().run_remote(now, true);
    }
}
