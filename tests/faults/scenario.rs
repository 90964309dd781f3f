//! One fault after the other in a cluster under load, and what came of each.

use super::checker::{self, Found, Overlap};
use super::cluster::{Cluster, Make, Mode, NODES};
use super::faults::{Fault, Lasts};
use super::harness::is_embedded;
use super::record::{Accepted, Done, Moment, Record};
use super::workload::{self, Load};
use serde_json::json;
use std::io::Write as _;
use std::time::Duration;

const CLIENTS: u32 = 4;
/// What the cluster does under load before and after each fault.
const STEADY: Duration = Duration::from_secs(2);
/// How long an old primary is watched beside a new one before the fault is mended.
const BESIDE: Duration = Duration::from_secs(3);
/// A node that was frozen as a whole cannot stop its server before it thaws, and then both run: what its server answers within
/// this counts apart. (It takes some 50 ms; the rest is for slow machines.)
const THAW: Duration = Duration::from_secs(2);
/// Until another member has taken over, and until the cluster is whole again: long, for slow machines.
const TAKEOVER: Duration = Duration::from_secs(90);
pub const WHOLE: u64 = 120;

/// Faults that befall a cluster together, and for how long.
#[derive(Clone, Debug)]
pub struct Trouble {
    /// Each with the time after the one before.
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

/// What came of it.
#[derive(Debug)]
pub struct Outcome {
    pub trouble: String,
    /// Whether another member led in the end.
    pub moved: bool,
    /// The longest time without an acknowledged write.
    pub outage: Duration,
    /// From mending to a cluster that is whole.
    pub healed: Duration,
    pub overlaps: Vec<Overlap>,
    /// What a node that was frozen as a whole still accepted when it thawed and another one led.
    pub at_thaw: usize,
    /// Acknowledged and not there afterwards.
    pub lost: Vec<Done>,
    pub acknowledged: usize,
}

/// A cluster under load.
pub struct Stage {
    pub cluster: Cluster,
    _load: Load,
    pub record: Record,
    thaws: Vec<(usize, Moment)>,
}

impl Stage {
    /// `None` (with a message) where it cannot be set up.
    pub fn set(test: &str, make: Make) -> Option<Self> {
        let cluster = Cluster::start(test, make)?;
        let record = Record::new();
        let load = Load::start((0..NODES).map(|node| cluster.ways(node)).collect(), CLIENTS, &record);
        Some(Self { cluster, _load: load, record, thaws: Vec::new() })
    }

    /// Lets something befall the cluster, mends it, and waits until the cluster is whole.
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
        self.cluster.wait_healthy(WHOLE);
        let healed = self.record.now() - mended;
        self.steady();
        let outcome = self.judge(trouble, leader, began, injected, healed);
        report(&self.cluster.make, &outcome);
        outcome
    }

    /// Asks until there is an answer.
    pub fn until<T>(&self, what: &str, ask: impl Fn() -> Option<T>) -> T {
        let mut answer = None;
        self.cluster.wait(what, 30, || {
            answer = ask();
            answer.is_some()
        });
        answer.unwrap()
    }

    /// Waits for some writes, and lets the cluster work for a while.
    pub fn steady(&self) {
        let since = self.record.now();
        self.cluster.wait("writes", 30, || self.record.done_since(since).len() > 20);
        std::thread::sleep(STEADY);
    }

    /// Waits as long as it lasts.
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
                assert!(wait(TAKEOVER), "{}: nobody has taken over\n{}", trouble.name(), self.cluster.logs());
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
        // The others have it all as well.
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

    /// All of these but what a thawing node answered.
    fn but_at_thaws(&self, all: &[Accepted]) -> Vec<Accepted> {
        let at_thaw = |write: &Accepted| {
            let within = |(node, thaw): &(usize, Moment)| {
                write.by.node == *node && (*thaw..*thaw + THAW).contains(&write.acknowledged)
            };
            self.thaws.iter().any(within)
        };
        all.iter().filter(|write| !at_thaw(write)).copied().collect()
    }

    /// Judges the whole record.
    pub fn end(self) -> Vec<Overlap> {
        checker::overlaps(&self.but_at_thaws(&self.record.accepted_since(Moment::ZERO)))
    }
}

/// Writes that an old primary accepted.
fn stray(overlaps: &[Overlap]) -> usize {
    overlaps.iter().map(|overlap| overlap.sent_after + overlap.acknowledged_after).sum()
}

/// What must not be, in words; empty when all is well.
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

/// One line on standard error, and one of JSON in the file that `PATRONI_FAULTS_REPORT` names.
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
