//! Operator actions and checks for synchronous replication.

use super::faults::Fault;
use super::model_config::{Preset, REMOVE_DIVERGED, SyncSettings};
use super::run::{Cluster, HEAL_BOUND, STEP, TIME_LIMIT};
use super::world::DEFAULT_TTL;
use patroni::ha::sync::names;
use serde_json::{Map, Value};
use std::time::Duration;
use tokio::time::sleep;

/// The largest lag of a standby that counts as caught up.
const SMALL_LAG: u64 = 512 * 1024;
/// The time for a standby to catch up before it is added to the key.
pub const CATCH_UP: Duration = Duration::from_secs(60);

impl Cluster {
    /// A standby falls behind or goes down. It returns about when the primary is lost, and the third member may be lost
    /// too.
    pub async fn lose_primary_after_standby(&self) {
        let Some(leader) = self.primary() else { return };
        let (other, kind) = {
            let mut world = self.world.lock();
            world.faults = true;
            ((leader + world.rng.usize(1..self.nodes())) % self.nodes(), world.rng.u32(0..16))
        };
        let away = if kind & 1 == 0 { Fault::Lagging(other) } else { Fault::NodeLost(other) };
        away.begin(self);
        self.wait(5_000, 40_000).await;
        let early = kind & 2 == 0;
        if early {
            away.end(self);
            self.wait(0, 15_000).await;
        }
        let lost = (0..self.nodes()).filter(|n| *n == leader || kind & 4 == 0 && *n != other);
        let lost: Vec<Fault> = lost.map(Fault::NodeLost).collect();
        lost.iter().for_each(|fault| fault.begin(self));
        self.wait(0, 10_000).await;
        if !early {
            away.end(self);
        }
        self.wait(5_000, 60_000).await;
        lost.iter().for_each(|fault| fault.end(self));
        if kind & 8 == 0 {
            self.lose_next_primary().await;
        }
        self.heal("a standby and the primary were away", HEAL_BOUND).await;
        self.world.lock().faults = false;
    }

    /// The next leader is lost soon after it takes over.
    async fn lose_next_primary(&self) {
        for _ in 0..300 {
            if self.primary().is_some() {
                break;
            }
            sleep(STEP).await;
        }
        self.wait(0, 8_000).await;
        let Some(next) = self.primary() else { return };
        let lost = Fault::NodeLost(next);
        lost.begin(self);
        self.wait(5_000, 60_000).await;
        lost.end(self);
    }

    /// Waits until every standby is near the primary, so that each may take over.
    pub async fn catch_up(&self) {
        for _ in 0..1500 {
            let near = {
                let world = self.world.lock();
                let ends = || world.nodes.iter().take(world.members()).filter_map(|n| n.server.end().map(|e| e.lsn.0));
                ends().max().zip(ends().min()).is_some_and(|(most, least)| most - least < SMALL_LAG)
            };
            if near {
                return;
            }
            sleep(STEP).await;
        }
    }

    /// The dynamic configuration without `pause`.
    pub fn config(&self) -> Map<String, Value> {
        let section = self.world.lock().standby.section;
        let mut data = self.world.lock().first_config(section);
        if self.options.preset == Preset::Patroni {
            self.sync.get().into_config(&mut data);
        }
        if let Some(ttl) = self.short_ttl.get() {
            super::model_config::shorten(&mut data, ttl);
        }
        if self.world.lock().lacks_repairs {
            data["postgresql"]["use_pg_rewind"] = false.into();
        } else if self.options.wipes {
            data["postgresql"][REMOVE_DIVERGED] = true.into();
        }
        data
    }

    /// A diverged member that may have the last copy of commits keeps its data until the operator reinitializes it.
    pub async fn discard_kept_data(&self) {
        let may_be_kept = {
            let world = self.world.lock();
            self.options.wipes
                || self.options.dense
                || world.has_promotion_by_hand
                || world.maintenance.had_manual_failover
        };
        for node in (0..self.nodes()).filter(|_| may_be_kept) {
            let name = self.world.lock().name(node);
            let needs_copy = super::checked_rules::keeps_data(&name) || self.world.lock().is_on_undetected_twin(node);
            if needs_copy && self.primary().is_some_and(|primary| primary != node) {
                self.world.log(format!("operator reinitializes {name}"));
                Fault::DiskReplaced(node).begin(self);
                Fault::DiskReplaced(node).end(self);
                sleep(STEP).await;
            }
        }
    }

    /// Turns pg_rewind and the removal of diverged data directories on or off.
    pub async fn set_repairs(&self, are_on: bool) {
        self.world.log(format!("operator wants repairs: {are_on}"));
        self.world.lock().lacks_repairs = !are_on;
        self.write_config().await;
    }

    /// Changes `ttl` at run time, mostly to a short one.
    pub async fn change_ttl(&self) {
        let ttl = self.world.lock().rng.choice([Some(3), Some(3), Some(3), Some(5), Some(10), None]).flatten();
        self.short_ttl.set(ttl);
        // Until the cluster has healed, members may have either value.
        self.world.lock().ttl = DEFAULT_TTL;
        self.world.log(format!("operator wants a short ttl of {ttl:?}"));
        self.operator.write_config(&self.config(), None, TIME_LIMIT).await.unwrap();
    }

    /// Changes the synchronous mode at run time.
    pub async fn change_sync(&self) {
        let requested = self.draw_sync();
        self.set_sync(requested).await;
        self.heal("another synchronous mode", HEAL_BOUND).await;
    }

    /// Sets the mode without waiting for the members to apply it.
    pub async fn set_sync(&self, requested: SyncSettings) {
        self.sync.set(requested);
        self.world.log(format!("operator wants {requested:?}"));
        self.world.lock().promise.request(requested);
        self.write_config().await;
    }

    /// Writes the dynamic configuration.
    pub async fn write_config(&self) {
        if let Err(error) = self.operator.write_config(&self.config(), None, TIME_LIMIT).await {
            self.violate(format!("the operator failed: {error}"));
        }
    }

    /// Members that a switchover may name.
    pub async fn candidates(&self, leader: usize) -> Vec<String> {
        if self.sync.get().on() {
            return self.operator.load(TIME_LIMIT).await.map(|c| c.sync.sync_standby.clone()).unwrap_or_default();
        }
        let world = self.world.lock();
        (0..world.members()).filter(|n| *n != leader).map(|n| world.name(n)).collect()
    }

    /// Checks the `sync` key and `synchronous_standby_names` of a cluster in which all standbys stream.
    pub async fn sync_settled(&self) -> Result<(), String> {
        let requested = self.sync.get();
        let state = self.operator.load(TIME_LIMIT).await.map_err(|e| e.to_string())?.sync.clone();
        let Some(leader) = self.primary() else { return Err("no leader".to_owned()) };
        let world = self.world.lock();
        let list = world.nodes[leader].server.data.as_ref().map(|d| d.sync_names.clone()).unwrap_or_default();
        let Ok(listed) = names::parse(&list) else { return Err(format!("an unreadable list {list}")) };
        let (waits, voters, preferred) = world.expected_standbys(requested, leader);
        let chosen = preferred.iter().filter(|name| state.sync_standby.contains(name)).count();
        if chosen < voters.min(preferred.len()) {
            return Err(format!("the sync key names {:?} although {preferred:?} are preferred", state.sync_standby));
        }
        let key = (state.leader, state.sync_standby.len(), state.quorum as usize);
        let wanted = (requested.on().then(|| world.name(leader)), voters, voters - waits);
        let same = listed.names == state.sync_standby.iter().collect();
        if (key.clone(), listed.num, same) == (wanted.clone(), waits, true) {
            return Ok(());
        }
        Err(format!("the sync key is {key:?} instead of {wanted:?}, the list '{list}'"))
    }
}
