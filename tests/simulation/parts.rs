//! The parts of a host that can break, and the settings that a seed draws.

use super::faults::Fault;
use super::model_config::REMOVE_DIVERGED;
use super::run::Cluster;
use super::server::Server;
use super::world::Inner;
use patroni::types::Mono;
use serde_json::Value;
use std::time::Duration;

/// A test write that takes this long shows that the disk has stalled.
const STALL_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The disk is full, so no commit succeeds.
    Space,
    /// No WAL is flushed, by a primary or by a standby.
    WalDisk,
    /// The data directory cannot be read.
    Mount,
    /// The postmaster cannot be started.
    Start,
    /// A start or a crash recovery does not end.
    Recovery,
    /// A promotion does not end.
    Replay,
    /// The server crashes in its promotion.
    Promotion,
    /// A backend crashes in the promotion. The postmaster restarts recovery, and forgets the request.
    Backend,
    /// `pg_ctl promote` signals the server, and then times out.
    PgCtl,
    /// `synchronous_standby_names` cannot be written.
    Configuration,
    /// The DCS refuses its writes of the `sync` key.
    SyncKey,
    /// `pre_promote` fails.
    Script,
    /// `pre_promote` does not end.
    ScriptEnd,
    /// pg_rewind fails.
    Rewind,
    /// The check of whether pg_rewind can be executed does not end.
    RewindCheck,
    /// The watchdog cannot be opened.
    Watchdog,
    /// The upstream has removed the WAL that this data directory needs.
    RetainedWal,
    /// The data directory has a recovery target.
    Target,
    /// The member has the tag `nofailover`.
    Tag,
}

impl Part {
    const ALL: [Self; 19] = {
        use Part::*;
        [
            Space,
            WalDisk,
            Mount,
            Start,
            Recovery,
            Replay,
            Promotion,
            Configuration,
            SyncKey,
            Script,
            ScriptEnd,
            Rewind,
            RewindCheck,
            Watchdog,
            RetainedWal,
            Target,
            Tag,
            Backend,
            PgCtl,
        ]
    };

    pub fn prevents_start(self) -> bool {
        matches!(self, Self::WalDisk | Self::Mount | Self::Start | Self::Recovery)
    }

    /// Whether the member can win an election and then fail to become the primary. The others cannot know that.
    pub fn spoils_promotion(self) -> bool {
        use Part::*;
        matches!(self, WalDisk | Replay | Promotion | Backend | Configuration | SyncKey | Watchdog | Target)
            || matches!(self, Script | ScriptEnd)
    }
}

/// What a member does with data that has diverged.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Repair {
    #[default]
    Rewind,
    RewindOrRemove,
    Remove,
}

/// The settings that differ from the preset.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tuning {
    pub start_timeout: Option<u64>,
    pub race_backoff: Option<u64>,
    pub repair: Repair,
    pub removes_on_missing_wal: bool,
    pub has_watchdog: bool,
    pub has_pre_promote: bool,
    /// A replica method restores the last snapshot of a member without a leader.
    pub has_backups: bool,
    /// `failover_priority` of each member.
    pub priorities: Option<[u32; 3]>,
    /// The member with `clonefrom`, and the one with a higher `sync_priority`.
    pub favourites: Option<[usize; 2]>,
}

impl Tuning {
    pub fn draw(rng: &mut fastrand::Rng) -> Self {
        Self {
            start_timeout: rng.choice([None, None, Some(0), Some(20)]).flatten(),
            race_backoff: None,
            repair: rng.choice([Repair::Rewind, Repair::RewindOrRemove, Repair::Remove]).unwrap(),
            removes_on_missing_wal: rng.bool(),
            has_watchdog: rng.bool(),
            has_pre_promote: rng.bool(),
            has_backups: false,
            priorities: (rng.u32(0..3) == 0).then(|| std::array::from_fn(|_| rng.u32(1..=3))),
            favourites: rng.bool().then(|| [rng.usize(0..3), rng.usize(0..3)]),
        }
    }

    /// Writes the dynamic keys.
    pub fn into_config(self, data: &mut Value) {
        for (key, seconds) in
            [("primary_start_timeout", self.start_timeout), ("primary_race_backoff", self.race_backoff)]
        {
            seconds.into_iter().for_each(|seconds| data[key] = seconds.into());
        }
        let section = &mut data["postgresql"];
        match self.repair {
            Repair::Rewind => {}
            Repair::RewindOrRemove => section["remove_data_directory_on_rewind_failure"] = true.into(),
            Repair::Remove => (section["use_pg_rewind"], section[REMOVE_DIVERGED]) = (false.into(), true.into()),
        }
        if self.removes_on_missing_wal {
            section["remove_data_directory_on_missing_wal"] = true.into();
        }
    }
}

/// The kinds of faults of one run. With few kinds, each combination of them occurs more often.
pub struct FaultKinds(Vec<u32>);

impl FaultKinds {
    /// The loss of a host makes most other faults matter, so every run has it.
    pub fn draw(rng: &mut fastrand::Rng) -> Self {
        let count = Fault::KINDS + 4 + u32::try_from(Part::ALL.len()).unwrap();
        Self((0..rng.u32(3..12)).map(|_| rng.u32(0..count)).chain([Fault::NODE_LOST]).collect())
    }

    pub fn next(&self, rng: &mut fastrand::Rng, nodes: usize, primary: Option<usize>) -> Fault {
        let kind = *rng.choice(&self.0).unwrap();
        let [any, one, other] = Fault::victims(rng, nodes, primary);
        match kind.checked_sub(Fault::KINDS) {
            None => Fault::of_kind(kind, rng, [any, one, other]),
            Some(0) => Fault::Reinitialized(other),
            Some(1) => Fault::LockRevoked(one),
            Some(2) => Fault::BothBroken(one, other, Part::WalDisk),
            Some(3) => Fault::BothBroken(one, other, Part::Space),
            Some(part) => Fault::Broken(one, Part::ALL[part as usize - 4]),
        }
    }
}

/// The test writes of a standby's agent to its WAL disk.
#[derive(Clone, Copy, Default)]
pub struct DiskProbe {
    pending_since: Option<Mono>,
    written_at: Option<Mono>,
}

impl Server {
    pub fn is_broken(&self, part: Part) -> bool {
        self.broken.contains(&part)
    }

    /// Its replication connection stays open, but it confirms no WAL.
    pub fn receives_nothing(&self) -> bool {
        self.stream_stalled || self.is_broken(Part::WalDisk)
    }

    /// The status query of a standby without a WAL receiver reads `pg_wal`.
    pub fn status_hangs(&self) -> bool {
        self.is_broken(Part::WalDisk) && self.process.as_ref().is_some_and(|it| it.in_recovery && !it.streaming)
    }

    pub fn cannot_connect(&self) -> bool {
        self.lagging || self.is_broken(Part::RetainedWal)
    }

    /// Begins a test write. Returns how long ago the last completed one began.
    pub fn probe_disk(&mut self, now: Mono) -> Option<Duration> {
        let age = self.probe.written_at.map(|at| now.since(at));
        self.probe.pending_since.get_or_insert(now);
        age
    }

    pub fn has_stalled_probe(&self, now: Mono) -> bool {
        self.probe.pending_since.is_some_and(|since| now.since(since) >= STALL_TIME)
    }
}

impl Inner {
    /// Advances what a broken part delays. Returns whether the process has ended.
    pub(super) fn move_parts(&mut self, node: usize, now: Mono) -> bool {
        let server = &mut self.nodes[node].server;
        if !server.delays.wal_disk_stalls && !server.dead_disk {
            server.probe.written_at = server.probe.pending_since.take().or(server.probe.written_at);
        }
        let is_stalled = server.is_broken(Part::WalDisk);
        let [recovers, replays, crashes, backend_crashes] =
            [Part::Recovery, Part::Replay, Part::Promotion, Part::Backend].map(|it| server.is_broken(it));
        let Some(process) = &mut server.process else { return false };
        let later = now + super::run::STEP * 2;
        if (recovers || is_stalled) && now < process.ready_at {
            process.ready_at = process.ready_at.max(later);
        }
        if replays || is_stalled {
            process.promote_at = process.promote_at.map(|at| at.max(later));
        }
        if backend_crashes && process.stopping.is_none() && process.promote_at.take().is_some() {
            (process.ready_at, process.streaming, process.sessions) = (later, false, Default::default());
            self.log(now, format!("a backend of {} crashes in the promotion", self.name(node)));
            return true;
        }
        crashes && process.promote_at.is_some() && self.end_process(node, now, "crash in the promotion")
    }
}

impl Cluster {
    pub fn set_broken(&self, node: usize, part: Part, is_broken: bool) {
        let has_agent = {
            let it = &mut self.world.lock().nodes[node];
            match is_broken {
                true => it.server.broken.insert(part),
                false => it.server.broken.remove(&part),
            };
            if part == Part::WalDisk {
                it.server.delays.wal_disk_stalls = is_broken;
            }
            it.agent
        };
        // The model's agents read their tags only when they start, and do not retry a watchdog that has failed.
        if has_agent && (part == Part::Tag || part == Part::Watchdog && !is_broken) {
            self.restart_agent(node);
        }
    }

    /// Changes the dynamic settings, and lets the members read them.
    pub async fn tune(&self, change: impl FnOnce(&mut Tuning)) {
        change(&mut self.world.lock().tuning);
        self.write_config().await;
        tokio::time::sleep(Duration::from_secs(11)).await;
    }
}
