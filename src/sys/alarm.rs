//! A timer for long waits.

use crate::clock::Clock;
use crate::types::Mono;
use rustix::fd::OwnedFd;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use std::sync::Arc;
use tokio::io::unix::AsyncFd;

/// Wakes exactly once. A tokio timer wakes up to three times during a wait of several seconds, which would be most of
/// an idle agent's wakeups. Clones share the timer.
#[derive(Clone, Debug)]
pub struct Alarm {
    clock: Clock,
    /// `None` falls back to tokio's timers: with tokio's clock, or if no timerfd can be created.
    timer: Option<Arc<AsyncFd<OwnedFd>>>,
}

impl Alarm {
    /// Must be called within a runtime.
    #[must_use]
    pub fn new(clock: Clock) -> Self {
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let timer = (!clock.is_tokio())
            .then(|| timerfd_create(TimerfdClockId::Boottime, flags).ok())
            .flatten()
            .and_then(|timer| super::readable(timer).ok())
            .map(Arc::new);
        Self { clock, timer }
    }

    /// Returns at `moment` or soon after. Only one call may wait at a time.
    pub async fn until(&self, moment: Mono) {
        while self.clock.mono() < moment {
            let rings = match &self.timer {
                Some(timer) if set(timer, moment) => {
                    timer.readable().await.map(|mut guard| guard.clear_ready()).is_ok()
                }
                _ => false,
            };
            if !rings {
                tokio::time::sleep(moment.since(self.clock.mono())).await;
            }
        }
    }
}

fn set(timer: &AsyncFd<OwnedFd>, moment: Mono) -> bool {
    let it_value = Timespec {
        tv_sec: i64::try_from(moment.0.as_secs()).unwrap_or(i64::MAX),
        tv_nsec: moment.0.subsec_nanos().into(),
    };
    let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
    timerfd_settime(timer.get_ref(), TimerfdTimerFlags::ABSTIME, &once).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Wall;
    use std::time::Duration;

    fn in_runtime(paused: bool, test: impl Future<Output = ()>) {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().start_paused(paused).build().unwrap().block_on(test);
    }

    /// Waits for `length` and returns the time that remains afterwards.
    async fn waits(alarm: &Alarm, clock: &Clock, length: Duration) -> Duration {
        let end = clock.mono() + length;
        alarm.until(end).await;
        end.since(clock.mono())
    }

    #[test]
    fn it_is_never_early_and_can_be_set_again() {
        in_runtime(false, async {
            let clock = Clock::system();
            let alarm = Alarm::new(clock.clone());
            assert!(alarm.timer.is_some());
            for milliseconds in [30, 0, 10, 1] {
                assert_eq!(waits(&alarm, &clock, Duration::from_millis(milliseconds)).await, Duration::ZERO);
            }
        });
    }

    #[test]
    fn a_wait_that_was_given_up_does_not_disturb_the_next() {
        in_runtime(false, async {
            let clock = Clock::system();
            let alarm = Alarm::new(clock.clone());
            let far = clock.mono() + Duration::from_secs(3600);
            assert!(tokio::time::timeout(Duration::from_millis(20), alarm.until(far)).await.is_err());
            assert_eq!(waits(&alarm, &clock, Duration::from_millis(20)).await, Duration::ZERO);
            // This timer fires after its future was dropped.
            let near = clock.mono() + Duration::from_millis(500);
            tokio::select! {
                biased;
                () = alarm.until(near) => panic!("it is early"),
                () = std::future::ready(()) => {}
            }
            std::thread::sleep(Duration::from_millis(510));
            assert_eq!(waits(&alarm, &clock, Duration::from_millis(20)).await, Duration::ZERO);
        });
    }

    #[test]
    fn on_a_paused_clock_it_follows_that_clock() {
        in_runtime(true, async {
            let clock = Clock::tokio(Wall::UNIX_EPOCH);
            let (alarm, begun) = (Alarm::new(clock.clone()), clock.mono());
            alarm.until(begun + Duration::from_secs(3600)).await;
            assert!(clock.mono().since(begun) >= Duration::from_secs(3600));
        });
    }
}
