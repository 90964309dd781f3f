//! Injects a series of faults into a cluster under load and records the outcomes.

use super::checker::{self, Found, Overlap};
use super::cluster::{Cluster, Make, Mode, NODES};
use super::kinds::{Fault, Lasts};
use super::record::{Accepted, Done, Moment, Record};
use super::workload::{self, Load, Pace};
use crate::cluster::harness::store::is_embedded;
use serde_json::json;
use std::io::Write as _;
use std::time::Duration;

const CLIENTS: u32 = 4;
/// How long the cluster runs under load before and after each fault.
const STEADY: Duration = Duration::from_secs(2);
/// How long an old primary is observed alongside a new one before the fault is repaired.
const BESIDE: Duration = Duration::from_secs(3);
/// A frozen node cannot stop its server until it thaws, and then both primaries run briefly. Writes within this time
/// are counted separately. The stop takes about 50 ms; the rest is a margin for slow machines.
const THAW: Duration = Duration::from_secs(2);
/// The timeouts for a takeover and for full recovery. They are long for the sake of slow machines.
const TAKEOVER: Duration = Duration::from_secs(90);
pub const HEALTHY_TIMEOUT: u64 = 120;

/// Concurrent faults and their duration.
#[derive(Clone, Debug)]
pub struct Trouble {
    /// Each with its delay after the previous one.
    pub faults: Vec<(Fault, Duration)>,
    pub lasts: Lasts,
}

impl From<Fault> for Trouble {
    fn from(fault: Fault) -> Self {
        Self { faults: vec![(fault, Duration::ZERO)], lasts: fault.lasts() }
    }
}

impl Trouble {
    pub fn name(&self) -> String {
        let names: Vec<&str> = self.faults.iter().map(|(fault, _)| fault.name()).collect();
        names.join(" + ")
    }
}

#[derive(Debug)]
pub struct Outcome {
    pub trouble: String,
    /// Whether the leader changed.
    pub moved: bool,
    /// The longest time without an acknowledged write.
    pub outage: Duration,
    /// From the repair until the cluster is healthy.
    pub healed: Duration,
    pub overlaps: Vec<Overlap>,
    /// Writes that a thawing node accepted while another member was the leader.
    pub at_thaw: usize,
    /// Acknowledged steps that are missing afterwards.
    pub lost: Vec<Done>,
    pub acknowledged: usize,
}

/// A cluster under load.
pub struct Testbed {
    pub cluster: Cluster,
    _load: Load,
    pub record: Record,
    thaws: Vec<(usize, Moment)>,
}

impl Testbed {
    pub fn set(test: &str, make: Make) -> Self {
        let cluster = Cluster::start(test, make);
        let record = Record::new();
        let load = Load::start((0..NODES).map(|node| cluster.ways(node)).collect(), CLIENTS, Pace::FAST, &record);
        Self { cluster, _load: load, record, thaws: Vec::new() }
    }

    /// Injects the faults, repairs them, and waits until the cluster is healthy.
    pub fn suffer(&mut self, trouble: &Trouble) -> Outcome {
        let began = self.record.now();
        self.steady();
        let leader = self.until("a leader", || self.cluster.leader());
        let injected = self.record.now();
        let mut suffered = Vec::new();
        for (fault, after) in &trouble.faults {
            std::thread::sleep(*after);
            suffered.push((fault, fault.inject(&mut self.cluster, leader)));
        }
        self.endure(trouble, leader, injected);
        let mended = self.record.now();
        for (fault, node) in suffered {
            if *fault == Fault::NodeFrozen {
                self.thaws.push((node, self.record.now()));
            }
            fault.mend(&mut self.cluster, node);
        }
        self.cluster.wait_healthy(HEALTHY_TIMEOUT);
        let healed = self.record.now() - mended;
        self.steady();
        let outcome = self.judge(trouble, leader, began, injected, healed);
        report(&self.cluster.make, &outcome);
        outcome
    }

    /// Retries until `ask` returns a value.
    pub fn until<T>(&self, what: &str, ask: impl Fn() -> Option<T>) -> T {
        let mut response = None;
        self.cluster.wait(what, 30, || {
            response = ask();
            response.is_some()
        });
        response.unwrap()
    }

    /// Waits for some writes, and lets the cluster work for a while.
    pub fn steady(&self) {
        let since = self.record.now();
        self.cluster.wait("writes", 30, || self.record.done_since(since).len() > 20);
        std::thread::sleep(STEADY);
    }

    /// Waits for the duration of the faults.
    fn endure(&self, trouble: &Trouble, leader: usize, injected: Moment) {
        let taken_over = || {
            let writes = self.record.accepted_since(injected);
            writes.iter().any(|write| write.by.node != leader && write.sent > injected)
        };
        let wait = |limit: Duration| {
            while !taken_over() && self.record.now() < injected + limit {
                std::thread::sleep(Duration::from_millis(50));
            }
            taken_over()
        };
        match trouble.lasts {
            Lasts::UntilTakeover => {
                assert!(wait(TAKEOVER), "{}: no member has taken over\n{}", trouble.name(), self.cluster.logs());
                std::thread::sleep(BESIDE);
            }
            Lasts::AtMost(seconds) => {
                if wait(Duration::from_secs(seconds)) {
                    std::thread::sleep(BESIDE);
                }
            }
            Lasts::Seconds(seconds) => std::thread::sleep(Duration::from_secs(seconds)),
        }
    }

    /// The leader and its rows, once all standbys have them too.
    pub fn rows(&self) -> (usize, Found) {
        let now = self.until("a leader", || self.cluster.leader());
        let found = self.until("the leader's rows", || workload::found(&self.cluster.ways(now).socket));
        for node in (0..NODES).filter(|node| *node != now) {
            let socket = self.cluster.ways(node).socket;
            self.cluster.wait("a standby to have what its leader has", 60, || {
                workload::found(&socket).is_some_and(|has| {
                    found.inserts.is_subset(&has.inserts) && found.increments.is_subset(&has.increments)
                })
            });
        }
        (now, found)
    }

    fn judge(&self, trouble: &Trouble, leader: usize, began: Moment, injected: Moment, healed: Duration) -> Outcome {
        let done = self.record.done_since(began);
        let (now, found) = self.rows();
        let all = self.record.accepted_since(began);
        let accepted = self.but_at_thaws(&all);
        Outcome {
            trouble: trouble.name(),
            moved: now != leader,
            outage: checker::outage(&done, injected, self.record.now()),
            healed,
            overlaps: checker::overlaps(&accepted),
            at_thaw: stray(&checker::overlaps(&all)) - stray(&checker::overlaps(&accepted)),
            lost: checker::lost(&done, &found),
            acknowledged: done.len(),
        }
    }

    /// Filters out the writes that a thawing node accepted.
    fn but_at_thaws(&self, all: &[Accepted]) -> Vec<Accepted> {
        let at_thaw = |write: &Accepted| {
            let within = |(node, thaw): &(usize, Moment)| {
                write.by.node == *node && (*thaw..*thaw + THAW).contains(&write.acknowledged)
            };
            self.thaws.iter().any(within)
        };
        all.iter().filter(|write| !at_thaw(write)).copied().collect()
    }

    /// Judges the complete record.
    pub fn end(self) -> Vec<Overlap> {
        checker::overlaps(&self.but_at_thaws(&self.record.accepted_since(Moment::ZERO)))
    }
}

/// Writes that an old primary accepted.
fn stray(overlaps: &[Overlap]) -> usize {
    overlaps.iter().map(|overlap| overlap.sent_after + overlap.acknowledged_after).sum()
}

/// Describes the violated guarantees. Empty if there are none.
pub fn violations(mode: Mode, outcomes: &[Outcome]) -> Vec<String> {
    let mut found = Vec::new();
    for outcome in outcomes {
        let name = &outcome.trouble;
        found.extend(outcome.overlaps.iter().map(|overlap| format!("{name}: two primaries: {overlap:?}")));
        if mode != Mode::Asynchronous && !outcome.lost.is_empty() {
            found.push(format!(
                "{name}: {} acknowledged writes are lost: {:?}",
                outcome.lost.len(),
                outcome.lost.first()
            ));
        }
    }
    found
}

/// Prints a line to standard error and appends a JSON line to `PATRONI_FAULTS_REPORT`.
fn report(make: &Make, outcome: &Outcome) {
    let seconds = |time: Duration| (time.as_secs_f64() * 100.0).round() / 100.0;
    let overlaps = outcome.overlaps.iter();
    let line = json!({
        "mode": format!("{:?}", make.mode),
        "embedded_store": is_embedded(),
        "failsafe": make.failsafe,
        "guard": make.guard,
        "ttl": make.ttl,
        "fault": outcome.trouble,
        "moved": outcome.moved,
        "outage": seconds(outcome.outage),
        "healed": seconds(outcome.healed),
        "acknowledged": outcome.acknowledged,
        "lost": outcome.lost.len(),
        "sent_to_old": overlaps.clone().map(|o| o.sent_after).sum::<usize>(),
        "answered_by_old": overlaps.clone().map(|o| o.acknowledged_after).sum::<usize>(),
        "at_thaw": outcome.at_thaw,
        "two_primaries_for": overlaps.map(|o| seconds(o.lasted)).fold(0.0, f64::max),
    });
    eprintln!("{line}");
    if let Some(file) = std::env::var_os("PATRONI_FAULTS_REPORT") {
        let mut file = std::fs::File::options().create(true).append(true).open(file).unwrap();
        writeln!(file, "{line}").unwrap();
    }
}
