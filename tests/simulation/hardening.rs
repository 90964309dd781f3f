//! `patronictl harden` begins at any moment of the faults, with the real plan. Further faults can come between a check
//! and its write. Afterwards the operator reverses the change, and begins again.

use super::model_config::{NO_SYNC, SyncSettings};
use super::model_peers::{facts, status_response};
use super::run::{Cluster, HEAL_BOUND, TIME_LIMIT};
use super::world::DEFAULT_TTL;
use patroni::cluster::defaults::{Protection, Setting, tree};
use patroni::cluster::{Cluster as Stored, Member};
use patroni::diagnosis::doctor::MemberReport;
use patroni::diagnosis::harden::{Effect, Survey, Verdict, effect, may_undo, plan, reversed};
use patroni::reports::{Checkup, Protections, Receipts, ServerCheckup};
use patroni::types::Lsn;
use serde_json::{Map, Value};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::sleep;

/// The model has no sockets, and its members rewind from the start.
const STEPS: [Protection; 6] = [
    Protection::StrictFailover,
    Protection::Failsafe,
    Protection::Quorum,
    Protection::Strict,
    Protection::CrashRecovery,
    Protection::ShortLease,
];
const LOOK: Duration = Duration::from_secs(1);

impl Cluster {
    pub async fn harden_again_and_again(&self) -> Option<()> {
        let end = self.world.now() + self.options.length;
        let before = self.config();
        while self.world.now() < end && self.world.lock().violations.is_empty() {
            let has_healed = Cell::new(false);
            let faults = async {
                self.wait(0, 30_000).await;
                self.episode_of_faults().await;
                has_healed.set(true);
            };
            let attempts = async {
                self.wait(0, 40_000).await;
                while !has_healed.get() && self.harden().await.is_err() {
                    self.wait(1_000, 5_000).await;
                }
            };
            tokio::join!(faults, attempts);
            self.harden_healthy_cluster().await;
            self.episode_of_faults().await;
            self.world.lock().ttl = DEFAULT_TTL;
            self.world.log("operator reverses the hardening".to_owned());
            self.note_settings(&before);
            self.operator.write_config(&before, None, TIME_LIMIT).await.ok()?;
            self.heal("the former settings", HEAL_BOUND).await;
            self.wait(30_000, 60_000).await;
        }
        Some(())
    }

    async fn episode_of_faults(&self) {
        let kind = self.world.lock().rng.u32(0..6);
        match kind {
            0..3 => self.harm().await,
            3 => self.harm_in_switchover().await,
            _ => self.lose_primary_after_standby().await,
        }
    }

    /// It must succeed soon, and without a failover.
    async fn harden_healthy_cluster(&self) {
        self.heal("the faults", HEAL_BOUND).await;
        sleep(DEFAULT_TTL * 2).await;
        self.heal("the time before hardening", HEAL_BOUND).await;
        let (promotions, deadline) = (self.world.lock().promotions, self.world.now() + HEAL_BOUND * 5);
        while let Err(reason) = self.harden().await {
            if self.world.now() > deadline {
                return self.violate(format!("a healthy cluster was not hardened: {reason}"));
            }
            self.wait(1_000, 3_000).await;
        }
        self.heal("hardening", HEAL_BOUND).await;
        if self.world.lock().promotions != promotions {
            self.violate("hardening has caused a failover".to_owned());
        }
    }

    async fn harden(&self) -> Result<(), String> {
        for step in STEPS {
            let stored = self.operator.load(TIME_LIMIT).await.map_err(|error| error.to_string())?;
            let verdicts = plan(&self.survey(&stored), &[step]).map_err(|reasons| reasons.concat())?;
            match verdicts.into_iter().find(|(it, _)| *it == step).unwrap().1 {
                Verdict::InForce => {}
                Verdict::Change(settings) => self.take(step, &stored, &settings).await?,
                other => return Err(format!("{step}: {other:?}")),
            }
        }
        Ok(())
    }

    async fn take(&self, step: Protection, checked: &Stored, settings: &[Setting]) -> Result<(), String> {
        self.wait(0, 10_000).await;
        self.world.log(format!("operator hardens: {step}"));
        self.change(checked, settings).await?;
        let deadline = self.world.now() + HEAL_BOUND;
        loop {
            sleep(LOOK).await;
            let stored = self.operator.load(TIME_LIMIT).await.map_err(|error| error.to_string())?;
            let survey = self.survey(&stored);
            let effect = effect(step, &survey);
            if effect == Effect::Seen {
                return Ok(());
            }
            if effect == Effect::CommitsHang || self.world.now() > deadline {
                if may_undo(step, &effect, checked.leader_name().unwrap().as_str(), &survey) {
                    self.world.log(format!("operator takes {step} back"));
                    self.change(&stored, &reversed(&checked.config.as_ref().unwrap().data, settings)).await?;
                }
                return Err(format!("{step}: {effect:?}"));
            }
        }
    }

    async fn change(&self, stored: &Stored, settings: &[Setting]) -> Result<(), String> {
        let config = stored.config.as_ref().unwrap();
        let mut data = (*config.data).clone();
        patroni::config::patch(&mut data, &tree(settings));
        self.operator
            .write_config(&data, Some(config.revision), TIME_LIMIT)
            .await
            .map_err(|error| error.to_string())?;
        self.note_settings(&data);
        Ok(())
    }

    /// Tells the checker what the cluster promises from now on.
    fn note_settings(&self, data: &Map<String, Value>) {
        let sync = SyncSettings::of(data);
        let sync = if sync.on() { SyncSettings { placeholder: sync.strict, ..sync } } else { NO_SYNC };
        self.sync.set(sync);
        let mut world = self.world.lock();
        world.promise.request(sync);
        world.failsafe.on = data.get("failsafe_mode") == Some(&Value::Bool(true));
    }

    fn survey<'a>(&self, stored: &'a Stored) -> Survey<'a> {
        let members = stored.members.iter().map(|member| self.report(member)).collect();
        let probes = stored.members.iter().map(|member| (member.name.to_string(), Ok(Vec::new()))).collect();
        Survey { cluster: stored, members, probes, receipts: self.receipts(stored).ok_or_else(String::new) }
    }

    /// No connected standby counts as lagging, which is harder on the agents than the real test.
    fn receipts(&self, stored: &Stored) -> Option<Receipts> {
        let leader = self
            .primary()
            .filter(|node| stored.leader_name().is_some_and(|it| *it == self.world.lock().name(*node).as_str()))?;
        let world = self.world.lock();
        facts(&world, leader, self.world.now())?;
        let (list, connections) = (world.list(leader, self.world.now()), world.connections(leader, self.world.now()));
        let confirmed = connections.iter().map(|connection| world.name(connection.name)).collect();
        Some(Receipts { confirmed, commits_hang: world.confirmed(&list, &connections, Lsn(0)).is_none() })
    }

    fn report<'a>(&self, member: &'a Member) -> MemberReport<'a> {
        let node = (0..self.nodes()).find(|node| member.name == self.world.lock().name(*node).as_str()).unwrap();
        let status = status_response(&self.world, node).map(|body| serde_json::from_slice(&body).unwrap());
        let world = self.world.lock();
        let checkup = facts(&world, node, self.world.now()).map(|facts| {
            let list = world.status(node, self.world.now()).map(|status| status.synchronous_standby_names);
            let settings = list.map(|list| ("synchronous_standby_names".to_owned(), list)).into_iter().collect();
            let protections = Some(Protections::of(&facts.snapshot.settings.global, "etcd3", &[].into(), &settings));
            Checkup {
                time: self.world.clock.wall(),
                store_seconds: Some(0.01),
                store_slowest_seconds: None,
                store: Some("etcd3".to_owned()),
                watchdog_required: false,
                watchdog_failed: false,
                watchdog_unstoppable: false,
                server: ServerCheckup { settings, protections, ..ServerCheckup::default() },
            }
        });
        MemberReport { member, status, checkup, shown: None, clock: None }
    }
}
