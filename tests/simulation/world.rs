//! The world outside the agents: servers, network, DCS faults, the leases as granted, and the event log.

use super::archive::Archive;
use super::availability::{Availability, Excuses};
use super::model_config::Preset;
use super::model_fence::FenceState;
use super::model_guard::ModelGuard;
use super::model_slots::Consumer;
use super::model_stop::StopRecord;
use super::model_voters::Voters;
use super::outage::{Failsafe, Word};
use super::parts::{Part, Tuning};
use super::promise::{IN_FLIGHT, Promise};
use super::published::Published;
use super::replication::{Foreign, Sender};
use super::server::{Data, Process, Server};
use super::standby::{REMOTE, Standby};
use super::wal::{BranchId, Position, WalTree};
use patroni::api::Snapshot;
use patroni::clock::Clock;
use patroni::cluster::{ControlState, Revision};
use patroni::types::{Lsn, Mono, Timeline};
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Bytes of a checkpoint record.
const CHECKPOINT_RECORD: u64 = 120;
/// Bytes of the smallest commit record.
pub(super) const COMMIT_RECORD: u64 = 40;
pub const DEFAULT_TTL: Duration = Duration::from_secs(30);
/// Lines that are kept for a failure's report.
const KEPT_LINES: usize = 400;

/// The faults between one node and the DCS.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct StoreFault {
    pub cut: bool,
    /// One in this many responses is lost after the request was applied.
    pub lose_one_in: Option<u32>,
    /// The maximum delay in each direction.
    pub slow: Duration,
}

/// A node: its server, and its agent as far as it can be seen from outside.
pub struct Node {
    pub name: String,
    pub server: Server,
    pub agent: bool,
    /// The agent's actors and its REST API do not run. Its fence does.
    pub stalled: bool,
    /// The machine is off, so connections time out instead of being refused.
    pub off: bool,
    pub snapshot: Option<watch::Receiver<Arc<Snapshot>>>,
    pub store: StoreFault,
    /// When this node's hold on the leader key expires, according to the DCS.
    pub lease: Option<Mono>,
    /// When it last acquired the leader key.
    pub acquired: Mono,
    /// The end of a lease that was lost when the DCS was wiped. The node cannot know of the loss before its next request.
    pub wiped_lease: Option<Mono>,
    /// A snapshot of the data directory, taken while it was a standby's.
    pub image: Option<Data>,
    pub availability: Availability,
    /// Since when the server has been writable without a lease, with an agent that could have stopped it.
    pub unleased_since: Option<Mono>,
    pub agent_since: Mono,
    pub fence: FenceState,
    pub guard: Option<ModelGuard>,
    /// Its guard was killed together with its agent, so nothing can stop its server.
    pub is_unguarded: bool,
    pub word: Word,
    pub sender: Option<Sender>,
    /// When its watchdog expires.
    pub reset_at: Option<Mono>,
    /// The DCS ends its lease just before its next request for the leader key.
    pub loses_lock: bool,
}

/// All mutable state.
pub struct Inner {
    pub rng: fastrand::Rng,
    pub preset: Preset,
    pub has_embedded_store: bool,
    pub tuning: Tuning,
    pub voters: Voters,
    /// The server of the next bootstrap is slow to respond, and `post_bootstrap` fails.
    pub bootstrap_fails: bool,
    /// The longest `ttl` that a member can have.
    pub ttl: Duration,
    /// The socket of a standby that is lost fills up.
    pub heavy_writes: bool,
    pub stops: StopRecord,
    pub has_promotion_by_hand: bool,
    /// The operator has written another system identifier to the DCS.
    pub has_other_system_id: bool,
    pub wal: WalTree,
    /// The branches that no holder of the leader key began.
    pub foreign_branches: Vec<BranchId>,
    pub archive: Archive,
    pub operations: super::operations::Model,
    pub consumer: Option<Consumer>,
    pub excuses: Excuses,
    /// The dynamic configuration has no setting that repairs a diverged member.
    pub lacks_repairs: bool,
    pub nodes: Vec<Node>,
    /// Links between members, both ways: `cut[a][b]`.
    pub cut: Vec<Vec<bool>>,
    /// Messages between members are slow or lost.
    pub slow_peers: bool,
    pub paused: bool,
    pub paused_since: Option<Mono>,
    pub resumed_at: Option<Mono>,
    pub maintenance: super::maintenance::Maintenance,
    /// Faults are being injected.
    pub faults: bool,
    /// The node that a switchover asked to step down, as long as no fault interferes.
    pub switchover_from: Option<usize>,
    pub must_have: Option<Position>,
    /// The faults affect only replication, so a switchover must still lose no commit.
    pub is_primary_healthy: bool,
    pub failsafe: Failsafe,
    pub promise: Promise,
    pub commits: u64,
    pub promotions: u64,
    pub switchovers: u64,
    pub published: Published,
    pub foreign: Option<Foreign>,
    pub sites: super::sites::Layout,
    /// Clients write nothing.
    pub idle: bool,
    /// Since when there has been no primary although a member is fit to lead.
    pub leaderless_since: Option<Mono>,
    pub standby: Standby,
    pub fenced: u64,
    /// There are guards.
    pub guards: bool,
    /// How often a guard had to stop a writable server that had no agent.
    pub guarded: u64,
    /// Leader keys that guards have released since the last check.
    pub released: Vec<(usize, Revision)>,
    pub violations: Vec<String>,
    next_pid: i32,
    hash: DefaultHasher,
    events: u64,
    lines: VecDeque<String>,
    keep_all: bool,
}

/// The world, shared by all agents of one cluster.
pub struct World {
    pub clock: Clock,
    inner: Mutex<Inner>,
    /// Notified when a process or a fault changes.
    pub changed: Notify,
}

impl World {
    pub fn new(clock: Clock, seed: u64, names: &[&str]) -> Arc<Self> {
        let now = clock.mono();
        let node = |name: &&str| Node {
            name: (*name).to_owned(),
            server: Server::default(),
            agent: false,
            stalled: false,
            off: false,
            snapshot: None,
            store: StoreFault::default(),
            lease: None,
            acquired: now,
            wiped_lease: None,
            image: None,
            availability: Availability::default(),
            unleased_since: None,
            agent_since: now,
            fence: FenceState::default(),
            guard: None,
            is_unguarded: false,
            word: Word::default(),
            sender: None,
            reset_at: None,
            loses_lock: false,
        };
        let inner = Inner {
            rng: fastrand::Rng::with_seed(seed),
            preset: Preset::default(),
            has_embedded_store: false,
            tuning: Tuning::default(),
            voters: Voters::default(),
            bootstrap_fails: false,
            ttl: DEFAULT_TTL,
            heavy_writes: false,
            stops: StopRecord::default(),
            has_promotion_by_hand: false,
            has_other_system_id: false,
            wal: WalTree::default(),
            foreign_branches: Vec::new(),
            archive: Archive::default(),
            operations: super::operations::Model::default(),
            consumer: None,
            excuses: Excuses::default(),
            lacks_repairs: false,
            nodes: names.iter().map(node).collect(),
            cut: vec![vec![false; names.len()]; names.len()],
            slow_peers: false,
            paused: false,
            paused_since: None,
            resumed_at: None,
            maintenance: super::maintenance::Maintenance::default(),
            faults: false,
            switchover_from: None,
            must_have: None,
            is_primary_healthy: false,
            failsafe: Failsafe::default(),
            promise: Promise::default(),
            commits: 0,
            promotions: 0,
            switchovers: 0,
            published: Published::default(),
            foreign: None,
            idle: false,
            sites: [None; 3],
            leaderless_since: None,
            standby: Standby { remote: names.iter().position(|name| *name == REMOTE), ..Standby::default() },
            fenced: 0,
            guards: false,
            guarded: 0,
            released: Vec::new(),
            violations: Vec::new(),
            next_pid: 1000,
            hash: DefaultHasher::new(),
            events: 0,
            lines: VecDeque::new(),
            keep_all: std::env::var_os("PATRONI_SIM_LOG").is_some(),
        };
        Arc::new(Self { clock, inner: Mutex::new(inner), changed: Notify::new() })
    }

    pub fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap()
    }

    pub fn now(&self) -> Mono {
        self.clock.mono()
    }

    pub fn log(&self, text: String) {
        let now = self.now();
        self.lock().log(now, text);
    }

    /// Advances the servers and replication.
    pub fn tick(&self) {
        let now = self.now();
        let mut inner = self.lock();
        let mut changed = inner.move_voters(now);
        inner.note_chosen_failover(now);
        for node in 0..inner.nodes.len() {
            changed |= inner.fence(node, now);
            changed |= inner.guard(node, now);
            changed |= inner.move_parts(node, now);
            changed |= inner.move_process(node, now);
        }
        inner.tend_remote(now);
        for node in 0..inner.nodes.len() {
            inner.commit(node, now);
        }
        for node in 0..inner.nodes.len() {
            changed |= inner.stream(node, now);
            inner.use_archive(node, now);
        }
        inner.stream_foreign(now);
        inner.note_availability(now);
        inner.note_protection(now);
        inner.note_maintenance(now);
        for node in 0..inner.nodes.len() {
            inner.judge_return(node, now);
            inner.acknowledge(node, now);
        }
        inner.consume(now);
        drop(inner);
        if changed {
            self.changed.notify_waiters();
        }
    }
}

impl Inner {
    pub fn log(&mut self, now: Mono, text: String) {
        let line = format!("{:10.3} {text}", now.0.as_secs_f64() - 86_400.0);
        line.hash(&mut self.hash);
        self.events += 1;
        if self.keep_all {
            println!("{line}");
        }
        self.lines.push_back(line);
        if self.lines.len() > KEPT_LINES {
            self.lines.pop_front();
        }
    }

    /// Records a violated invariant.
    pub fn violate(&mut self, now: Mono, text: String) {
        self.log(now, format!("VIOLATION {text}"));
        self.violations.push(text);
    }

    /// Records a violation unless the same one is recorded already.
    pub fn violate_once(&mut self, now: Mono, text: String) {
        if !self.violations.contains(&text) {
            self.violate(now, text);
        }
    }

    /// A hash of the event log so far, and the number of events.
    pub fn fingerprint(&self) -> (u64, u64) {
        (self.hash.finish(), self.events)
    }

    pub fn last_lines(&self) -> String {
        self.lines.iter().map(|l| format!("{l}\n")).collect()
    }

    pub fn name(&self, node: usize) -> String {
        self.nodes[node].name.clone()
    }

    pub fn find(&self, name: &str) -> Option<usize> {
        self.nodes.iter().position(|n| n.name == name)
    }

    /// A duration drawn from the seed.
    pub fn span(&mut self, least_ms: u64, most_ms: u64) -> Duration {
        Duration::from_millis(self.rng.u64(least_ms..=most_ms))
    }

    /// Scales a grace period that holds for the default `ttl`. Timeouts that do not depend on `ttl` take a third of it.
    pub fn grace(&self, at_default: Duration) -> Duration {
        at_default.mul_f64(self.ttl.div_duration_f64(DEFAULT_TTL).max(1.0 / 3.0))
    }

    pub fn linked(&self, a: usize, b: usize) -> bool {
        !self.cut[a][b] && !self.nodes[a].off && !self.nodes[b].off
    }

    pub fn next_pid(&mut self) -> i32 {
        self.next_pid += 1;
        self.next_pid
    }

    pub fn has_lease(&self, node: usize, now: Mono) -> bool {
        self.nodes[node].lease.is_some_and(|until| now < until)
    }

    /// Whether its lease would still run if the DCS had not been wiped.
    pub fn has_wiped_lease(&self, node: usize, now: Mono) -> bool {
        self.nodes[node].wiped_lease.is_some_and(|until| now < until)
    }

    /// Its lease ends early, which it cannot know before its next request.
    pub fn forfeit_lease(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        node.wiped_lease = node.wiped_lease.max(node.lease.take());
    }

    /// Whether it has a lease or may assume so.
    pub fn may_lead(&self, node: usize, now: Mono) -> bool {
        self.has_lease(node, now) || self.has_wiped_lease(node, now)
    }

    /// The member that holds the leader key.
    pub fn holder(&self, now: Mono) -> Option<usize> {
        (0..self.members()).find(|n| self.has_lease(*n, now))
    }

    /// Whether it accepts writes and holds the leader key.
    pub fn leads(&self, node: usize, now: Mono) -> bool {
        self.nodes[node].server.writable(now) && self.has_lease(node, now)
    }

    /// Terminates the process. Returns whether there was one.
    pub fn end_process(&mut self, node: usize, now: Mono, why: &str) -> bool {
        let there = self.nodes[node].server.process.take().is_some();
        if there {
            self.nodes[node].server.frozen = false;
            let name = self.name(node);
            self.log(now, format!("{name} postgres ended: {why}"));
        }
        there
    }

    /// The fence runs in the agent's process and works even if the rest of the agent is stalled.
    fn fence(&mut self, node: usize, now: Mono) -> bool {
        let it = &mut self.nodes[node];
        let Some(process) = it.server.process.as_ref().filter(|_| it.agent) else { return false };
        if !it.fence.fires(now, process.postmaster) {
            return false;
        }
        it.fence.fired += 1;
        // A server that is frozen, or shut down and only archiving, cannot write even without the fence.
        let writable = it.server.writable(now);
        self.fenced += u64::from(writable);
        self.end_process(node, now, if writable { "fence, while it accepted writes" } else { "fence" })
    }

    fn move_process(&mut self, node: usize, now: Mono) -> bool {
        let Some(process) = self.nodes[node].server.process.clone() else { return false };
        if self.nodes[node].server.hangs() {
            return false;
        }
        if process.stopping.is_some() {
            return self.move_stop(node, now);
        }
        if process.promote_at.is_some_and(|at| now >= at) && !self.waits_for_archive(node) {
            self.finish_promotion(node, now);
            return true;
        }
        if now >= process.ready_at
            && !process.in_recovery
            && let Some(data) = &mut self.nodes[node].server.data
            && data.control != ControlState::InProduction
        {
            data.control = ControlState::InProduction;
            data.fresh = false;
            let name = self.name(node);
            self.log(now, format!("{name} postgres in production"));
            return true;
        }
        false
    }

    fn finish_promotion(&mut self, node: usize, now: Mono) {
        self.use_archive(node, now);
        let Some((at, newest)) = self.nodes[node].server.data.as_ref().map(|d| (d.end, d.newest_timeline)) else {
            return;
        };
        let skipped = self.process(node).and_then(|p| p.promote_to).map(|wanted| Timeline(wanted.0.saturating_sub(1)));
        let branch = self.wal.fork(at, newest.max(skipped.unwrap_or_default()).max(self.newest_visible(node)));
        self.check_archived_number(branch, now);
        self.check_excuse(node, now);
        if let Some(needed) = self.must_have.take()
            && !self.wal.contains(at, needed)
        {
            let name = self.name(node);
            self.violate(now, format!("switchover went backwards: {name} at {at:?} lacks {needed:?}"));
        }
        self.judge_promotion(node, at, branch, now);
        self.switchover_from = None;
        self.promotions += 1;
        self.begin_branch(node, at, branch, now);
    }

    /// `pg_promote()` on a standby. No client writes to it.
    pub fn promote_by_hand(&mut self, node: usize, now: Mono) {
        let Some((at, newest)) = self.nodes[node].server.data.as_ref().map(|d| (d.end, d.newest_timeline)) else {
            return;
        };
        let branch = self.wal.fork(at, newest.max(self.archive.newest()));
        self.foreign_branches.push(branch);
        self.has_promotion_by_hand = true;
        self.log(now, format!("{} is promoted by hand", self.name(node)));
        self.check_promotion_by_hand(node, now);
        self.begin_branch(node, at, branch, now);
        // Like an agent that has just started, its agent needs a cycle to find out.
        self.nodes[node].agent_since = now;
        let data = self.nodes[node].server.data.as_mut().unwrap();
        (data.end.lsn, data.checkpoint) = (Lsn(at.lsn.0 + CHECKPOINT_RECORD), at.lsn);
        data.checkpoint_timeline = self.wal.timeline(branch);
    }

    pub fn is_foreign(&self, at: Position) -> bool {
        self.foreign_branches.contains(&at.branch)
    }

    /// Whether the server accepts writes from clients. They do not use one that was promoted by hand.
    pub fn serves_writes(&self, node: usize, now: Mono) -> bool {
        let server = &self.nodes[node].server;
        server.writable(now) && (self.has_lease(node, now) || !server.end().is_some_and(|end| self.is_foreign(end)))
    }

    fn begin_branch(&mut self, node: usize, at: Position, branch: BranchId, now: Mono) {
        let timeline = self.wal.timeline(branch);
        let server = &mut self.nodes[node].server;
        if let (Some(process), Some(data)) = (&mut server.process, &mut server.data) {
            data.end = Position { branch, lsn: at.lsn };
            data.newest_timeline = timeline;
            data.standby_signal = false;
            data.upstream = None;
            data.control = ControlState::InProduction;
            data.fresh = false;
            process.in_recovery = false;
            process.upstream = None;
            process.streaming = false;
            process.unusable = None;
            process.promote_at = None;
            process.promoted = Some(now);
        }
        let name = self.name(node);
        self.log(now, format!("{name} promoted to timeline {timeline} (branch {}) at {}", branch.0, at.lsn));
    }

    fn commit(&mut self, node: usize, now: Mono) {
        let server = &self.nodes[node].server;
        if self.idle || !self.serves_writes(node, now) || server.delays.wal_disk_stalls || server.is_broken(Part::Space)
        {
            return;
        }
        let bytes = (self.rng.u64(0..4000) * 8).max(COMMIT_RECORD);
        let server = &mut self.nodes[node].server;
        if let (Some(data), Some(process)) = (&mut server.data, &mut server.process)
            && process.in_flight < IN_FLIGHT
        {
            data.end.lsn = Lsn(data.end.lsn.0 + bytes);
            data.replayed = data.end.lsn;
            process.in_flight += bytes;
            process.commits_end = None;
            self.commits += 1;
        }
    }

    /// Writes a record that is no client's commit. A busy primary writes enough without it.
    pub fn write_when_idle(&mut self, node: usize) {
        let server = &mut self.nodes[node].server;
        let is_primary = server.process.as_ref().is_some_and(|it| !it.in_recovery && it.stopping.is_none());
        server.process.iter_mut().for_each(|process| process.commits_end = None);
        if let Some(data) = server.data.as_mut().filter(|_| self.idle && is_primary) {
            data.end.lsn = Lsn(data.end.lsn.0 + COMMIT_RECORD);
            data.replayed = data.end.lsn;
        }
    }

    /// The server process of a node.
    pub fn process(&mut self, node: usize) -> Option<&mut Process> {
        self.nodes[node].server.process.as_mut()
    }
}
