//! New connections to the candidates of a switchover. A slow one outlasts the cycle, which has to renew the lock.

use crate::clock::Clock;
use crate::ha::{Command, Outcome};
use crate::types::Mono;
use futures_util::future::LocalBoxFuture;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// How long one cycle waits.
const STEP: Duration = Duration::from_secs(1);

/// The connections without a response, by member, and when they were opened.
#[derive(Default)]
pub(in crate::actors::supervisor) struct Probes(RefCell<BTreeMap<String, (Mono, LocalBoxFuture<'static, ()>)>>);

impl Probes {
    /// Executes [`Command::AwaitConnection`]. `probe` is used unless an earlier one is still waiting.
    pub async fn check(&self, clock: &Clock, member: String, probe: impl Future<Output = ()> + 'static) -> Outcome {
        let lifetime = Command::CONNECTION_TIMEOUT * 2;
        let earlier = self.0.borrow_mut().remove(&member).filter(|(since, _)| clock.mono().since(*since) < lifetime);
        let (since, mut response) = earlier.unwrap_or_else(|| {
            // The task closes the connection, even if no later cycle asks for it.
            let task = actix::spawn(timeout(lifetime + STEP * 2, probe));
            (clock.mono(), Box::pin(async { drop(task.await) }))
        });
        if timeout(STEP, &mut response).await.is_ok() {
            return Outcome::Ok;
        }
        let waited = clock.mono().since(since);
        let text = format!("{member} has accepted no new connection for {} s", waited.as_secs());
        self.0.borrow_mut().insert(member, (since, response));
        if waited < Command::CONNECTION_TIMEOUT { Outcome::Unknown(text) } else { Outcome::Failed(text) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_server_is_awaited_and_a_hung_one_is_not() {
        actix::System::new().block_on(async {
            tokio::time::pause();
            let clock = Clock::tokio(crate::types::Wall::UNIX_EPOCH);
            for (delay, responds) in [(0, true), (8, true), (600, false)] {
                let probes = Probes::default();
                let outcome = loop {
                    match probes.check(&clock, "b".to_owned(), tokio::time::sleep(Duration::from_secs(delay))).await {
                        Outcome::Unknown(_) => {}
                        outcome => break outcome,
                    }
                };
                assert_eq!(outcome == Outcome::Ok, responds, "{delay}");
            }
        });
    }
}
