//! A bounded queue and one writer thread. A slow disk causes lost lines but does not delay the HA cycle.

use super::LogError;
use super::filter::Filter;
use super::level::Level;
use super::output::{Output, is_quiet, waits_for_the_next};
use super::record::Record;
use crate::config::settings::Log;
use parking_lot::{Condvar, Mutex, RwLock};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_LIMIT: usize = 1000;
const WRITER: &str = "log";

/// State shared by the layer, the handle and the writer.
pub(super) struct Shared {
    filter: RwLock<Arc<Filter>>,
    pub queue: Queue,
    output: Mutex<Output>,
}

pub(super) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    records: VecDeque<Record>,
    limit: usize,
    lost: u64,
    writer: Writer,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Writer {
    /// The logging thread writes its records synchronously.
    #[default]
    None,
    Running,
    Ending,
}

impl Shared {
    pub fn new(output: Output) -> Self {
        let state = State { limit: DEFAULT_LIMIT, ..State::default() };
        Self {
            filter: RwLock::default(),
            queue: Queue { state: Mutex::new(state), changed: Condvar::new() },
            output: Mutex::new(output),
        }
    }

    pub fn filter(&self) -> Arc<Filter> {
        self.filter.read().clone()
    }

    /// Applies the settings and returns warnings.
    pub fn configure(&self, log: &Log) -> Result<Vec<String>, LogError> {
        let filter = Filter::new(log);
        let warnings = self.output.lock().configure(log, &filter)?;
        *self.filter.write() = Arc::new(filter);
        self.queue.state.lock().limit = log.max_queue_size;
        Ok(warnings)
    }

    pub fn emit(&self, record: Record) {
        // Do not wake the writer for a line that it would only hold back.
        let wakes = !waits_for_the_next(&record) || !is_quiet(&self.filter());
        if let Some(record) = self.queue.put(record, wakes) {
            self.output.lock().handle(record);
        }
    }

    /// Whether this thread can emit a record now without deadlocking on itself.
    pub fn can_take(&self) -> bool {
        let writes_itself = self.queue.state.lock().writer == Writer::None;
        if writes_itself { !self.output.is_locked() } else { std::thread::current().name() != Some(WRITER) }
    }

    #[cfg(test)]
    pub fn output(&self) -> parking_lot::MutexGuard<'_, Output> {
        self.output.lock()
    }

    fn write_until_end(&self) {
        while let Some(record) = self.queue.take() {
            self.output.lock().handle(record);
        }
    }
}

impl Queue {
    /// Starts the writer thread, unless it is already running.
    pub fn start(shared: &Arc<Shared>) -> Result<(), LogError> {
        let mut state = shared.queue.state.lock();
        if state.writer == Writer::None {
            let writer = shared.clone();
            std::thread::Builder::new()
                .name(WRITER.into())
                .spawn(move || writer.write_until_end())
                .map_err(|error| LogError::Thread(error.to_string()))?;
            state.writer = Writer::Running;
        }
        Ok(())
    }

    pub fn size(&self) -> usize {
        self.state.lock().records.len()
    }

    pub fn lost(&self) -> u64 {
        self.state.lock().lost
    }

    /// Queues a record, or returns it if there is no writer. Without `wakes`, it is written with the next record.
    fn put(&self, record: Record, wakes: bool) -> Option<Record> {
        let mut state = self.state.lock();
        if state.writer == Writer::None {
            return Some(record);
        }
        if state.records.len() >= state.limit {
            state.lost = state.lost.saturating_add(1);
            metrics::counter!(super::RECORDS_LOST).increment(1);
            // The queue may be full of records that did not wake the writer.
            self.changed.notify_all();
            return None;
        }
        let report = (state.lost > 0).then(|| lost_records(state.lost, &record));
        state.records.push_back(record);
        if let Some(report) = report
            && state.records.len() < state.limit
        {
            state.records.push_back(report);
            state.lost = 0;
        }
        drop(state);
        if wakes {
            self.changed.notify_all();
        }
        None
    }

    /// Waits for a record. `None` once the queue is shut down and empty.
    fn take(&self) -> Option<Record> {
        let mut state = self.state.lock();
        loop {
            if let Some(record) = state.records.pop_front() {
                return Some(record);
            }
            if state.writer == Writer::Ending {
                state.writer = Writer::None;
                self.changed.notify_all();
                return None;
            }
            // Records and shutdown both wake the writer. A timeout would only add idle wake-ups.
            self.changed.wait(&mut state);
        }
    }

    /// Stops the writer after the queue is flushed.
    pub fn shutdown(&self, time_limit: Duration) -> Result<(), LogError> {
        let mut state = self.state.lock();
        if state.writer == Writer::None {
            return Ok(());
        }
        if state.records.len() >= state.limit {
            return Err(LogError::Stuck);
        }
        state.writer = Writer::Ending;
        self.changed.notify_all();
        self.changed.wait_while_for(&mut state, |state| state.writer != Writer::None, time_limit);
        if state.writer == Writer::None { Ok(()) } else { Err(LogError::Stuck) }
    }
}

fn lost_records(lost: u64, after: &Record) -> Record {
    Record {
        level: Level::Warning,
        message: format!("QueueHandler has lost {lost} log records"),
        name: "patroni.log".into(),
        pathname: super::record::source_path(file!()),
        line: line!(),
        fields: Vec::new(),
        ..after.clone()
    }
}
