//! An operator's request or manual promotion that meets a second fault.

use super::faults::Fault;
use super::replication::SENDER_TIMEOUT;
use super::run::{Cluster, HEAL_BOUND, TIME_LIMIT};
use super::wal::Position;
use patroni::types::Lsn;
use std::time::Duration;
use tokio::time::sleep;

/// The outage of a switchover beside a lost standby: the shutdown, the stalled WAL sender, two requests that time out,
/// and the promotion.
const SWITCHOVER_BOUND: Duration = Duration::from_secs(20);
/// The outage if the candidate is lost during the stop: its WAL sender, a slow archiver, and the restart of the former
/// leader.
const RETURN_BOUND: Duration = Duration::from_secs(SENDER_TIMEOUT.as_secs() + 40);
/// Beyond `ttl`: requests to the lost host that time out, and the promotion.
const AFTER_LOST_CANDIDATE: Duration = Duration::from_secs(8);
/// More than `maximum_wal_on_crash_recovery` in a cluster from `patroni init`.
const LONG_RECOVERY: u64 = 300 << 20;

/// The member that is lost during a switchover.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Lost {
    Candidate,
    Bystander,
}

impl Cluster {
    /// The primary, a standby that a switchover may name, and the third member.
    pub async fn roles(&self) -> Option<[usize; 3]> {
        let primary = self.primary()?;
        let names = self.candidates(primary).await;
        let mut world = self.world.lock();
        let name = world.rng.choice(names)?;
        let candidate = world.find(&name)?;
        Some([primary, candidate, 3 - primary - candidate])
    }

    pub async fn switchover_with_loss(&self, lost: Lost) -> Option<()> {
        let [primary, candidate, third] = self.roles().await?;
        let (name, is_heavy) = {
            let mut world = self.world.lock();
            (world.name(candidate), world.rng.bool())
        };
        self.world.lock().heavy_writes = is_heavy;
        if lost == Lost::Bystander {
            Fault::NodeLost(third).begin(self);
            self.wait(0, 2_000).await;
        }
        self.request_switchover(primary, Some(name), None).await;
        self.wait_for(HEAL_BOUND, || (self.primary() != Some(primary)).then_some(())).await;
        if lost == Lost::Candidate {
            Fault::NodeLost(candidate).begin(self);
        }
        // A candidate that has the lock already is lost like any leader.
        let is_bounded = lost == Lost::Bystander || !self.world.lock().has_lease(candidate, self.world.now());
        let bound = if lost == Lost::Bystander { SWITCHOVER_BOUND } else { RETURN_BOUND };
        if self.wait_for(bound, || self.primary()).await.is_none() && is_bounded {
            self.violate(format!(
                "a switchover leaves no primary for {} s after the loss of its {lost:?}",
                bound.as_secs()
            ));
        }
        let mut world = self.world.lock();
        (world.heavy_writes, world.switchover_from, world.must_have) = (false, None, None);
        Some(())
    }

    /// No WAL reaches the standbys from just before a switchover, so the primary must not stop.
    async fn switchover_over_stalled_links(&self) -> Option<()> {
        let [primary, candidate, third] = self.roles().await?;
        let postmaster =
            || self.world.lock().process(primary).filter(|it| it.stopping.is_none()).map(|it| it.postmaster);
        let (before, name) = (postmaster(), self.world.lock().name(candidate));
        let stalls = [candidate, third].map(Fault::StreamStalled);
        stalls.iter().for_each(|stall| stall.begin(self));
        self.request_switchover(primary, Some(name), None).await;
        sleep(SWITCHOVER_BOUND).await;
        stalls.iter().for_each(|stall| stall.end(self));
        self.catch_up().await;
        if postmaster() != before {
            self.violate("a primary has stopped for a candidate that receives no WAL".to_owned());
        }
        Some(())
    }

    /// The links also stall during the stop, for less and for more than `wal_sender_timeout`.
    pub async fn switchovers_with_stalled_replication(&self) -> Option<()> {
        self.world.lock().is_primary_healthy = true;
        self.switchover_over_stalled_links().await?;
        for seconds in [8, 50, RETURN_BOUND.as_secs()] {
            let [primary, candidate, third] = self.roles().await?;
            let name = {
                let mut world = self.world.lock();
                world.heavy_writes = world.rng.bool();
                world.rng.bool().then(|| world.name(candidate))
            };
            let stalls = [candidate, third].map(Fault::StreamStalled);
            self.request_switchover(primary, name, None).await;
            self.wait_for(HEAL_BOUND, || (self.primary() != Some(primary)).then_some(())).await?;
            stalls.iter().for_each(|stall| stall.begin(self));
            sleep(Duration::from_secs(seconds)).await;
            if seconds >= RETURN_BOUND.as_secs() && self.primary().is_none() {
                self.violate("a switchover leaves no primary while replication stalls".to_owned());
            }
            stalls.iter().for_each(|stall| stall.end(self));
            self.world.lock().heavy_writes = false;
            self.heal("a switchover with stalled replication", HEAL_BOUND).await;
            self.catch_up().await;
        }
        Some(())
    }

    /// The candidate of a manual failover has the last commits and cannot reach the DCS, so the third member takes over.
    pub async fn failover_to_cut_off_member(&self) -> Option<()> {
        let [primary, candidate, third] = self.roles().await?;
        Fault::StreamStalled(third).begin(self);
        self.wait(500, 3_000).await;
        Fault::NodeLost(primary).begin(self);
        Fault::StreamStalled(third).end(self);
        Fault::StoreCut(candidate).begin(self);
        self.fail_over(candidate).await;
        self.wait_for(HEAL_BOUND * 2, || self.primary()).await;
        self.withdraw_request().await;
        Fault::StoreCut(candidate).end(self);
        self.world.lock().promise.forced = None;
        Some(())
    }

    /// Only the archive has the last WAL, and one fetch is slow while a lagging standby is promoted.
    pub async fn failover_with_slow_archive(&self) -> Option<()> {
        let [primary, candidate, third] = self.roles().await?;
        [candidate, third].into_iter().for_each(|node| Fault::NodeLost(node).begin(self));
        Fault::BulkLoad(6 << 20).begin(self);
        let archived = self.world.lock().nodes[primary].server.end()?;
        sleep(Duration::from_secs(12)).await;
        Fault::NodeLost(primary).begin(self);
        self.world.lock().archive.is_down = true;
        sleep(Duration::from_secs(35)).await;
        Fault::NodeLost(candidate).end(self);
        self.state_that_primary_is_off(candidate).await;
        self.fail_over(candidate).await;
        self.wait_for(HEAL_BOUND, || self.world.lock().holder(self.world.now())).await;
        self.wait(15_000, 50_000).await;
        self.world.lock().archive.is_down = false;
        self.wait_for(HEAL_BOUND, || self.primary()).await?;
        if !self.has(candidate, archived) {
            self.violate("a promotion has left WAL in a slow archive".to_owned());
        }
        Some(())
    }

    /// `patronictl failover --primary-is-off`.
    async fn state_that_primary_is_off(&self, candidate: usize) {
        let name = self.world.lock().name(candidate);
        let load = async || self.operator.load_now(TIME_LIMIT).await.unwrap();
        while load().await.member(&name).is_none() {
            sleep(Duration::from_millis(100)).await;
        }
        if let Some(members) = patroni::diagnosis::handover::PrimaryIsOff::new(&*load().await, &name).failsafe {
            let map = members.into_iter().map(|(name, url)| (name, url.into())).collect();
            self.operator.write_failsafe(&map, TIME_LIMIT).await.unwrap();
            self.world.lock().failsafe.map.push(candidate);
        }
    }

    /// The candidate's host is destroyed when the primary has begun to stop. Its socket can prevent the checkpoint.
    pub async fn destroy_candidate(&self, has_full_socket: bool) -> Option<()> {
        let [primary, candidate, _] = self.roles().await?;
        let name = self.world.lock().name(candidate);
        self.world.lock().heavy_writes = has_full_socket;
        self.request_switchover(primary, Some(name), None).await;
        self.wait_for(HEAL_BOUND, || self.primary().is_none().then_some(())).await?;
        let (loss, bound) = (Fault::DiskReplaced(candidate), self.world.lock().ttl + AFTER_LOST_CANDIDATE);
        loss.begin(self);
        if self.wait_for(bound, || self.primary()).await.is_none() {
            self.violate(format!("no primary for {} s after the loss of a candidate", bound.as_secs()));
        }
        let mut world = self.world.lock();
        (world.heavy_writes, world.switchover_from, world.must_have) = (false, None, None);
        Some(())
    }

    /// The cluster is shut down as the manual says, slowly enough for the member keys to expire. The leader stays off.
    pub async fn stop_leader_last(&self) -> Option<()> {
        let [primary, standby, third] = self.roles().await?;
        for node in [third, standby, primary] {
            Fault::AgentStopped(node).begin(self);
            sleep(Duration::from_secs(20)).await;
        }
        Fault::NodeLost(primary).begin(self);
        [third, standby].into_iter().for_each(|node| Fault::AgentStopped(node).end(self));
        self.wait_for(HEAL_BOUND, || self.primary()).await.map(drop)
    }

    pub fn has(&self, node: usize, wal: Position) -> bool {
        let world = self.world.lock();
        world.nodes[node].server.end().is_some_and(|end| world.wal.contains(end, wal))
    }

    /// The primary and the DCS are lost. The operator promotes a standby without its agent, and clients commit there.
    pub async fn promotion_without_dcs(&self, is_third_ahead: bool) -> Option<()> {
        let [primary, promoted, third] = self.roles().await?;
        let behind = Fault::StreamStalled(if is_third_ahead { promoted } else { third });
        behind.begin(self);
        sleep(Duration::from_secs(1)).await;
        Fault::StoreDown.begin(self);
        Fault::NodeLost(primary).begin(self);
        behind.end(self);
        Fault::AgentKilled(promoted).begin(self);
        let rows = {
            let mut world = self.world.lock();
            (world.nodes[promoted].guard, world.nodes[promoted].is_unguarded) = (None, true);
            world.promote_by_hand(promoted, self.world.now());
            let data = world.nodes[promoted].server.data.as_mut()?;
            data.end.lsn = Lsn(data.end.lsn.0 + 4096);
            data.end
        };
        self.wait(2_000, 40_000).await;
        Fault::StoreDown.end(self);
        self.wait(0, 40_000).await;
        Fault::AgentKilled(promoted).end(self);
        self.world.lock().nodes[promoted].is_unguarded = false;
        sleep(HEAL_BOUND).await;
        Fault::NodeLost(primary).end(self);
        sleep(HEAL_BOUND).await;
        if !self.has(promoted, rows) {
            self.violate("the commits of a member that was promoted by hand are discarded".to_owned());
        }
        Some(())
    }

    /// All hosts are lost but one standby. It is promoted without its agent, and writes until it has lost the identity of
    /// its timeline. It returns after the others have taken the same number, and then their primary is lost.
    pub async fn twin_without_identity(&self) -> Option<()> {
        let [primary, promoted, third] = self.roles().await?;
        [primary, third].into_iter().for_each(|node| Fault::NodeLost(node).begin(self));
        Fault::AgentKilled(promoted).begin(self);
        let rows = {
            let mut world = self.world.lock();
            world.promote_by_hand(promoted, self.world.now());
            let written = if world.rng.bool() { 4096 } else { 64 << 20 };
            let data = world.nodes[promoted].server.data.as_mut()?;
            data.end.lsn = Lsn(data.end.lsn.0 + written);
            let rows = data.end;
            world.wal.lose_identity(rows.branch);
            rows
        };
        Fault::NodeLost(promoted).begin(self);
        sleep(Duration::from_secs(45)).await;
        [primary, third].into_iter().for_each(|node| Fault::NodeLost(node).end(self));
        let leader = self.wait_for(HEAL_BOUND * 2, || self.primary()).await?;
        sleep(Duration::from_secs(60)).await;
        // The second agent finds the data directory of a standby.
        for _ in 0..2 {
            Fault::NodeLost(promoted).begin(self);
            Fault::NodeLost(promoted).end(self);
            sleep(Duration::from_secs(45)).await;
        }
        Fault::NodeLost(leader).begin(self);
        if self.wait_for(HEAL_BOUND, || self.primary()).await == Some(promoted) {
            self.violate("a twin without an identity is elected".to_owned());
        }
        if !self.has(promoted, rows) {
            self.violate("the commits of a member that was promoted by hand are discarded".to_owned());
        }
        Some(())
    }

    /// The standbys have replayed far more than the crash recovery of the primary would.
    pub async fn crash_after_bulk_load(&self) -> Option<()> {
        let primary = self.primary()?;
        Fault::BulkLoad(LONG_RECOVERY).begin(self);
        let end = self.world.lock().nodes[primary].server.end()?;
        (0..self.nodes()).filter(|node| *node != primary).for_each(|node| self.world.lock().receive(node, end));
        sleep(Duration::from_secs(12)).await;
        Fault::PostgresKilled(primary).begin(self);
        if self.wait_for(HEAL_BOUND, || self.primary()).await.is_none_or(|next| next == primary) {
            self.violate("a crashed primary with a long recovery has not handed over".to_owned());
        }
        Some(())
    }
}
