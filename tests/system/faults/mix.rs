//! A seeded mix of faults and operator actions, several in a row without waiting for the cluster to heal.
//!
//! After each round the cluster must heal without a new copy of any member, and have had one primary at a time. An
//! acknowledged row may be missing only after a takeover for which the operator had accepted loss: one in asynchronous
//! mode, or a manual failover to a member that was not synchronous.

use super::cluster::{API_PORT, Make, Mode, NODES, call, name};
use super::net::address;
use super::record::Moment;
use super::scenario::{HEALTHY_TIMEOUT, Testbed};
use super::{checker, servers, store, workload};
use crate::cluster::harness::http;
use crate::cluster::harness::store::is_embedded;
use crate::common::process::kill;
use patroni::diagnosis::incident::{incidents, merge, parse_notes};
use patroni::types::Timeline;
use serde_json::{Value, json};
use std::ops::Range;
use std::thread::JoinHandle;
use std::time::Duration;

/// The seed of the short run. It has several takeovers and stays in synchronous modes.
const SEED: u64 = 220_556;
const TICK: Duration = Duration::from_millis(200);
/// After this time the leader has seen a change of the mode.
const MODE_DELAY: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
enum Event {
    Switchover,
    ScheduledSwitchover,
    Restart,
    ManualFailover,
    ModeChange,
    StalledStream,
    FrozenAgent,
    LostNode,
}

/// The events of one round, which are shuffled.
const ROUND: [Event; 9] = [
    Event::Switchover,
    Event::ScheduledSwitchover,
    Event::Restart,
    Event::ManualFailover,
    Event::ModeChange,
    Event::StalledStream,
    Event::FrozenAgent,
    Event::LostNode,
    Event::LostNode,
];

/// A fault that has not ended yet.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Damage {
    StoppedSender { node: usize, pid: u32 },
    FrozenAgent(usize),
    LostNode(usize),
}

/// A manual failover whose result is not known yet.
struct Failover {
    candidate: usize,
    requested: Moment,
    /// Whether the candidate was seen not to be synchronous while the request was pending.
    accepts_loss: bool,
    reply: JoinHandle<Option<u16>>,
}

struct Mix {
    testbed: Testbed,
    rng: fastrand::Rng,
    /// Each with the time of its repair.
    damages: Vec<(Moment, Damage)>,
    requests: Vec<JoinHandle<Option<u16>>>,
    failovers: Vec<Failover>,
    /// When the DCS accepted the mode in `testbed.cluster.make`, if it has.
    mode_set: Option<Moment>,
    /// When no synchronous mode was in force. The last period may be open.
    asynchronous: Vec<Range<Moment>>,
    /// Rows that were acknowledged from this moment on must exist.
    promised_since: Moment,
    events: Vec<String>,
}

fn key(name: &str) -> Option<Value> {
    store::key(name).map(|text| serde_json::from_str(&text).unwrap_or_default())
}

/// Whether the `sync` key shows that this node has every acknowledged commit.
fn is_synchronous(sync: &Value, node: usize) -> bool {
    let is_listed = sync["sync_standby"].as_str().is_some_and(|names| names.split(',').any(|n| n == name(node)));
    sync["leader"] == name(node) || is_listed && sync["quorum"].as_u64().unwrap_or(0) == 0
}

/// Sends a request in the background. It may be refused.
fn post(node: usize, path: &'static str, body: Value) -> JoinHandle<Option<u16>> {
    std::thread::spawn(move || {
        let reply = http::request_at((address(node), API_PORT).into(), "POST", path, Some(&body), REQUEST_TIMEOUT);
        eprintln!("{path} {body}: {reply:?}");
        reply.map(|reply| reply.code)
    })
}

impl Mix {
    fn now(&self) -> Moment {
        self.testbed.record.now()
    }

    fn is_reachable(&self, node: usize) -> bool {
        !self.damages.iter().any(|(_, damage)| [Damage::FrozenAgent(node), Damage::LostNode(node)].contains(damage))
    }

    fn reachable_node(&self) -> usize {
        (0..NODES).find(|node| self.is_reachable(*node)).unwrap_or_default()
    }

    /// Every event draws the same numbers, so a seed gives the same events whatever the cluster does.
    fn cause(&mut self, event: Event) {
        let (anyone, offset, choice) = (self.rng.usize(0..NODES), self.rng.usize(1..NODES), self.rng.u8(0..3));
        let lasts = Duration::from_millis(self.rng.u64(1000..self.testbed.cluster.make.ttl * 2000));
        let leader = self.testbed.cluster.leader().unwrap_or(anyone);
        let standby = (leader + offset) % NODES;
        let victim = if choice == 0 { standby } else { leader };
        let handover = json!({"leader": name(leader), "candidate": name(standby)});
        let (api, mut damage) = (self.reachable_node(), None);
        match event {
            Event::Switchover => self.requests.push(post(api, "/switchover", handover)),
            Event::ScheduledSwitchover => {
                let delay = if choice == 0 { Duration::from_secs(86_400) } else { lasts };
                let mut body = handover;
                body["scheduled_at"] = json!((jiff::Timestamp::now() + delay).strftime("%FT%T%.6f+00:00").to_string());
                self.requests.push(post(api, "/switchover", body));
            }
            Event::Restart => self.requests.push(post(leader, "/restart", json!({}))),
            Event::ManualFailover => {
                let accepts_loss = key("sync").is_some_and(|sync| !is_synchronous(&sync, standby));
                let (requested, reply) = (self.now(), post(api, "/failover", json!({"candidate": name(standby)})));
                self.failovers.push(Failover { candidate: standby, requested, accepts_loss, reply });
            }
            Event::ModeChange => self.change_mode(choice),
            Event::StalledStream => {
                let sql = format!("SELECT pid FROM pg_stat_replication WHERE application_name = '{}'", name(standby));
                let pid =
                    workload::ask(&self.testbed.cluster.ways(leader).socket, &sql).map(|pid| pid.parse().unwrap());
                damage = pid.inspect(|pid| kill("STOP", *pid)).map(|pid| Damage::StoppedSender { node: leader, pid });
            }
            Event::FrozenAgent => {
                self.testbed.cluster.signal_agent(victim, "STOP");
                damage = Some(Damage::FrozenAgent(victim));
            }
            Event::LostNode => {
                // The DCS needs two of the three nodes.
                self.repair(|_, damage| matches!(damage, Damage::LostNode(_)));
                self.testbed.cluster.kill_node(victim);
                damage = Some(Damage::LostNode(victim));
            }
        }
        let (now, mode) = (self.now(), self.testbed.cluster.make.mode);
        let lasting = damage.map(|damage| format!(", {damage:?} for {lasts:.1?}")).unwrap_or_default();
        let line = format!(
            "{:.3} ({now:.1?}) {event:?}: leader {leader}, standby {standby}, {mode:?}{lasting}",
            jiff::Timestamp::now()
        );
        eprintln!("{line}");
        self.events.push(line);
        self.damages.extend(damage.map(|damage| (now + lasts, damage)));
    }

    fn change_mode(&mut self, choice: u8) {
        let mode = match (self.testbed.cluster.make.mode, choice) {
            (Mode::Synchronous | Mode::Quorum, 0) => Mode::Asynchronous,
            (Mode::Synchronous, _) | (Mode::Asynchronous, 1) => Mode::Quorum,
            (Mode::Quorum | Mode::Asynchronous, _) => Mode::Synchronous,
        };
        if mode == Mode::Asynchronous && self.asynchronous.last().is_none_or(|period| period.end != Moment::MAX) {
            self.asynchronous.push(self.now()..Moment::MAX);
        }
        (self.testbed.cluster.make.mode, self.mode_set) = (mode, None);
    }

    fn repair(&mut self, is_due: impl Fn(Moment, Damage) -> bool) {
        let cluster = &mut self.testbed.cluster;
        for (_, damage) in self.damages.extract_if(.., |(at, damage)| is_due(*at, *damage)) {
            match damage {
                Damage::StoppedSender { node, pid } if cluster.network.pids(node).contains(&pid) => kill("CONT", pid),
                Damage::StoppedSender { .. } => {}
                Damage::FrozenAgent(node) => cluster.signal_agent(node, "CONT"),
                Damage::LostNode(node) => cluster.start_node(node),
            }
        }
    }

    /// Repairs what is due, repeats a change of the mode until it succeeds, and notes what the cluster promises.
    fn tick(&mut self) {
        let (now, mode) = (self.now(), self.testbed.cluster.make.mode);
        self.repair(|at, _| at <= now);
        if self.mode_set.is_none() {
            let patch = json!({"synchronous_mode": mode.setting()});
            let config = call(self.reachable_node(), API_PORT, "PATCH", "/config", Some(&patch));
            self.mode_set = (config["synchronous_mode"] == mode.setting()).then(|| self.now());
        }
        let Some(sync) = key("sync") else { return };
        let writes = self.testbed.record.accepted_since(now.saturating_sub(TICK));
        let is_in_force = mode != Mode::Asynchronous
            && self.mode_set.is_some_and(|at| at + MODE_DELAY < now)
            && sync["sync_standby"].as_str().is_some_and(|names| !names.is_empty())
            && writes.iter().any(|write| sync["leader"] == name(write.by.node));
        if let Some(period) = self.asynchronous.last_mut().filter(|period| is_in_force && period.end == Moment::MAX) {
            period.end = now;
        }
        let pending = key("failover").unwrap_or_default();
        for failover in &mut self.failovers {
            let is_pending = pending["member"] == name(failover.candidate) && pending["leader"].is_null();
            failover.accepts_loss |= is_pending && !is_synchronous(&sync, failover.candidate);
        }
    }

    fn run_until(&mut self, what: &str, seconds: u64, done: impl Fn(&Self) -> bool) {
        let end = crate::common::process::deadline(seconds);
        loop {
            self.tick();
            if done(self) {
                return;
            }
            assert!(std::time::Instant::now() < end, "waited too long for {what}\n{}", self.evidence());
            std::thread::sleep(TICK);
        }
    }

    fn round(&mut self) {
        let (mut events, began) = (ROUND, self.now());
        self.rng.shuffle(&mut events);
        for event in events {
            self.cause(event);
            let next = self.now() + Duration::from_millis(self.rng.u64(200..self.testbed.cluster.make.ttl * 800));
            self.run_until("the next event", 60, |mix| mix.now() >= next);
        }
        self.repair(|_, _| true);
        self.run_until("the replies and the mode", HEALTHY_TIMEOUT, |mix| {
            let mut replies = mix.requests.iter().chain(mix.failovers.iter().map(|failover| &failover.reply));
            mix.mode_set.is_some() && replies.all(JoinHandle::is_finished)
        });
        self.requests.clear();
        self.run_until("a healthy cluster without a pending request", HEALTHY_TIMEOUT, |mix| {
            let Some(request) = key("failover") else { return false };
            if !request["scheduled_at"].is_null() {
                call(0, API_PORT, "DELETE", "/switchover", None);
            }
            request["member"].is_null() && mix.testbed.cluster.ailment().is_none()
        });
        self.testbed.steady();
        self.tick();
        self.check();
        self.check_incidents(began);
    }

    /// Moves `promised_since` to the last takeover for which the operator had accepted loss.
    fn note_accepted_loss(&mut self) {
        let takeovers = checker::takeovers(&self.testbed.record.accepted_since(Moment::ZERO));
        let is_asynchronous = |at: &Moment| self.asynchronous.iter().any(|period| period.contains(at));
        let mut accepted: Vec<Moment> = takeovers.iter().map(|(at, _)| *at).filter(is_asynchronous).collect();
        for failover in self.failovers.drain(..) {
            let is_refused = matches!(failover.reply.join().unwrap(), Some(400..500));
            let next = takeovers.iter().find(|(at, by)| *at > failover.requested && by.node == failover.candidate);
            accepted.extend(next.filter(|_| failover.accepts_loss && !is_refused).map(|(at, _)| *at));
        }
        self.promised_since = accepted.into_iter().fold(self.promised_since, Moment::max);
    }

    fn check(&mut self) {
        self.note_accepted_loss();
        let done = self.testbed.record.done_since(self.promised_since);
        let lost = checker::lost(&done, &self.testbed.rows().1);
        assert!(lost.is_empty(), "{} acknowledged writes are lost: {:?}\n{}", lost.len(), lost[0], self.evidence());
        let accepted = self.testbed.record.accepted_since(Moment::ZERO);
        assert_eq!(checker::overlaps(&accepted), [], "two primaries\n{}", self.evidence());
        // Only a new copy repairs a data directory whose source was lost in the middle of pg_rewind.
        let interrupted = self.testbed.cluster.nodes_that_logged("pg_rewind was interrupted");
        let mut copied = self.testbed.cluster.nodes_that_logged("Removing data directory");
        copied.retain(|node| !interrupted.contains(node));
        assert!(copied.is_empty(), "nodes {copied:?} were copied again\n{}", self.evidence());
        let takeovers = checker::takeovers(&accepted);
        let mut timelines: Vec<u32> = takeovers.iter().map(|(_, by)| by.timeline).collect();
        timelines.sort_unstable();
        assert!(
            timelines.is_sorted_by(|a, b| a < b),
            "a timeline number was reused: {takeovers:?}\n{}",
            self.evidence()
        );
        eprintln!("{} writes since {:.1?} are present; timelines {timelines:?}", done.len(), self.promised_since);
    }

    /// Each takeover of this round has at most one record, and those after a lost row do not all say "none".
    fn check_incidents(&self, since: Moment) {
        let mut notes = Vec::new();
        for node in 0..NODES {
            merge(&mut notes, parse_notes(&call(node, API_PORT, "GET", "/incidents", None)["notes"]));
        }
        let all = incidents(&notes);
        let evidence = || format!("{}\n{}\n{}", json!(all), json!(notes), self.evidence());
        let takeovers = checker::takeovers(&self.testbed.record.accepted_since(since));
        for pair in takeovers.windows(2).filter(|pair| pair[0].1.node != pair[1].1.node) {
            let new = (Some(name(pair[1].1.node)), Some(Timeline(pair[1].1.timeline)));
            let records: Vec<_> = all.iter().filter(|it| (it.new_leader.clone(), it.timeline) == new).collect();
            let is_once = records.iter().skip(1).all(|it| !it.changes_leader());
            assert!(is_once, "several records for {pair:?}\n{}", evidence());
        }
        let done = self.testbed.record.done_since(since);
        for found in checker::lost(&done, &self.testbed.rows().1) {
            // Of two increments to the same value, the checker names the second, but the first is the lost one.
            let lost = done.iter().filter(|it| it.step == found.step).min_by_key(|it| it.accepted.by.timeline).unwrap();
            let mut later = all.iter().filter(|it| it.timeline > Some(Timeline(lost.accepted.by.timeline)));
            assert!(later.any(|it| it.wal_lost.text != "none"), "no record has {lost:?}\n{}", evidence());
        }
    }

    /// Each promotion leaves a copy of the current WAL segment. Those would fill the small disks after 20 timelines.
    fn recycle_wal(&self) {
        let testbed = &self.testbed;
        let run = |node, sql: &str| {
            testbed.until(sql, || workload::ask(&testbed.cluster.ways(node).socket, &format!("{sql}; SELECT 1")))
        };
        let leader = testbed.until("a leader", || testbed.cluster.leader());
        for _ in 0..6 {
            run(leader, "SELECT txid_current(), pg_switch_wal()");
        }
        run(leader, "CHECKPOINT");
        testbed.steady();
        testbed.rows();
        (0..NODES).for_each(|node| drop(run(node, "CHECKPOINT")));
    }

    fn evidence(&self) -> String {
        let cluster = &self.testbed.cluster;
        format!("{}\nnot healthy: {:?}\n{}", self.events.join("\n"), cluster.ailment(), cluster.logs())
    }
}

/// One round with a fixed seed. `PATRONI_FAULTS_MINUTES` (10 with `PATRONI_TEST_FULL`) gives more rounds and a new seed.
#[apply(system_test)]
#[needs(Network)]
fn faults_and_operator_actions_in_a_row_lose_nothing() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let minutes = number("PATRONI_FAULTS_MINUTES").or(crate::runner::is_full().then_some(10));
    let seed = number("PATRONI_FAULTS_SEED").or(minutes.map(|_| fastrand::u64(0..1_000_000))).unwrap_or(SEED);
    eprintln!("PATRONI_FAULTS_SEED={seed}");
    let ttl = number("PATRONI_FAULTS_TTL").unwrap_or(if servers::have_leases() && !is_embedded() { 6 } else { 20 });
    let make = Make { ttl, copies_diverged: false, ..Make::ours(Mode::Synchronous) };
    let testbed = Testbed::set("faults-actions", make);
    testbed.steady();
    let mut mix = Mix {
        testbed,
        rng: fastrand::Rng::with_seed(seed),
        damages: Vec::new(),
        requests: Vec::new(),
        failovers: Vec::new(),
        mode_set: Some(Moment::ZERO),
        asynchronous: Vec::new(),
        promised_since: Moment::ZERO,
        events: vec![format!("PATRONI_FAULTS_SEED={seed}")],
    };
    mix.round();
    while mix.now() < Duration::from_secs(60 * minutes.unwrap_or(0)) {
        mix.recycle_wal();
        mix.round();
    }
}
