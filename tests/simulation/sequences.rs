//! Sequences of faults that independent draws would hardly ever produce. Runs with dense faults draw them as episodes.

use super::faults::Fault::{self, *};
use super::faulty_dcs::FaultyDcs;
use super::parts::{Part, Repair};
use super::run::{Cluster, HEAL_BOUND, TIME_LIMIT};
use patroni::dcs::Dcs;
use patroni::types::SystemId;
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Sequence {
    /// A part of the primary breaks.
    OfPrimary(Part),
    /// It breaks on the primary and on the only standby that has all WAL.
    Shared(Part),
    AllDisksStall,
    /// A part of the primary breaks, and its server crashes.
    Crash(Part),
    /// A part of the primary breaks, and its host is restarted within the lease.
    Reboot(Part),
    /// The primary is lost, and a part of its successor is broken.
    OfSuccessor(Part),
    /// The successor loses its lock in that state.
    SuccessorLosesLock(Part),
    DiskFillsInPromotion,
    WatchdogOfNewAgent,
    SlowStartAlone,
    LockLostInStart {
        has_job: bool,
    },
    /// The leader key is deleted, and the primary does not get it back.
    LockDeleted,
    DcsOutage,
    /// All keys expire, and the primary's agent is the first to return.
    AllAgentsLost,
    /// A primary runs without its agent until its successor is lost too. It may have `nofailover`.
    PrimaryReturns {
        has_tag: bool,
    },
    /// The same, but the successor still leads when the agent returns.
    PrimaryFindsSuccessor,
    LeaseRevoked,
    /// A member is restored from a backup while there is no leader.
    BackupWithoutLeader,
    NoStartTimeout,
    RaceBackoff,
    /// The primary diverges, and a part of it is broken when it returns.
    Divergence(Repair, Part),
    MissingWal,
    EmptyLeader,
    ControlFileLost,
    ForeignData,
    StandbyJoinsEmptyDcs,
    /// In maintenance mode, the lock is lost and a standby's disk is replaced.
    PausedWithoutLock,
    PausedWithOtherId,
    PausedWithStandbyAsHolder,
    PausedFailover,
    /// The data directory of the running primary cannot be read in maintenance mode.
    PausedWithoutMount,
    /// The promotion is slow, and `pg_ctl promote` times out after it has signalled the server.
    PromotionTimesOut,
    /// One backend crashes in the promotion.
    CrashInPromotion,
    /// The cluster is paused during a slow promotion. The operator may then fail over to the third member.
    PauseInPromotion {
        has_failover: bool,
    },
    /// The lock is revoked during that pause.
    PausedPromotionLosesLock,
}

impl Sequence {
    pub const ALL: [Self; 52] = {
        use Part::*;
        use Sequence::*;
        [
            OfPrimary(Space),
            OfPrimary(WalDisk),
            OfPrimary(Mount),
            Shared(Space),
            Shared(WalDisk),
            AllDisksStall,
            Crash(Start),
            Crash(Recovery),
            Crash(Target),
            Reboot(Recovery),
            OfSuccessor(Replay),
            OfSuccessor(Promotion),
            OfSuccessor(Script),
            OfSuccessor(Watchdog),
            SuccessorLosesLock(Replay),
            SuccessorLosesLock(ScriptEnd),
            DiskFillsInPromotion,
            WatchdogOfNewAgent,
            SlowStartAlone,
            LockLostInStart { has_job: true },
            LockLostInStart { has_job: false },
            LockDeleted,
            DcsOutage,
            AllAgentsLost,
            PrimaryReturns { has_tag: true },
            PrimaryReturns { has_tag: false },
            LeaseRevoked,
            BackupWithoutLeader,
            NoStartTimeout,
            RaceBackoff,
            Divergence(Repair::RewindOrRemove, Rewind),
            Divergence(Repair::Remove, Rewind),
            Divergence(Repair::Rewind, RewindCheck),
            MissingWal,
            EmptyLeader,
            ControlFileLost,
            ForeignData,
            StandbyJoinsEmptyDcs,
            PausedWithoutLock,
            PausedWithOtherId,
            PausedWithStandbyAsHolder,
            PausedFailover,
            OfSuccessor(SyncKey),
            OfSuccessor(Backend),
            PromotionTimesOut,
            CrashInPromotion,
            PauseInPromotion { has_failover: false },
            PauseInPromotion { has_failover: true },
            PausedPromotionLosesLock,
            PausedWithoutMount,
            PrimaryFindsSuccessor,
            SuccessorLosesLock(SyncKey),
        ]
    };
}

/// A sequence in progress. Its faults end with it.
struct Episode<'c> {
    cluster: &'c Cluster,
    faults: RefCell<Vec<Fault>>,
    primary: usize,
    /// A standby that may take over.
    standby: usize,
    third: usize,
}

impl Cluster {
    pub async fn run_sequence(&self, sequence: Sequence) -> Option<()> {
        self.members_known().await;
        self.catch_up().await;
        self.heal("the time before a sequence", HEAL_BOUND).await;
        let [primary, standby, third] = self.roles().await?;
        let tuning = self.world.lock().tuning;
        self.world.log(format!("{sequence:?}"));
        self.world.lock().faults = true;
        let episode = Episode { cluster: self, faults: RefCell::default(), primary, standby, third };
        let ended = episode.run(sequence).await;
        episode.faults.take().iter().for_each(|fault| fault.end(self));
        if self.world.lock().paused {
            self.set_pause(false).await;
        }
        self.heal(&format!("{sequence:?}"), HEAL_BOUND).await;
        self.withdraw_request().await;
        self.tune(|it| *it = tuning).await;
        let mut world = self.world.lock();
        (world.faults, world.promise.forced) = (false, None);
        ended
    }
}

impl Episode<'_> {
    /// Begins the faults, and waits.
    async fn cause<const N: usize>(&self, faults: [Fault; N], seconds: u64) {
        faults.iter().for_each(|fault| fault.begin(self.cluster));
        self.faults.borrow_mut().extend(faults);
        self.cluster.wait(seconds * 1000, seconds * 1100).await;
    }

    /// The same for a fault that ends at once.
    async fn blip(&self, fault: Fault, seconds: u64) {
        fault.begin(self.cluster);
        fault.end(self.cluster);
        self.cause([], seconds).await;
    }

    /// The primary is lost. Returns the next holder of the lock, which alone has the broken part.
    async fn successor_with(&self, part: Part) -> Option<usize> {
        let Self { cluster, primary, standby, third, .. } = *self;
        self.cause([BothBroken(standby, third, part), NodeLost(primary)], 0).await;
        let since = cluster.world.now();
        let has_won = |node: &usize| cluster.world.lock().nodes[*node].acquired > since;
        let winner = cluster.wait_for(HEAL_BOUND, || [standby, third].into_iter().find(has_won)).await?;
        Broken(standby + third - winner, part).end(cluster);
        Some(winner)
    }

    /// As an operator does by hand.
    async fn delete_lock(&self) {
        let cluster = self.cluster;
        cluster.excuse_failover();
        cluster.world.lock().forfeit_lease(self.primary);
        cluster.client_of(self.primary).release_leader(TIME_LIMIT).await.ok();
    }

    async fn run(&self, sequence: Sequence) -> Option<()> {
        let Self { cluster, primary, standby, third, .. } = *self;
        let shorten_start = async || cluster.tune(|it| it.start_timeout = Some(20)).await;
        match sequence {
            Sequence::OfPrimary(part) => self.cause([Broken(primary, part)], 50).await,
            Sequence::Shared(part) => {
                self.cause([Lagging(third)], 3).await;
                self.cause([BothBroken(primary, standby, part)], 70).await;
            }
            Sequence::AllDisksStall => {
                self.cause([primary, standby, third].map(|node| Broken(node, Part::WalDisk)), 40).await;
            }
            Sequence::Crash(part) => {
                shorten_start().await;
                self.cause([Broken(primary, part), PostgresKilled(primary)], 45).await;
            }
            Sequence::Reboot(part) => {
                shorten_start().await;
                self.cause([Broken(primary, part)], 0).await;
                self.blip(NodeLost(primary), 45).await;
            }
            Sequence::OfSuccessor(part) => {
                self.successor_with(part).await?;
                // Only a promotion that hangs has a timeout of five minutes.
                let time_limit = Duration::from_secs(if part == Part::Replay { 340 } else { 60 });
                cluster.wait_for(time_limit, || cluster.primary()).await;
            }
            Sequence::SuccessorLosesLock(part) => {
                let winner = self.successor_with(part).await?;
                self.cause([], 15).await;
                self.cause([LockRevoked(winner)], 20).await;
            }
            Sequence::DiskFillsInPromotion => {
                let winner = self.successor_with(Part::ScriptEnd).await?;
                self.cause([Broken(winner, Part::Space)], 3).await;
                self.blip(Broken(winner, Part::ScriptEnd), 20).await;
            }
            Sequence::WatchdogOfNewAgent => {
                self.cause([Broken(primary, Part::Watchdog)], 0).await;
                self.blip(AgentKilled(primary), 30).await;
            }
            Sequence::SlowStartAlone => {
                shorten_start().await;
                self.cause([NodeLost(standby), NodeLost(third), Broken(primary, Part::Recovery)], 0).await;
                self.cause([PostgresKilled(primary)], 45).await;
            }
            Sequence::LockLostInStart { has_job } => {
                self.cause([Broken(primary, Part::Recovery), Restarted(primary)], 10).await;
                if !has_job {
                    self.blip(AgentKilled(primary), 5).await;
                }
                self.cause([LockRevoked(primary)], 20).await;
            }
            Sequence::PromotionTimesOut
            | Sequence::CrashInPromotion
            | Sequence::PauseInPromotion { .. }
            | Sequence::PausedPromotionLosesLock => return self.harm_promotion(sequence).await,
            other => return self.harm_lock(other).await,
        }
        Some(())
    }

    /// Each of these must end with one primary, which is the winner unless it has lost the lock.
    async fn harm_promotion(&self, sequence: Sequence) -> Option<()> {
        let Self { cluster, standby, third, .. } = *self;
        if sequence == Sequence::PromotionTimesOut {
            self.cause([BothBroken(standby, third, Part::PgCtl)], 0).await;
        }
        let winner = self.successor_with(Part::Replay).await?;
        let other = standby + third - winner;
        let is_signalled = || cluster.world.lock().process(winner)?.promote_at;
        cluster.wait_for(HEAL_BOUND, is_signalled).await?;
        cluster.wait(0, 15_000).await;
        let mut expected = winner;
        match sequence {
            Sequence::PromotionTimesOut => self.cause([], 45).await,
            Sequence::CrashInPromotion => {
                self.cause([Broken(winner, Part::Backend)], 0).await;
                cluster.wait_for(HEAL_BOUND, || is_signalled().is_none().then_some(())).await?;
                Broken(winner, Part::Backend).end(cluster);
            }
            _ => {
                cluster.set_pause(true).await;
                self.cause([], 11).await;
                if sequence == Sequence::PausedPromotionLosesLock {
                    self.cause([LockRevoked(winner)], 11).await;
                }
                if sequence != (Sequence::PauseInPromotion { has_failover: false }) {
                    cluster.fail_over(other).await;
                    expected = other;
                    self.cause([], 15).await;
                }
            }
        }
        Broken(winner, Part::Replay).end(cluster);
        self.cause([], 25).await;
        let is_writable = |node: &usize| cluster.world.lock().nodes[*node].server.writable(cluster.world.now());
        let primaries = Vec::from_iter([winner, other].into_iter().filter(is_writable));
        // In a dense run, the drawn settings can leave the candidate without a chance, or the winner without a vote.
        if primaries.len() > 1 || primaries != [expected] && cluster.options.story.is_some() {
            cluster.violate(format!("the primaries after {sequence:?} are {primaries:?} instead of {expected}"));
        }
        Some(())
    }

    async fn harm_lock(&self, sequence: Sequence) -> Option<()> {
        let Self { cluster, primary, standby, third, .. } = *self;
        match sequence {
            Sequence::LockDeleted => {
                self.cause([LockRevoked(primary)], 0).await;
                self.delete_lock().await;
                self.cause([], 20).await;
            }
            Sequence::DcsOutage => self.cause([StoreDown], 45).await,
            Sequence::AllAgentsLost => {
                self.cause([primary, standby, third].map(AgentKilled), 35).await;
                self.blip(AgentKilled(primary), 3).await;
            }
            Sequence::LeaseRevoked => self.cause([LockRevoked(primary)], 20).await,
            Sequence::PrimaryReturns { has_tag } => {
                if has_tag {
                    self.cause([Broken(primary, Part::Tag)], 0).await;
                }
                self.cause([AgentKilled(primary)], 45).await;
                self.cause([NodeLost(standby), NodeLost(third)], 35).await;
                self.blip(AgentKilled(primary), 15).await;
            }
            Sequence::PrimaryFindsSuccessor => {
                self.cause([AgentKilled(primary)], 45).await;
                self.blip(AgentKilled(primary), 15).await;
            }
            Sequence::NoStartTimeout => {
                cluster.tune(|it| it.start_timeout = Some(0)).await;
                self.cause([PostgresKilled(primary)], 15).await;
            }
            Sequence::RaceBackoff => {
                cluster.tune(|it| it.race_backoff = Some(15)).await;
                self.cause([NodeLost(primary)], 50).await;
            }
            other => return self.harm_data(other).await,
        }
        Some(())
    }

    async fn harm_data(&self, sequence: Sequence) -> Option<()> {
        let Self { cluster, primary, standby, third, .. } = *self;
        match sequence {
            Sequence::Divergence(repair, part) => {
                cluster.tune(|it| it.repair = repair).await;
                self.cause([Broken(primary, part), BulkLoad(4096), NodeLost(primary)], 45).await;
                self.blip(NodeLost(primary), 30).await;
            }
            Sequence::MissingWal => {
                cluster.tune(|it| it.removes_on_missing_wal = true).await;
                self.cause([Broken(third, Part::RetainedWal)], 70).await;
            }
            Sequence::BackupWithoutLeader => {
                cluster.world.lock().tuning.has_backups = true;
                self.cause([NodeLost(primary), NodeLost(standby), DiskReplaced(third)], 35).await;
                self.blip(NodeLost(third), 20).await;
            }
            Sequence::EmptyLeader => self.blip(DiskReplaced(primary), 10).await,
            Sequence::ControlFileLost => {
                cluster.lose_control_file().await?;
                DiskReplaced(primary).end(cluster);
            }
            Sequence::ForeignData => {
                self.cause([NodeLost(third)], 0).await;
                cluster.world.lock().nodes[third].server.data.as_mut()?.system_id.0 += 1;
                self.blip(NodeLost(third), 5).await;
                self.blip(DiskReplaced(third), 0).await;
            }
            // The embedded store is never empty beside a running standby.
            Sequence::StandbyJoinsEmptyDcs if cluster.world.lock().voters.is_used => {}
            Sequence::StandbyJoinsEmptyDcs => {
                self.cause([primary, third, standby].map(AgentKilled), 0).await;
                cluster.wipe().await;
                self.blip(AgentKilled(standby), 2).await;
            }
            other => return self.harm_in_pause(other).await,
        }
        Some(())
    }

    async fn harm_in_pause(&self, sequence: Sequence) -> Option<()> {
        let Self { cluster, primary, standby, third, .. } = *self;
        cluster.set_pause(true).await;
        self.cause([], 11).await;
        match sequence {
            Sequence::PausedWithoutLock => {
                self.cause([LockRevoked(primary)], 25).await;
                self.blip(DiskReplaced(third), 5).await;
            }
            Sequence::PausedWithOtherId => {
                let id = cluster.operator.load(TIME_LIMIT).await.ok()?.system_id()?;
                cluster.excuse_failover();
                cluster.world.lock().has_other_system_id = true;
                for id in [SystemId(id.0 + 1), id] {
                    cluster.operator.initialize(Some(id), false, TIME_LIMIT).await.unwrap();
                    self.cause([], 22).await;
                }
                cluster.world.lock().has_other_system_id = false;
            }
            Sequence::PausedWithStandbyAsHolder => {
                self.cause([AgentStalled(primary)], 0).await;
                self.delete_lock().await;
                let (inner, world) = (cluster.client_of(standby), Arc::clone(&cluster.world));
                FaultyDcs { inner, world, node: standby, grants_twice: false }.acquire_leader(TIME_LIMIT).await.ok();
                self.blip(AgentStalled(primary), 22).await;
            }
            Sequence::PausedWithoutMount => self.cause([Broken(primary, Part::Mount)], 25).await,
            Sequence::PausedFailover => {
                self.cause([PostgresKilled(primary), Broken(standby, Part::Replay)], 3).await;
                cluster.fail_over(standby).await;
                self.cause([], 25).await;
            }
            other => unreachable!("{other:?} needs no maintenance mode"),
        }
        Some(())
    }
}
