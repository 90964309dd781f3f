//! The history that the checker judges: every write attempt with its times.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A point in time on the monotonic clock that all nodes share.
pub type Moment = Duration;

/// A writable server, identified by its node and the timeline that it reported for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Reign {
    pub node: usize,
    pub timeline: u32,
}

/// A write that a server accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accepted {
    pub by: Reign,
    pub sent: Moment,
    pub acknowledged: Moment,
}

/// What a client of the workload did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// A unique row.
    Insert { client: u32, number: i64 },
    /// A register was read, incremented and written back as this value.
    Increment { register: i32, value: i64 },
}

/// A step that was acknowledged, after waiting for any synchronous standbys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Done {
    pub step: Step,
    pub accepted: Accepted,
}

/// The history so far. Clones share it.
#[derive(Clone)]
pub struct Record {
    began: Instant,
    probes: Arc<Mutex<Vec<Accepted>>>,
    done: Arc<Mutex<Vec<Done>>>,
}

impl Record {
    pub fn new() -> Self {
        Self { began: Instant::now(), probes: Arc::default(), done: Arc::default() }
    }

    pub fn now(&self) -> Moment {
        self.began.elapsed()
    }

    /// Records a write of the prober, which does not wait for standbys.
    pub fn probe(&self, accepted: Accepted) {
        self.probes.lock().unwrap().push(accepted);
    }

    pub fn done(&self, done: Done) {
        self.done.lock().unwrap().push(done);
    }

    /// All accepted writes of the prober and the workload since `from`.
    pub fn accepted_since(&self, from: Moment) -> Vec<Accepted> {
        let mut all: Vec<Accepted> = self.probes.lock().unwrap().clone();
        all.extend(self.done.lock().unwrap().iter().map(|done| done.accepted));
        all.retain(|accepted| accepted.acknowledged >= from);
        all
    }

    /// The workload's acknowledged steps since `from`.
    pub fn done_since(&self, from: Moment) -> Vec<Done> {
        let all = self.done.lock().unwrap();
        all.iter().filter(|done| done.accepted.acknowledged >= from).copied().collect()
    }
}
