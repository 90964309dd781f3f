//! The episodes of a run: faults, switchovers and pauses. The cluster must recover after each.

use super::faults::Fault;
use super::run::{Cluster, HEAL_BOUND, STEP, StandbySetup, StoreSetup, TIME_LIMIT};
use super::sequences::Sequence;
use patroni::dcs::FailoverRequest;
use std::time::Duration;
use tokio::time::sleep;

impl Cluster {
    pub(super) async fn episode(&self) {
        if self.options.returns_only {
            return self.lose_successor().await;
        }
        if self.draws_maintenance() {
            return self.events_in_a_pause().await;
        }
        if self.is_enrolled() && self.world.lock().rng.u32(0..5) == 0 {
            return self.destroy_host().await;
        }
        if self.options.dense {
            return self.dense_episode().await;
        }
        // The other episodes need three members, and an operator who reaches the DCS whatever has happened to them.
        if matches!(self.options.store, StoreSetup::Raft | StoreSetup::WithWitness) {
            let switches = self.world.lock().rng.u32(0..4) == 0;
            return if switches { self.switchover().await } else { self.harm().await };
        }
        if self.options.failsafe && self.world.lock().rng.u32(0..4) == 0 {
            return self.outage().await;
        }
        if self.options.sites && self.world.lock().rng.u32(0..4) == 0 {
            return self.lose_site().await;
        }
        let synchronous = self.options.synchronous.then(|| self.world.lock().rng.u32(0..6));
        match synchronous {
            Some(0) => return self.change_sync().await,
            Some(1 | 2) => return self.lose_primary_after_standby().await,
            _ => {}
        }
        let is_primary_cluster = !self.world.lock().standby.section;
        let extra = self.world.lock().rng.u32(0..16);
        match extra {
            0..=2 if is_primary_cluster => return self.events_in_a_row().await,
            3 if is_primary_cluster => return self.lose_primary_as_predicted().await,
            4..=7 if self.options.standby == StandbySetup::Never => return self.mishap().await,
            _ => {}
        }
        let turns = self.options.standby != StandbySetup::Never;
        let kinds = if turns { 14 } else { 12 };
        let kind = self.world.lock().rng.u32(0..kinds);
        match kind {
            10.. if turns => self.turn().await,
            10.. => self.lose_successor().await,
            0..=5 => self.harm().await,
            6..=7 => self.switchover().await,
            8 => self.harm_in_switchover().await,
            _ => self.pause().await,
        }
    }

    async fn dense_episode(&self) {
        let turns = self.options.standby != StandbySetup::Never;
        let (kind, sequence) = {
            let rng = &mut self.world.lock().rng;
            (rng.u32(0..8), rng.choice(Sequence::ALL).unwrap())
        };
        match kind {
            0..3 if turns => self.turn().await,
            _ if turns => self.harm().await,
            0 if self.options.synchronous => self.change_sync().await,
            0..3 => drop(self.run_sequence(sequence).await),
            _ => self.events_in_a_row().await,
        }
    }

    /// One to three faults at once or after each other.
    pub(super) async fn harm(&self) {
        self.world.lock().faults = true;
        let mut faults = Vec::new();
        let many = self.world.lock().rng.usize(1..=3);
        for _ in 0..many {
            faults.push(self.draw());
            faults[faults.len() - 1].begin(self);
            self.wait(0, 15_000).await;
        }
        self.wait(1_000, 90_000).await;
        for fault in &faults {
            fault.end(self);
        }
        self.heal("faults", HEAL_BOUND).await;
        self.world.lock().faults = false;
    }

    pub fn draw(&self) -> Fault {
        let primary = self.leader();
        let mut world = self.world.lock();
        let nodes = world.members();
        loop {
            let fault = match &self.fault_kinds {
                Some(kinds) => kinds.next(&mut world.rng, nodes, primary),
                None => Fault::draw(&mut world.rng, nodes, primary),
            };
            // The last copy of the data is not thrown away.
            let spared = match fault {
                Fault::DiskReplaced(node) | Fault::Reinitialized(node) => {
                    let now = self.world.now();
                    let leads = |n: &usize| world.nodes[*n].server.writable(now) && world.has_lease(*n, now);
                    let leader = (0..nodes).find(leads);
                    // A known limit: a member without data runs initdb if the DCS has no system identifier.
                    leader.is_none_or(|l| l == node) || world.published.lacks_system_id
                }
                Fault::Restored(node) => !world.can_restore(node, self.world.now()),
                _ => false,
            };
            if !spared {
                return fault;
            }
        }
    }

    /// Waits until the DCS lists every member again. Member keys may have expired in an outage.
    pub(super) async fn members_known(&self) {
        for _ in 0..150 {
            if self.operator.load(TIME_LIMIT).await.is_ok_and(|c| c.members.len() == self.nodes()) {
                return;
            }
            sleep(STEP).await;
        }
        let now = self.world.now();
        self.world.lock().violate(now, "a member did not come back to the store".to_owned());
    }

    /// A switchover in a healthy cluster must succeed.
    async fn switchover(&self) {
        self.members_known().await;
        self.catch_up().await;
        // A leader whose server was frozen may have stepped down since.
        self.heal("the time before a switchover", HEAL_BOUND).await;
        let delay = {
            let mut world = self.world.lock();
            (world.rng.u32(0..3) == 0).then(|| world.span(5_000, 40_000))
        };
        let Some(leader) = self.ask_for_switchover(delay).await else { return };
        if let Some(delay) = delay {
            // The leader may not have renewed its lease since the last fault.
            let may_expire = {
                let world = self.world.lock();
                self.world.now().since(world.nodes[leader].availability.without_dcs) < world.ttl
            };
            sleep(delay - STEP).await;
            if self.leader() != Some(leader) && !may_expire {
                self.violate("a scheduled switchover began before it was due".to_owned());
            }
        }
        let deadline = self.world.now() + HEAL_BOUND;
        while self.leader().is_none_or(|p| p == leader) && self.world.now() < deadline {
            sleep(STEP).await;
        }
        if self.leader().is_none_or(|p| p == leader) {
            let now = self.world.now();
            let mut world = self.world.lock();
            let name = world.name(leader);
            world.violate(now, format!("a switchover from {name} in a healthy cluster did not take place"));
        }
        self.world.lock().switchovers += 1;
        self.heal("switchover", HEAL_BOUND).await;
        self.world.lock().switchover_from = None;
    }

    /// Requests a switchover from the member that the DCS shows as the leader, as an operator does.
    pub(super) async fn ask_for_switchover(&self, delay: Option<Duration>) -> Option<usize> {
        let leader = self.leader()?;
        let name = self.world.lock().name(leader);
        let shown = self.operator.load(TIME_LIMIT).await.ok()?;
        if shown.leader_name().is_none_or(|n| n.as_str() != name) {
            return None;
        }
        let candidates = self.candidates(leader).await;
        let candidate = {
            let rng = &mut self.world.lock().rng;
            rng.bool().then(|| rng.choice(candidates)).flatten()
        };
        self.request_switchover(leader, candidate, delay).await;
        Some(leader)
    }

    pub async fn request_switchover(&self, leader: usize, candidate: Option<String>, delay: Option<Duration>) {
        let name = {
            let mut world = self.world.lock();
            (world.switchover_from, world.must_have) = (Some(leader), None);
            world.name(leader)
        };
        let scheduled_at = delay.map(|delay| self.time_in(delay));
        self.request(FailoverRequest { leader: Some(name), candidate, scheduled_at, ..FailoverRequest::default() })
            .await;
    }

    pub(super) async fn harm_in_switchover(&self) {
        self.world.lock().faults = true;
        self.ask_for_switchover(None).await;
        self.wait(0, 5_000).await;
        let fault = self.draw();
        self.world.lock().is_primary_healthy =
            matches!(fault, Fault::StreamStalled(_) | Fault::Lagging(_) | Fault::LinkCut(..) | Fault::PeersSlow);
        fault.begin(self);
        self.wait(1_000, 60_000).await;
        fault.end(self);
        self.heal("faults in a switchover", HEAL_BOUND).await;
        let mut world = self.world.lock();
        world.is_primary_healthy = false;
        world.faults = false;
        world.switchover_from = None;
        world.must_have = None;
    }

    /// In maintenance mode no server is promoted, started or stopped.
    async fn pause(&self) {
        self.set_pause(true).await;
        self.wait(40_000, 60_000).await;
        let before = self.world.lock().promotions;
        let node = self.world.lock().rng.usize(0..3);
        let what = self.world.lock().rng.u32(0..4);
        let fault = match what {
            0 => Some(Fault::AgentKilled(node)),
            1 => Some(Fault::AgentStopped(node)),
            2 => Some(Fault::PostgresKilled(node)),
            _ => None,
        };
        if let Some(fault) = &fault {
            fault.begin(self);
            self.wait(1_000, 120_000).await;
            fault.end(self);
        }
        self.wait(1_000, 60_000).await;
        let now = self.world.now();
        if self.world.lock().promotions != before {
            self.world.lock().violate(now, "a member was promoted in pause".to_owned());
        }
        self.set_pause(false).await;
        self.heal("pause", HEAL_BOUND).await;
    }

    pub async fn set_pause(&self, pause: bool) {
        let mut data = self.config();
        if pause {
            data.insert("pause".to_owned(), true.into());
        }
        self.world.log(format!("pause: {pause}"));
        let now = self.world.now();
        let result = self.operator.write_config(&data, None, TIME_LIMIT).await;
        let mut world = self.world.lock();
        if let Err(error) = result {
            world.violate(now, format!("the operator failed: {error}"));
        }
        world.paused = pause;
        world.paused_since = pause.then_some(now);
        world.resumed_at = (!pause).then_some(now);
        world.nodes.iter_mut().for_each(|n| n.agent_since = now);
    }
}
