//! Fixed sequences of events. They run to their end, so the report lists every violation.

use super::consumers::SlotStory;
use super::destruction::Before;
use super::events::TOMORROW;
use super::faults::Fault;
use super::model_config::{NO_SYNC, SyncSettings};
use super::parts::Part;
use super::planned::{Action, Defect, Delay};
use super::requests::Lost;
use super::run::{Cluster, HEAL_BOUND};
use super::sequences::Sequence;
use patroni::cluster::ControlState;
use patroni::config::settings::SynchronousMode;
use std::time::Duration;
use tokio::time::sleep;

const SYNC: SyncSettings = SyncSettings { mode: SynchronousMode::On, ..NO_SYNC };
/// The time for the leader key to expire and for a standby to take over.
const FAILOVER: Duration = Duration::from_secs(120);

/// A sequence of events.
#[derive(Clone, Copy, Debug)]
pub enum Story {
    /// A member is promoted and lost before it publishes its timeline. It returns as the only standby of the next primary.
    UnpublishedPromotion,
    /// The primary is lost while the candidate of tomorrow's switchover is far behind.
    ScheduledSwitchover,
    /// The primary is restarted, and lost shortly after it accepts commits again.
    PrimaryRestart,
    /// The primary is lost, and its sync standby is restored from a snapshot.
    RestoredStandby,
    /// In quorum mode the new primary is isolated during its promotion and then lost. The former primary returns.
    IsolatedSuccessor,
    /// A test restore is archived. Then all hosts lose power, and that of the primary is late.
    Drill,
    /// The same with a `restore_command` that the agents cannot limit.
    DrillWithoutLimits,
    /// A standby is promoted by hand, and the primary is switched over.
    StrayPromotion,
    /// In quorum mode the agent and the guard of the primary are killed.
    UnguardedPrimary,
    /// The agent of the primary is killed, and no member reaches its server.
    IsolatedWithoutAgent,
    /// The DCS is restored to the time before a switchover.
    RestoredDcs,
    /// The primary is lost while the archive does not respond.
    ArchiveDown,
    /// The primary crashes, and its control file is gone.
    ControlFileLost,
    /// A standby is lost just before or during a switchover.
    SwitchoverWithLoss(Lost),
    /// Replication stalls during switchovers in this mode.
    StalledSwitchovers(SynchronousMode),
    /// The candidate of a manual failover cannot reach the DCS.
    FailoverToCutOffMember,
    /// A lagging standby is promoted while one fetch from the archive is slow.
    SlowArchive,
    /// The primary and the DCS are lost, and a standby is promoted by hand. The other standby may have more WAL.
    PromotionWithoutDcs {
        is_third_ahead: bool,
    },
    /// A standby is promoted by hand and loses the identity of its timeline, whose number the others take too.
    TwinWithoutIdentity,
    /// The primary crashes after a bulk load.
    LongRecovery,
    /// In failsafe mode, a hung disk delays a restart of the primary until its lease has expired in a DCS outage.
    RestartInOutage,
    /// The successor of a lost primary is restarted while its promotion waits for replay.
    RestartInPromotion,
    /// The standby with the most WAL loses the DCS this many seconds before the primary is lost, so that its key expires
    /// before the lock.
    StandbyAheadWithoutDcs(u64),
    /// A restore is prepared in the data directory of the running primary, which then misses some status queries.
    TargetOnSilentPrimary,
    /// The agent of the primary is restarted while file operations hang.
    AgentRestartOnDeadDisk,
    /// In quorum mode, the successor is lost before it has dropped the former primary from the `sync` key. That one
    /// returns with WAL that nobody has received.
    SuccessorLostEarly,
    /// A copy removes the data that a restore has prepared.
    PreparedDataLost,
    /// A standby cluster meets the faults that have decisions of their own there.
    StandbyCluster,
    /// The primary's host is destroyed after this event.
    PrimaryDestroyed(Before),
    /// The host of a switchover's candidate is destroyed while the primary stops.
    CandidateDestroyed {
        has_full_socket: bool,
    },
    /// All agents are stopped, and only the standbys return.
    LeaderStoppedLast,
    InPause(super::maintenance::InPause),
    Sequence(Sequence),
    /// The sequence in strict synchronous mode.
    StrictSequence(Sequence),
    Planned(Action, Delay),
    DefectOfPrimary(Defect),
    Slots(SlotStory),
    Hardening,
}

impl Cluster {
    pub async fn run_story(&self, story: Story) {
        self.world.lock().faults = true;
        sleep(Duration::from_secs(40)).await;
        let ended = match story {
            Story::UnpublishedPromotion => self.unpublished_promotion().await,
            Story::ScheduledSwitchover => self.scheduled_switchover().await,
            Story::PrimaryRestart => self.primary_restart().await,
            Story::RestoredStandby => self.restored_standby().await,
            Story::IsolatedSuccessor => self.isolated_successor().await,
            Story::Drill | Story::DrillWithoutLimits => {
                self.world.lock().archive.ignores_limits = matches!(story, Story::DrillWithoutLimits);
                self.enter_quorum_mode().await;
                self.drill_and_power_loss().await
            }
            Story::StrayPromotion => self.stray_promotion().await,
            Story::UnguardedPrimary => {
                self.enter_quorum_mode().await;
                self.lose_agent_and_guard().await
            }
            Story::IsolatedWithoutAgent => self.isolate_without_agent().await,
            Story::RestoredDcs => self.restore_dcs().await,
            Story::ControlFileLost => self.lose_control_file().await,
            Story::SwitchoverWithLoss(lost) => self.switchover_with_loss(lost).await,
            Story::StalledSwitchovers(mode) => {
                self.set_sync(SyncSettings { mode, ..SYNC }).await;
                self.heal("another synchronous mode", HEAL_BOUND).await;
                self.switchovers_with_stalled_replication().await
            }
            Story::FailoverToCutOffMember => self.failover_to_cut_off_member().await,
            Story::SlowArchive => self.failover_with_slow_archive().await,
            Story::PromotionWithoutDcs { is_third_ahead } => self.promotion_without_dcs(is_third_ahead).await,
            Story::TwinWithoutIdentity => self.twin_without_identity().await,
            Story::LongRecovery => self.crash_after_bulk_load().await,
            Story::RestartInOutage => self.restart_in_outage().await,
            Story::RestartInPromotion => self.restart_in_promotion().await,
            Story::StandbyAheadWithoutDcs(seconds) => self.standby_ahead_without_dcs(seconds).await,
            Story::TargetOnSilentPrimary => self.target_on_silent_primary().await,
            Story::AgentRestartOnDeadDisk => self.restart_agent_on_dead_disk().await,
            Story::SuccessorLostEarly => self.successor_lost_early().await,
            Story::PreparedDataLost => unreachable!("it needs a run of operations"),
            Story::StandbyCluster => self.standby_cluster().await,
            Story::StrictSequence(sequence) => {
                self.set_sync(SyncSettings { strict: true, ..SYNC }).await;
                self.run_sequence(sequence).await
            }
            Story::PrimaryDestroyed(before) => self.destroy_host_after(before, self.primary()).await,
            Story::CandidateDestroyed { has_full_socket } => self.destroy_candidate(has_full_socket).await,
            Story::LeaderStoppedLast => self.stop_leader_last().await,
            Story::InPause(story) => {
                self.enter_quorum_mode().await;
                self.story_in_pause(story).await
            }
            Story::Sequence(sequence) => self.run_sequence(sequence).await,
            Story::Planned(action, delay) => self.planned_action(action, delay).await,
            Story::DefectOfPrimary(defect) => self.defect_of_primary(defect).await,
            Story::Slots(story) => self.consume_through(story).await,
            Story::Hardening => self.harden_again_and_again().await,
            Story::ArchiveDown => self.failover_without_archive().await,
        };
        if ended.is_none() {
            self.violate(format!("{story:?} did not reach its end"));
        }
        (0..self.nodes()).for_each(|node| Fault::NodeLost(node).end(self));
        self.heal("the story", HEAL_BOUND).await;
    }

    async fn restart_in_promotion(&self) -> Option<()> {
        let [primary, standby, third] = self.roles().await?;
        let slow_replay = Fault::BothBroken(standby, third, Part::Replay);
        slow_replay.begin(self);
        Fault::NodeLost(primary).begin(self);
        let promotes = |node: &usize| self.world.lock().process(*node).is_some_and(|p| p.promote_at.is_some());
        let member = self.wait_for(FAILOVER, || (0..self.nodes()).find(promotes)).await?;
        sleep(Duration::from_secs(15)).await;
        Fault::Restarted(member).begin(self);
        self.wait_for(FAILOVER, || (!promotes(&member)).then_some(())).await?;
        slow_replay.end(self);
        self.expect_primary("the restart has ended").await.map(drop)
    }

    async fn successor_lost_early(&self) -> Option<()> {
        let [first, standby, third] = self.roles().await?;
        // Its LSN is the highest, so only the timeline shows which member has the acknowledged commits.
        Fault::BulkLoad(6 << 20).begin(self);
        Fault::NodeLost(first).begin(self);
        let promotes = |node: &usize| self.world.lock().process(*node).is_some_and(|p| p.promote_at.is_some());
        let second = self.wait_for(FAILOVER, || [standby, third].into_iter().find(promotes)).await?;
        Fault::AgentKilled(second).begin(self);
        sleep(Duration::from_secs(5)).await;
        Fault::NodeLost(second).begin(self);
        sleep(Duration::from_secs(15)).await;
        Fault::NodeLost(first).end(self);
        sleep(Duration::from_secs(70)).await;
        let acknowledged = self.world.lock().promise.last?;
        self.fail_over(self.advised_candidate(second).await?).await;
        let next = self.expect_primary("the operator has named a candidate").await?;
        let end = self.world.lock().nodes[next].server.end()?;
        self.world.lock().wal.contains(end, acknowledged).then_some(())
    }

    async fn target_on_silent_primary(&self) -> Option<()> {
        let primary = self.primary()?;
        let faults = [Fault::Broken(primary, Part::Target), Fault::PostgresFrozen(primary)];
        faults.iter().for_each(|fault| fault.begin(self));
        sleep(Duration::from_secs(15)).await;
        faults.iter().for_each(|fault| fault.end(self));
        (self.primary() == Some(primary)).then_some(())
    }

    async fn restart_agent_on_dead_disk(&self) -> Option<()> {
        let primary = self.primary()?;
        Fault::DiskDead(primary).begin(self);
        self.restart_agent(primary);
        let next = self.wait_for(FAILOVER, || self.primary().filter(|next| *next != primary)).await;
        Fault::DiskDead(primary).end(self);
        next.map(drop)
    }

    async fn standby_ahead_without_dcs(&self, seconds: u64) -> Option<()> {
        self.enter_quorum_mode().await;
        let [primary, ahead, third] = self.roles().await?;
        Fault::StoreCut(ahead).begin(self);
        sleep(Duration::from_secs(seconds - 2)).await;
        Fault::StreamStalled(third).begin(self);
        sleep(Duration::from_secs(2)).await;
        Fault::NodeLost(primary).begin(self);
        Fault::StreamStalled(third).end(self);
        self.expect_primary("the third member reaches the one with all WAL").await;
        Fault::StoreCut(ahead).end(self);
        Some(())
    }

    async fn isolate_without_agent(&self) -> Option<()> {
        let primary = self.primary()?;
        let faults = [Fault::AgentKilled(primary), Fault::Isolated(primary)];
        faults.iter().for_each(|fault| fault.begin(self));
        sleep(FAILOVER).await;
        faults.iter().for_each(|fault| fault.end(self));
        Some(())
    }

    async fn expect_primary(&self, why: &str) -> Option<usize> {
        let primary = self.wait_for(FAILOVER, || self.primary()).await;
        if primary.is_none() {
            self.violate(format!("no primary after {} s although {why}", FAILOVER.as_secs()));
        }
        primary
    }

    /// Enables synchronous mode. Returns the primary and its sync standby.
    async fn synchronous_pair(&self) -> Option<(usize, usize)> {
        self.set_sync(SYNC).await;
        self.heal("synchronous mode", HEAL_BOUND).await;
        self.wait(20_000, 30_000).await;
        let standby = *self.world.lock().published.sync_standbys.first()?;
        Some((self.primary()?, standby))
    }

    /// Isolates the next member that is promoted, and stops it after `isolation`.
    async fn lose_promoted_member(&self, isolation: Duration) -> Option<usize> {
        let promotes = |node: &usize| self.world.lock().process(*node).is_some_and(|p| p.promote_at.is_some());
        let member = self.wait_for(FAILOVER, || (0..self.nodes()).find(promotes)).await?;
        Fault::Isolated(member).begin(self);
        sleep(isolation).await;
        Fault::NodeLost(member).begin(self);
        Fault::Isolated(member).end(self);
        Some(member)
    }

    async fn enter_quorum_mode(&self) {
        self.set_sync(SyncSettings { mode: SynchronousMode::Quorum, ..SYNC }).await;
        self.heal("quorum mode", HEAL_BOUND).await;
        self.wait(20_000, 30_000).await;
    }

    async fn isolated_successor(&self) -> Option<()> {
        self.enter_quorum_mode().await;
        let primary = self.primary()?;
        Fault::NodeLost(primary).begin(self);
        self.lose_promoted_member(Duration::from_secs(8)).await?;
        Fault::NodeLost(primary).end(self);
        // A new primary whose list is not in force yet names no standby in the `sync` key, and has no successor.
        if self.world.lock().published.sync_standbys.is_empty() {
            return Some(());
        }
        self.expect_primary("two of the three members are available").await.map(drop)
    }

    async fn unpublished_promotion(&self) -> Option<()> {
        Fault::NodeLost(self.primary()?).begin(self);
        let first = self.lose_promoted_member(Duration::from_secs(4)).await?;
        sleep(Duration::from_secs(30)).await;
        let second = self.expect_primary("the third member is current").await?;
        sleep(Duration::from_secs(20)).await;
        Fault::NodeLost(first).end(self);
        self.set_sync(SYNC).await;
        sleep(Duration::from_secs(120)).await;
        Fault::NodeLost(second).begin(self);
        self.expect_primary("the returned member had the time to become the sync standby").await.map(drop)
    }

    async fn scheduled_switchover(&self) -> Option<()> {
        let primary = self.primary()?;
        let candidate = (primary + 1) % self.nodes();
        self.schedule_switchover(candidate, TOMORROW).await;
        Fault::Lagging(candidate).begin(self);
        Fault::BulkLoad(6 << 20).begin(self);
        self.wait(40_000, 50_000).await;
        Fault::NodeLost(primary).begin(self);
        Fault::Lagging(candidate).end(self);
        self.expect_primary("the third member is current").await.map(drop)
    }

    pub async fn lose_control_file(&self) -> Option<()> {
        let primary = self.primary()?;
        Fault::PostgresKilled(primary).begin(self);
        self.world.lock().nodes[primary].server.data.as_mut()?.control = ControlState::Unrecognized;
        self.expect_primary("both standbys are healthy").await;
        Fault::DiskReplaced(primary).begin(self);
        Some(())
    }

    async fn restart_in_outage(&self) -> Option<()> {
        let primary = self.primary()?;
        Fault::Restarted(primary).begin(self);
        self.wait_for(FAILOVER, || self.primary().is_none().then_some(())).await?;
        let faults = [Fault::DiskDead(primary), Fault::StoreDown];
        faults.iter().for_each(|fault| fault.begin(self));
        sleep(Duration::from_secs(15)).await;
        faults.iter().for_each(|fault| fault.end(self));
        self.expect_primary("all members are healthy").await.map(drop)
    }

    async fn primary_restart(&self) -> Option<()> {
        let (primary, _) = self.synchronous_pair().await?;
        Fault::Restarted(primary).begin(self);
        self.wait_for(FAILOVER, || self.primary().is_none().then_some(())).await?;
        self.wait_for(FAILOVER, || self.primary()).await?;
        sleep(Duration::from_secs(2)).await;
        Fault::NodeLost(primary).begin(self);
        self.expect_primary("the sync standby was healthy all the time").await;
        Some(())
    }

    /// The snapshot is recent enough for the standby to be within `maximum_lag_on_failover`.
    async fn restored_standby(&self) -> Option<()> {
        let (primary, standby) = self.synchronous_pair().await?;
        self.world.lock().take_images(self.world.now());
        sleep(Duration::from_secs(5)).await;
        Fault::NodeLost(primary).begin(self);
        Fault::Restored(standby).begin(self);
        Fault::Restored(standby).end(self);
        // No takeover is required, because the third member may lack confirmed commits too.
        self.wait_for(FAILOVER, || self.primary()).await;
        Some(())
    }
}
