//! Monotonic time for decisions, and wall-clock time for display.

use std::time::Duration;

/// The time since boot, including suspension (CLOCK_BOOTTIME). All leases and deadlines use it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(transparent)]
pub struct Mono(pub Duration);

/// Wall-clock time, for history, schedules and logs. Never use it for safety decisions.
pub type Wall = jiff::Timestamp;

impl Mono {
    /// Time from `earlier` to `self`; zero when `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl std::ops::Add<Duration> for Mono {
    type Output = Self;

    fn add(self, length: Duration) -> Self {
        Self(self.0.saturating_add(length))
    }
}

impl std::ops::Sub<Duration> for Mono {
    type Output = Self;

    fn sub(self, length: Duration) -> Self {
        Self(self.0.saturating_sub(length))
    }
}
