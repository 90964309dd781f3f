//! The only source of time. All other code uses a [`Clock`], so that simulations can control time.

use crate::types::{Mono, Wall};
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Clock(Source);

#[derive(Clone, Debug)]
enum Source {
    System,
    /// tokio's clock, which may be paused, and the wall-clock time at its start.
    Tokio {
        start: tokio::time::Instant,
        epoch: Wall,
    },
}

impl Clock {
    /// The machine's clocks: CLOCK_BOOTTIME and the wall clock.
    #[must_use]
    pub fn system() -> Self {
        Self(Source::System)
    }

    /// tokio's clock, for simulation on a paused runtime. `epoch` is the current wall-clock time. Must be called within
    /// a runtime.
    #[must_use]
    #[expect(clippy::disallowed_methods)]
    pub fn tokio(epoch: Wall) -> Self {
        Self(Source::Tokio { start: tokio::time::Instant::now(), epoch })
    }

    #[must_use]
    pub fn mono(&self) -> Mono {
        match &self.0 {
            Source::System => {
                let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
                let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
                let nanos = u32::try_from(now.tv_nsec).unwrap_or(0);
                Mono(Duration::new(seconds, nanos))
            }
            // Add a day, so that times in the past can be computed by subtraction.
            Source::Tokio { start, .. } => Mono(start.elapsed() + Duration::from_secs(86_400)),
        }
    }

    #[must_use]
    pub fn is_tokio(&self) -> bool {
        matches!(self.0, Source::Tokio { .. })
    }

    /// Microseconds on CLOCK_MONOTONIC, which the service manager uses. It stops while the machine is suspended.
    #[must_use]
    pub fn monotonic_micros() -> u64 {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
        let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
        seconds.saturating_mul(1_000_000).saturating_add(u64::try_from(now.tv_nsec).unwrap_or(0) / 1000)
    }

    #[must_use]
    #[expect(clippy::disallowed_methods)]
    pub fn wall(&self) -> Wall {
        match &self.0 {
            Source::System => Wall::now(),
            Source::Tokio { start, epoch } => {
                let passed = jiff::SignedDuration::try_from(start.elapsed()).unwrap_or_default();
                epoch.saturating_add(passed).unwrap_or(*epoch)
            }
        }
    }
}
