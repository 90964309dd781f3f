//! Starts a cycle early when the session would not last until the next regular one.
//!
//! `loop_wait` is chosen to fit `ttl`. But the servers may grant a shorter session timeout, and a lease counts from a ping that is
//! some seconds old.

use crate::clock::Clock;
use crate::sys::Alarm;
use crate::types::Mono;
use std::time::Duration;
use tokio::sync::watch;

/// Prevents a busy loop when little is left of a lease that was just renewed.
const MIN_GAP: Duration = Duration::from_millis(500);

/// What a cycle has to renew.
#[derive(Clone, Copy)]
pub(super) enum Renewed {
    MemberKey,
    LeaderLock,
}

pub(super) struct Renewals {
    clock: Clock,
    /// Indexed by [`Renewed`].
    due: watch::Sender<[Option<Mono>; 2]>,
}

impl Renewals {
    pub fn new(clock: Clock) -> Self {
        Self { clock, due: watch::Sender::default() }
    }

    /// The next renewal is due when half of the session's `timeout` is left before `until`.
    pub fn note(&self, what: Renewed, until: Mono, timeout: Duration) {
        let at = (until - timeout / 2).max(self.clock.mono() + MIN_GAP);
        self.due.send_modify(|due| due[what as usize] = Some(at));
    }

    /// Returns once for each renewal that is due. Dropping the future loses none.
    pub async fn until_due(&self) {
        let (alarm, mut due) = (Alarm::new(self.clock.clone()), self.due.subscribe());
        loop {
            let next = due.borrow_and_update().iter().flatten().min().copied();
            tokio::select! {
                biased;
                _ = due.changed() => {}
                () = alarm.until(next.unwrap_or_default()), if next.is_some() => break,
            }
        }
        let now = self.clock.mono();
        self.due.send_modify(|due| *due = due.map(|at| at.filter(|at| *at > now)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Wall;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn the_earliest_renewal_wakes_once() {
        let (clock, secs) = (Clock::tokio(Wall::UNIX_EPOCH), Duration::from_secs);
        let (renewals, start) = (Renewals::new(clock.clone()), clock.mono());
        renewals.note(Renewed::LeaderLock, start + secs(26), secs(30));
        renewals.note(Renewed::MemberKey, start + secs(30), secs(30));
        assert!(timeout(secs(10), renewals.until_due()).await.is_err(), "the default loop_wait needs no early cycle");
        for expected in [11, 15] {
            renewals.until_due().await;
            assert_eq!(clock.mono().since(start).as_secs(), expected);
        }
        assert!(timeout(secs(100), renewals.until_due()).await.is_err());
    }
}
