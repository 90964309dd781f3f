//! Mistakes and accidents around a healthy cluster: test restores, promotions by hand, a restored DCS, an unreachable
//! archive, and a primary without agent and guard. None may cost a commit or a needless outage.

use super::faults::Fault;
use super::faulty_dcs::FaultyDcs;
use super::model_config::Preset;
use super::model_peers::facts;
use super::promise::Level;
use super::requests::Lost;
use super::run::{Cluster, HEAL_BOUND, TIME_LIMIT};
use patroni::api::call::Target;
use patroni::api::health;
use patroni::cluster::{SyncState, TimelineState};
use patroni::dcs::Dcs;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// From the loss of the primary's host to a writable primary, if nothing else is wrong, this much more than `ttl` passes:
/// the replay of a standby that has just started, and a few requests that time out.
const PROMPT_FAILOVER: Duration = Duration::from_secs(15);
/// How long a promotion waits for an archive that does not respond.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(12);
/// Every member has published its state, and has read that of the others.
const ALL_INFORMED: Duration = Duration::from_secs(35);

impl Cluster {
    pub async fn mishap(&self) {
        let (kind, has_archive, has_guards) = {
            let mut world = self.world.lock();
            (world.rng.u32(0..14), world.archive.is_used, world.guards)
        };
        self.members_known().await;
        self.catch_up().await;
        sleep(ALL_INFORMED).await;
        self.heal("the time before a mishap", HEAL_BOUND).await;
        self.world.lock().faults = true;
        match kind {
            0 if has_archive => self.drill_and_power_loss().await,
            1 if has_archive => self.drill_and_failover().await,
            2 if has_archive => self.failover_without_archive().await,
            3 if has_guards => self.lose_agent_and_guard().await,
            0 | 4 => self.stray_promotion().await,
            1 | 5 => self.restore_dcs().await,
            7 => self.switchover_with_loss(Lost::Bystander).await,
            8 => self.switchover_with_loss(Lost::Candidate).await,
            9 => self.failover_to_cut_off_member().await,
            10 | 11 => self.promotion_without_dcs(kind == 11).await,
            12 if has_archive => self.failover_with_slow_archive().await,
            13 if self.options.preset == Preset::Init => self.crash_after_bulk_load().await,
            2 | 12 => self.twin_without_identity().await,
            _ => self.restart_host_of_primary().await,
        };
        (0..self.nodes()).filter(|node| self.world.lock().nodes[*node].off).for_each(|n| Fault::NodeLost(n).end(self));
        self.heal("a mishap", HEAL_BOUND).await;
        self.world.lock().faults = false;
    }

    fn any_standby(&self, primary: usize) -> usize {
        (primary + self.world.lock().rng.usize(1..self.nodes())) % self.nodes()
    }

    /// Only the primary's host is lost, so nothing justifies a further wait.
    async fn expect_prompt_failover(&self, primary: usize, extra: Duration) {
        Fault::NodeLost(primary).begin(self);
        let bound = self.world.lock().ttl + PROMPT_FAILOVER + extra;
        if self.wait_for(bound, || self.primary()).await.is_none() {
            self.violate(format!("no fault justifies a wait of more than {} s for a failover", bound.as_secs()));
        }
    }

    async fn drill(&self) -> Option<usize> {
        let primary = self.primary()?;
        let end = self.world.lock().nodes[primary].server.end()?;
        self.world.lock().archive_drill(end, self.world.now());
        sleep(ALL_INFORMED).await;
        Some(primary)
    }

    /// After a test restore all hosts lose power, and that of the primary is late.
    pub async fn drill_and_power_loss(&self) -> Option<()> {
        let primary = self.drill().await?;
        (0..self.nodes()).for_each(|node| Fault::NodeLost(node).begin(self));
        (0..self.nodes()).filter(|node| *node != primary).for_each(|node| Fault::NodeLost(node).end(self));
        self.wait(60_000, 90_000).await;
        Some(())
    }

    async fn drill_and_failover(&self) -> Option<()> {
        let primary = self.drill().await?;
        Fault::Restarted(self.any_standby(primary)).begin(self);
        sleep(ALL_INFORMED * 3).await;
        self.expect_prompt_failover(primary, Duration::ZERO).await;
        Some(())
    }

    pub async fn failover_without_archive(&self) -> Option<()> {
        let primary = self.primary()?;
        self.world.log("the archive is down".to_owned());
        self.world.lock().archive.is_down = true;
        self.expect_prompt_failover(primary, ARCHIVE_TIMEOUT).await;
        let streams = |node| self.world.lock().streams_from(node, self.world.now()).is_some();
        let is_ahead = |node: usize| {
            let world = self.world.lock();
            world.nodes[node].server.end().is_some_and(|end| node != primary && world.is_diverged(end))
        };
        let is_settled = || (0..self.nodes()).any(|node| streams(node) || is_ahead(node)).then_some(());
        if self.wait_for(ALL_INFORMED, is_settled).await.is_none() {
            self.violate("no standby follows the new primary while the archive is down".to_owned());
        }
        self.world.lock().archive.is_down = false;
        Some(())
    }

    /// The primary keeps running. Either it goes on committing, or a standby takes over.
    pub async fn lose_agent_and_guard(&self) -> Option<()> {
        let primary = self.primary()?;
        Fault::AgentKilled(primary).begin(self);
        self.world.lock().nodes[primary].guard = None;
        self.world.lock().nodes[primary].is_unguarded = true;
        sleep(Duration::from_secs(90)).await;
        let before = self.world.lock().commits;
        sleep(Duration::from_secs(10)).await;
        if self.world.lock().commits == before {
            self.violate("no server commits although the primary and its standbys are healthy".to_owned());
        }
        Fault::AgentKilled(primary).end(self);
        self.world.lock().nodes[primary].is_unguarded = false;
        Some(())
    }

    /// Somebody calls `pg_promote()` on a standby, and nothing repairs it until after the next change of leader.
    pub async fn stray_promotion(&self) -> Option<()> {
        let primary = self.primary()?;
        let stray = self.any_standby(primary);
        self.set_repairs(false).await;
        sleep(Duration::from_secs(15)).await;
        self.world.lock().promote_by_hand(stray, self.world.now());
        let is_synchronous = self.world.lock().promise.level == Level::NoLoss;
        if is_synchronous && self.world.lock().rng.bool() {
            self.wait(0, 12_000).await;
            Fault::NodeLost(primary).begin(self);
            self.wait(60_000, 90_000).await;
        } else {
            self.switch_over_beside(stray).await;
        }
        self.set_repairs(true).await;
        Some(())
    }

    /// Clients stop early, so that the stray member stays within `maximum_lag_on_failover`.
    async fn switch_over_beside(&self, stray: usize) {
        sleep(Duration::from_secs(3)).await;
        self.world.lock().idle = true;
        sleep(ALL_INFORMED).await;
        let state = facts(&self.world.lock(), stray, self.world.now());
        if state.is_some_and(|facts| health::code(&Target::new("/replica", ""), &facts) == 200) {
            self.violate("readers are routed to a standby that was promoted by hand".to_owned());
        }
        self.world.lock().faults = false;
        let leader = self.primary();
        if let Some(leader) = leader {
            self.request_switchover(leader, None, None).await;
        }
        self.wait_for(HEAL_BOUND, || self.primary().filter(|next| Some(*next) != leader)).await;
        let mut world = self.world.lock();
        (world.idle, world.switchover_from, world.must_have) = (false, None, None);
    }

    /// The DCS is restored to the time before a switchover, so its leader key names a standby that lags.
    pub async fn restore_dcs(&self) -> Option<()> {
        let (former, backup) = (self.primary()?, self.operator.load(TIME_LIMIT).await.ok()?);
        self.request_switchover(former, None, None).await;
        self.wait_for(HEAL_BOUND, || self.primary().filter(|next| *next != former)).await?;
        self.heal("the switchover before a restore", HEAL_BOUND).await;
        Fault::StreamStalled(former).begin(self);
        self.wait(0, 20_000).await;
        let primary = self.primary()?;
        let written = self.world.lock().nodes[primary].server.end()?;

        Fault::StoreDown.begin(self);
        self.world.log("the DCS is restored".to_owned());
        self.operator.delete_cluster(TIME_LIMIT).await.unwrap();
        self.world.lock().note_wipe();
        self.write_config().await;
        self.operator.initialize(backup.system_id(), true, TIME_LIMIT).await.unwrap();
        self.world.lock().published.lacks_system_id = false;
        self.operator.write_status(&backup.status, TIME_LIMIT).await.unwrap();
        self.operator.write_history(&backup.history.as_deref().cloned().unwrap_or_default(), TIME_LIMIT).await.unwrap();
        let timeline = TimelineState { revision: None, ..backup.timeline_state.clone() };
        self.operator.write_timeline(&timeline, TIME_LIMIT).await.unwrap();
        if !backup.sync.is_empty() {
            self.operator.write_sync(&SyncState { revision: None, ..backup.sync.clone() }, TIME_LIMIT).await.unwrap();
        }
        let inner = self.client_of(former);
        let session = FaultyDcs { inner, world: Arc::clone(&self.world), node: former, grants_twice: false };
        self.world.lock().nodes[former].store.cut = false;
        session.acquire_leader(TIME_LIMIT).await.ok();
        Fault::StoreDown.end(self);

        sleep(Duration::from_secs(15)).await;
        Fault::StreamStalled(former).end(self);
        let next = self.wait_for(HEAL_BOUND * 2, || self.primary()).await?;
        let end = self.world.lock().nodes[next].server.end()?;
        if !self.world.lock().wal.contains(end, written) {
            self.violate("a restored DCS has cost commits of a healthy primary".to_owned());
        }
        Some(())
    }

    /// The host is back well within `ttl`.
    async fn restart_host_of_primary(&self) -> Option<()> {
        let primary = self.primary().filter(|_| self.config()["ttl"] == 30)?;
        Fault::NodeLost(primary).begin(self);
        self.wait(500, 5_000).await;
        Fault::NodeLost(primary).end(self);
        if self.wait_for(HEAL_BOUND, || self.primary()).await != Some(primary) {
            self.violate("no fault justifies the failover after a restart within the lease".to_owned());
        }
        Some(())
    }
}
