//! The operator's commands, as the manual describes them.

use super::{Layout, Run, SCOPES, keys};
use crate::faults::Fault;
use crate::faulty_dcs::FaultyDcs;
use crate::model_config::{Preset, REMOVE_DIVERGED};
use crate::model_peers::api_address;
use crate::run::TIME_LIMIT;
use patroni::cluster::operation::{Direction, OtherCluster, RemoteServer, RestoreStep, Side, SwitchStep, UpgradeStep};
use patroni::cluster::{Cluster, Operation};
use patroni::dcs::{Dcs, FailoverRequest};
use patroni::ha::operation::switch::SwitchRequest;
use patroni::ha::operation::{self, Action, OperationRequest, Situation};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub(super) type Snapshot = BTreeMap<String, String>;

impl Run {
    pub(super) async fn load(&self, cluster: usize) -> Arc<Cluster> {
        self.clients[cluster].load_now(TIME_LIMIT).await.unwrap()
    }

    pub(super) fn nodes_of(&self, cluster: usize) -> Vec<usize> {
        (0..self.nodes()).filter(|node| self.world.lock().cluster_of(*node) == cluster).collect()
    }

    pub(super) async fn set_up(&self) {
        let is_enrolled =
            self.layout == Layout::Enrolled || self.options.preset == Preset::Init && self.layout != Layout::Pair;
        if is_enrolled {
            self.init_host();
        }
        self.start_agent(0);
        self.wait(30_000, 40_000).await;
        self.configure(0).await;
        for node in 1..self.nodes() {
            match is_enrolled {
                true => self.join_host(node).await.unwrap(),
                false => self.start_agent(node),
            }
            self.wait(30_000, 40_000).await;
        }
        self.configure(0).await;
    }

    /// Writes the configuration with which this cluster has the primary. For a pair, this is `promote-cluster`.
    async fn configure(&self, primary: usize) {
        for (cluster, client) in self.clients.iter().enumerate() {
            let mut config = self.config();
            if self.options.preset == Preset::Patroni {
                config["postgresql"][REMOVE_DIVERGED] = true.into();
            }
            if cluster != primary {
                config.insert("standby_cluster".into(), json!({"host": "x,y", "primary_slot_name": SCOPES[cluster]}));
            } else if self.layout == Layout::Pair {
                config.insert("slots".into(), json!({SCOPES[1 - cluster]: {"type": "physical"}}));
            }
            client.write_config(&config, None, TIME_LIMIT).await.unwrap();
        }
    }

    pub(super) fn major(&self) -> Option<u32> {
        let primary = self.primary()?;
        self.world.lock().data_dir(primary).major()
    }

    /// `None`: it was refused.
    pub(super) async fn begin(&self, cluster: usize, requested: &OperationRequest) -> Option<()> {
        let (mut state, now) = (self.load(cluster).await, self.world.clock.wall());
        if self.layout == Layout::Backups {
            // The agents do not get the section, because the model has no pgBackRest.
            let config = Arc::make_mut(&mut state).config.as_mut()?;
            Arc::make_mut(&mut config.data).insert("backup".into(), json!({"repo": "/backups"}));
        }
        let global = state.global().0;
        let situation = Situation {
            cluster: &state,
            global: &global,
            major: self.major(),
            is_citus: false,
            standby_names: "",
            now,
        };
        let given = if let OperationRequest::Switch(requested) = requested { requested.id.clone() } else { None };
        let record = operation::begin(&situation, requested, given.unwrap_or(now.to_string()), "operator".to_owned());
        if record.is_ok() {
            let accepted = &mut self.world.lock().operations.accepted;
            (accepted.is_irreversible, accepted.is_record_stale) = (false, false);
        }
        self.world.log(format!("operator begins {:?}", record.as_ref().map(Operation::summary)));
        self.clients[cluster].write_operation(&record.ok()?, TIME_LIMIT).await.ok().map(drop)
    }

    pub(super) async fn begin_switch(&self, source: usize) -> Option<()> {
        let id = Some(self.world.clock.wall().to_string());
        for (cluster, side) in [(1 - source, Side::Target), (source, Side::Source)] {
            let server = |node: usize| RemoteServer {
                host: format!("10.0.0.{}", node + 1),
                port: 5432,
                api_url: format!("http://{}/patroni", api_address(node)),
            };
            let servers = self.nodes_of(1 - cluster).into_iter().map(server).collect();
            let (other, slot) =
                (OtherCluster { name: SCOPES[1 - cluster].into(), servers }, Some(SCOPES[source].into()));
            self.begin(
                cluster,
                &OperationRequest::Switch(SwitchRequest { side, other, slot, id: id.clone(), check_only: false }),
            )
            .await?;
        }
        Some(())
    }

    /// `None`: it was refused.
    pub(super) async fn act(&self, cluster: usize, action: Action) -> Option<()> {
        let state = self.load(cluster).await;
        let step = state.running_operation().and_then(Operation::restore).map(|restore| restore.step);
        let next = operation::act(&state, action);
        self.world.log(format!("operator asks for {action:?}: {:?}", next.as_ref().map(Operation::summary)));
        let next = next.ok()?;
        self.clients[cluster].write_operation(&next, TIME_LIMIT).await.ok()?;
        let accepted = &mut self.world.lock().operations.accepted;
        if let Some(upgrade) = next.upgrade() {
            accepted.rollback = upgrade.step == UpgradeStep::Rollback || upgrade.direction == Direction::RolledBack;
            accepted.aborted_rollback |= upgrade.gives_up_rollback;
        }
        if let Some(restore) = next.restore() {
            let is_withdrawn = action != Action::Finish && !next.is_running();
            accepted.restore = restore.is_confirmed && !is_withdrawn || accepted.restore && accepted.is_record_stale;
            accepted.rollback |= restore.is_rollback;
            accepted.interrupts_install |= restore.is_rollback && step == Some(RestoreStep::Install);
            accepted.has_no_data |= accepted.interrupts_install && action == Action::Abort;
        }
        accepted.other_cluster |= next.switch().is_some_and(|switch| switch.step == SwitchStep::Promote);
        Some(())
    }

    /// Empties the data directory, or replaces the disk.
    pub(super) fn reinitialize(&self, node: usize) {
        Fault::DiskReplaced(node).begin(self);
        Fault::DiskReplaced(node).end(self);
    }

    /// The running standby with the most WAL.
    fn best_standby(&self) -> Option<usize> {
        let (world, now) = (self.world.lock(), self.world.now());
        let standbys = (0..world.nodes.len())
            .filter(|node| world.nodes[*node].server.is_standby(now) && !world.is_reporting(*node));
        standbys.max_by_key(|node| world.nodes[*node].server.end().map(|end| (end.branch.0, end.lsn)))
    }

    /// Tries the documented commands for a cluster without a primary, the least harmful first.
    pub(super) async fn rescue(&self) {
        let has_helped = async || self.wait_for(Duration::from_secs(150), || self.primary()).await.is_some();
        let has_recovered = self.world.lock().recover_store(self.world.now());
        if has_recovered && has_helped().await {
            return;
        }
        for action in [Action::Abort, Action::Rollback] {
            for cluster in (0..self.clients.len()).rev() {
                if self.act(cluster, action).await.is_some() && has_helped().await {
                    return;
                }
            }
            let Some(best) = self.best_standby() else { continue };
            let (cluster, name) = (usize::from(!self.nodes_of(0).contains(&best)), self.world.lock().name(best));
            if self.layout == Layout::Pair {
                self.world.log(format!("operator promotes the cluster of {name}"));
                self.world.lock().operations.accepted.other_cluster = true;
                self.configure(cluster).await;
            }
            self.world.log(format!("operator fails over to {name}"));
            self.world.lock().operations.accepted.failover = true;
            let request = FailoverRequest { candidate: Some(name), ..FailoverRequest::default() };
            self.clients[cluster].write_failover(&request, None, TIME_LIMIT).await.unwrap();
            if has_helped().await {
                return;
            }
        }
        self.violate("the cluster is stranded: no documented command leads to a primary".to_owned());
    }

    /// Replaces a cluster's keys with those of a snapshot. Without one, only the configuration returns, as it does
    /// from the agents' cache files.
    pub(super) async fn reset_dcs(&self, cluster: usize, snapshot: Option<&Snapshot>) {
        let (keys, now) = (keys(cluster), self.store.entries());
        let is_own = |key: &&String| key.starts_with(&keys.prefix());
        let how = snapshot.map_or("wiped".to_owned(), |all| {
            let record = all.get(&keys.key("operation")).map(|text| serde_json::from_str::<Operation>(text).unwrap());
            format!("restored to {:?}", record.map(|record| (record.summary(), record.id)))
        });
        self.world.log(format!("the DCS of {} is {how}", SCOPES[cluster]));
        {
            let accepted = &mut self.world.lock().operations.accepted;
            (accepted.failover, accepted.is_record_stale) = (true, accepted.is_irreversible && snapshot.is_some());
        }
        self.nodes_of(cluster).into_iter().for_each(|node| self.world.lock().forfeit_lease(node));
        now.keys().filter(is_own).filter(|key| **key != keys.key("config")).for_each(|key| self.store.delete(key));
        let Some(snapshot) = snapshot else { return };
        for key in
            snapshot.keys().filter(is_own).filter(|key| **key != keys.key("leader") && !key.contains("/members/"))
        {
            self.store.put(key, &snapshot[key]);
        }
        // etcd restores leases too.
        let holder = snapshot.get(&keys.key("leader")).and_then(|name| self.world.lock().find(name));
        if let Some(node) = holder.filter(|_| self.draw_below(2) == 0) {
            let (inner, world) = (self.client_of(node), Arc::clone(&self.world));
            FaultyDcs { inner, world, node, grants_twice: false }.acquire_leader(TIME_LIMIT).await.ok();
        }
    }

    /// Waits for a random number of changes of the records, so that short steps are hit as often as long ones.
    pub(super) async fn await_some_step(&self) {
        let writes = || self.world.lock().operations.writes;
        let is_upgrade = self.load(0).await.operation.as_ref().is_some_and(|record| record.upgrade().is_some());
        let others = if self.layout == Layout::Backups { 22 } else { 10 };
        let wanted = writes() + self.draw_below(if is_upgrade { 28 } else { others }) as u64;
        self.wait_for(Duration::from_secs(120), || (writes() >= wanted).then_some(())).await;
        sleep(Duration::from_millis([0, 50, 500, 2000][self.draw_below(4)])).await;
    }
}
