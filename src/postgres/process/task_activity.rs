//! One line about what long work is doing.

use crate::clock::Clock;
use crate::postgres::process::progress::ProgressReader;
use crate::types::Mono;
use parking_lot::{Mutex, MutexGuard};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Each change is written to the DCS, or printed.
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct Activity {
    clock: Clock,
    state: Arc<Mutex<(String, Mono)>>,
    print: Option<fn(&str)>,
    progress: Weak<ProgressReader>,
}

impl Activity {
    #[must_use]
    pub fn new(clock: Clock) -> Self {
        Self { state: Arc::new(Mutex::new((String::new(), clock.mono()))), clock, print: None, progress: Weak::new() }
    }

    #[must_use]
    pub fn printed(print: fn(&str)) -> Self {
        Self { print: Some(print), ..Self::new(Clock::system()) }
    }

    /// Shows the restored bytes in the member's status too.
    pub(in crate::postgres) fn publishing(self, progress: &Arc<ProgressReader>) -> Self {
        Self { progress: Arc::downgrade(progress), ..self }
    }

    pub(in crate::postgres) fn copied(&self, percent: f64, total: u64) {
        if let Some(progress) = self.progress.upgrade() {
            progress.set((total as f64 * percent / 100.0) as u64, total);
        }
    }

    fn state(&self) -> MutexGuard<'_, (String, Mono)> {
        self.state.lock()
    }

    pub(in crate::postgres) fn clock(&self) -> &Clock {
        &self.clock
    }

    #[must_use]
    pub fn current(&self) -> String {
        self.state().0.clone()
    }

    /// A new phase.
    pub fn begin(&self, text: &str) {
        let (before, _) = std::mem::replace(&mut *self.state(), (text.to_owned(), self.clock.mono()));
        if let Some(print) = self.print.filter(|_| before != text) {
            print(text);
        }
    }

    /// Progress within a phase. It is dropped if the last change is recent.
    pub(in crate::postgres) fn update(&self, text: impl FnOnce() -> String) {
        let changed_at = self.state().1;
        if self.clock.mono().since(changed_at) >= INTERVAL {
            self.begin(&text());
        }
    }
}
