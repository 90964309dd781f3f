//! Lets the renewals of unchanged member keys share the sync of the next write, which is usually the renewal of the
//! leader lock. An idle store then syncs once per cycle, however many members it has.
//!
//! The Raft leader responds to such a renewal before it is in the log. That is safe because its sender derives no right
//! from it, and repeats it in the next cycle. A session that holds any other key, such as the lock, never waits here.

use super::core::Core;
use super::protocol::{Action, Command, Expect, SessionLease};
use super::state::State;
use crate::sys::Alarm;
use crate::types::lease::REGULAR_MIN_TTL;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

/// The session and the key's version, if the command would only renew a session that holds nothing but this key.
fn renews_only(state: &State, command: &Command) -> Option<(SessionLease, u64)> {
    let (Some(lease), Action::Put { key, value, expect: Expect::Anything, bound: true }) =
        (command.session, &command.action)
    else {
        return None;
    };
    let has_same_ttl = state.sessions().any(|(id, record)| id == lease.id && record.ttl_ms == lease.ttl_ms);
    Some((lease, state.only_key_of(lease.id, key, value).filter(|_| has_same_ttl)?))
}

/// How long a renewal may wait. Most of the lease must remain for an election, in which the renewal would be lost.
/// With a regular lease, writes are too rare to be worth waiting for.
fn patience(ttl: Duration, left: Duration) -> Option<Duration> {
    let time = (ttl / 4).min(left.saturating_sub(ttl * 3 / 5));
    (ttl < REGULAR_MIN_TTL && !time.is_zero()).then_some(time)
}

impl Core {
    /// Returns the key's version if the command is a renewal that now waits for the next write.
    pub(super) fn defer_renewal(&self, command: &Command) -> Option<u64> {
        let (lease, version) = self.replica.look(|state| renews_only(state, command))?;
        let now = self.clock.mono();
        let due = now + patience(Duration::from_millis(lease.ttl_ms), self.replica.deadline(lease.id)?.since(now))?;
        self.renewals.send_modify(|waiting| {
            waiting.entry(lease.id).or_insert((lease, due));
        });
        Some(version)
    }

    /// Proposes the waiting renewals. openraft appends them together with a write that follows at once.
    pub(super) async fn propose_renewals(&self) {
        let mut waiting = BTreeMap::new();
        self.renewals.send_if_modified(|it| {
            waiting = std::mem::take(it);
            !waiting.is_empty()
        });
        if waiting.is_empty() || !self.touch.is_held() {
            return;
        }
        // Unlike the original command, a late `KeepAlive` cannot overwrite or recreate the key.
        let renew = |(lease, _)| {
            (Command { id: fastrand::u64(1..), writer: 0, session: Some(lease), action: Action::KeepAlive }, None)
        };
        // This fails only when openraft has stopped, which `Core::end` detects.
        drop(self.raft.write_many(waiting.into_values().map(renew)).await);
    }
}

/// Proposes the renewals that no write has taken along in time.
pub(super) async fn late_renewals(core: &Core) -> Infallible {
    let (alarm, mut waiting) = (Alarm::new(core.clock.clone()), core.renewals.subscribe());
    loop {
        let due = waiting.borrow_and_update().values().map(|(_, due)| *due).min();
        tokio::select! {
            () = alarm.until(due.unwrap_or_else(|| core.clock.mono())), if due.is_some() => core.propose_renewals().await,
            _ = waiting.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: SessionLease = SessionLease { id: 7, ttl_ms: 5000 };

    fn put(key: &str, value: &str, expect: Expect, session: SessionLease) -> Command {
        let action = Action::Put { key: key.to_owned(), value: value.to_owned(), expect, bound: true };
        Command { id: fastrand::u64(..), writer: 1, session: Some(session), action }
    }

    #[test]
    fn only_the_renewal_of_a_lone_unchanged_key_waits() {
        let (mut state, touch) = (State::default(), put("members/a", "1", Expect::Anything, LEASE));
        assert_eq!(renews_only(&state, &touch), None);
        let version = state.apply(1, &touch).unwrap();
        assert_eq!(renews_only(&state, &touch), Some((LEASE, version)));

        let hold = Action::Hold { key: "members/a".to_owned(), value: "1".to_owned() };
        for other in [
            put("members/a", "2", Expect::Anything, LEASE),
            put("members/a", "1", Expect::Absent, LEASE),
            put("members/a", "1", Expect::Anything, SessionLease { id: 8, ..LEASE }),
            put("members/a", "1", Expect::Anything, SessionLease { ttl_ms: 8000, ..LEASE }),
            Command { action: hold, ..touch.clone() },
        ] {
            assert_eq!(renews_only(&state, &other), None, "{other:?}");
        }
        state.apply(2, &put("leader", "a", Expect::Absent, LEASE)).unwrap();
        assert_eq!(renews_only(&state, &touch), None);
    }

    #[test]
    fn a_renewal_waits_only_while_most_of_a_short_lease_is_left() {
        let wait = |ttl, left| patience(Duration::from_secs(ttl), Duration::from_millis(left)).map(|it| it.as_millis());
        assert_eq!([4900, 4000, 3000, 0].map(|left| wait(5, left)), [Some(1250), Some(1000), None, None]);
        assert_eq!(wait(20, 19_000), None);
    }
}
