//! The client of the embedded store. It tries the local node first, then the partners in turn.

use super::join_or_create::NOT_JOINED;
use super::protocol::{Change, Envelope, Failure, Request, Response};
use super::settings::RaftSettings;
use super::{Service, Transport, TransportError};
use crate::clock::Clock;
use crate::dcs::failover::{Attempts, Next, Retries};
use crate::dcs::{DcsError, countdown};
use crate::types::Mono;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The start of the error if no node has served a request.
const NOT_RESPONDING: &str = "Raft is not responding properly";
/// After a failure, the local node is tried last for this long.
const DOUBT: Duration = Duration::from_secs(10);
/// The local node needs no I/O to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(50);
/// The duration of one watch request. It is shorter for a partner, which may fail silently.
const OWN_WATCH: Duration = Duration::from_secs(300);
const FAR_WATCH: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Target {
    Own,
    Partner(String),
}

/// The result of a watch. See [`Response::Changes`].
#[derive(Clone, Debug)]
pub struct WatchResult {
    /// The changes are complete up to this revision.
    pub revision: u64,
    /// `None` if the node no longer has all the changes.
    pub changes: Option<Vec<Change>>,
    /// The node has regained contact with the majority.
    pub regained: bool,
}

pub struct Client {
    own: Option<Arc<dyn Service>>,
    wire: Arc<dyn Transport>,
    partners: Mutex<Vec<String>>,
    /// The partner on this host, which is often stopped on purpose.
    nearby: Option<String>,
    /// The index of the partner to try first.
    current: AtomicUsize,
    clock: Clock,
    /// When the local node last failed.
    failed: Mutex<Option<Mono>>,
    /// The last term whose leader has ended the doubt about the local node.
    trusted_term: AtomicU64,
}

impl Client {
    /// `own` is this process's node, if any. Partners are tried from index `start` (modulo the length).
    #[must_use]
    pub fn new(
        own: Option<Arc<dyn Service>>,
        wire: Arc<dyn Transport>,
        partners: Vec<String>,
        start: usize,
        clock: Clock,
    ) -> Self {
        let current = AtomicUsize::new(start.checked_rem(partners.len()).unwrap_or(0));
        Self {
            own,
            wire,
            partners: Mutex::new(partners),
            nearby: None,
            current,
            clock,
            failed: Mutex::default(),
            trusted_term: AtomicU64::new(0),
        }
    }

    /// Begins with the partner on this host. It responds or refuses at once, whereas a lost host causes a timeout.
    pub(super) fn start_nearby(&mut self, address: &str) {
        self.current = self.partners.lock().iter().position(|partner| partner == address).unwrap_or_default().into();
        self.nearby = Some(address.to_owned());
    }

    /// Replaces the partners after a reload. Without a local node, `self_addr` is one of them.
    pub(super) fn adopt(&self, raft: &RaftSettings) {
        self.own.iter().for_each(|own| own.adopt(raft));
        let own = raft.self_addr.iter().filter(|_| self.own.is_none());
        *self.partners.lock() = raft.partner_addrs.iter().chain(own).cloned().collect();
    }

    fn failed(&self) -> MutexGuard<'_, Option<Mono>> {
        self.failed.lock()
    }

    fn is_in_doubt(&self) -> bool {
        self.failed().is_some_and(|at| self.clock.mono().since(at) < DOUBT)
    }

    /// After an election the local node comes first again, because the next partner may be the lost leader.
    /// Returns whether it does.
    async fn notice_election(&self) -> bool {
        if self.is_in_doubt()
            && let Ok(Response::Status(status)) =
                self.one_try(&Target::Own, Envelope::new(STATUS_TIMEOUT, Request::Status)).await
            && status.leader.is_some()
            && self.trusted_term.fetch_max(status.term, Ordering::Relaxed) < status.term
        {
            *self.failed() = None;
        }
        !self.is_in_doubt()
    }

    /// Like [`Self::one_try`], but changes from a partner to the local node when that has a new leader.
    async fn try_until_election(&self, place: &Target, envelope: Envelope) -> Result<Response, Failure> {
        if *place == Target::Own || !self.is_in_doubt() {
            return self.one_try(place, envelope).await;
        }
        let (left, request) = (countdown(&self.clock, envelope.time_limit()), envelope.request.clone());
        let election = async {
            sleep(STATUS_TIMEOUT).await;
            while !self.notice_election().await {
                sleep(STATUS_TIMEOUT).await;
            }
        };
        tokio::select! {
            biased;
            result = self.one_try(place, envelope) => return result,
            () = election => {}
        }
        // The partner may have received the request.
        let result = self.one_try(&Target::Own, Envelope::new(left(), request)).await;
        result.map_err(|failure| Failure::Unknown(failure.to_string()))
    }

    /// The nodes in the order in which they are tried.
    fn places(&self) -> Vec<Target> {
        let partners = self.partners.lock().clone();
        let (before, from) = partners.split_at(self.current.load(Ordering::Relaxed).min(partners.len()));
        let mut places: Vec<Target> = from.iter().chain(before).cloned().map(Target::Partner).collect();
        if self.own.is_some() {
            places.insert(if self.is_in_doubt() { places.len() } else { 0 }, Target::Own);
        }
        places
    }

    /// Retries until there is a response or the timeout is spent. A retry has the same command ID, so a write is applied
    /// once. An attempt that has used up its share of the time goes on beside the next one: with slow disks, a write
    /// takes longer than a share on every node.
    ///
    /// # Errors
    /// Never `Conflict`. `Unknown` only for requests that change something.
    pub async fn ask(&self, request: Request, retries: Retries, time_limit: Duration) -> Result<Response, DcsError> {
        let started = self.clock.mono();
        self.notice_election().await;
        let places = self.places();
        let mut attempts = Attempts::new(started, time_limit, places.len(), retries);
        let mut turns = places.iter().cycle();
        let changes = !matches!(request, Request::Read { .. } | Request::Status);
        let (mut lost, mut first, mut last) = (false, true, "no time left".to_owned());
        let bad_end = |lost: bool, text: String, surely: fn(String) -> DcsError| {
            if lost && changes { DcsError::Unknown(text) } else { surely(text) }
        };
        let attempt = |place, envelope| async move { (place, self.try_until_election(place, envelope).await) };
        let (mut running, mut busy) = (FuturesUnordered::new(), Vec::new());
        // The node whose turn it is, and when the next step is due.
        let (mut current, mut due) = (None, Some(started));
        loop {
            let now = self.clock.mono();
            if due.is_some_and(|at| at <= now) {
                if let Some(slow) = current.take() {
                    self.leave(slow, &Failure::Unknown("it is slow to respond".to_owned()), std::mem::take(&mut first));
                }
                due = match attempts.next(now) {
                    Next::GiveUp => None,
                    Next::Pause(time) => Some(now + time),
                    Next::Try(time) => {
                        let place =
                            turns.next().ok_or_else(|| DcsError::Unreachable("raft: no node is known".to_owned()))?;
                        if !busy.contains(&place) {
                            busy.push(place);
                            running.push(attempt(place, Envelope::new(attempts.remaining(now), request.clone())));
                        }
                        current = Some(place);
                        Some(now + time)
                    }
                };
            }
            let (place, result) = tokio::select! {
                biased;
                Some(ended) = running.next() => ended,
                () = sleep(due.unwrap_or(now).since(now)), if due.is_some() => continue,
                else => return Err(bad_end(lost, format!("{NOT_RESPONDING}: {last}"), DcsError::Unreachable)),
            };
            busy.retain(|other| *other != place);
            if result.is_ok() && current != Some(place) {
                self.return_to(place);
            }
            let failure = match result {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            if current.take_if(|current| *current == place).is_some() {
                let is_nearby = matches!(place, Target::Partner(address) if Some(address) == self.nearby.as_ref());
                let is_declined = matches!(failure, Failure::NotDone(_));
                if first && (*place == Target::Own || is_nearby) && is_declined {
                    // The local node may be suspended and fail immediately. Do not take an attempt away from the partners.
                    attempts.once_more();
                }
                self.leave(place, &failure, std::mem::take(&mut first) && !(is_nearby && is_declined));
                due = Some(now);
            }
            lost |= matches!(failure, Failure::Unknown(_));
            match failure {
                Failure::Refused(text) => return Err(bad_end(lost || !busy.is_empty(), text, DcsError::Refused)),
                Failure::NotDone(text) | Failure::Unknown(text) => last = text,
            }
        }
    }

    /// A slow node has responded before the others, so the next request begins with it again.
    fn return_to(&self, place: &Target) {
        match place {
            Target::Own => *self.failed() = None,
            Target::Partner(address) => {
                let at = self.partners.lock().iter().position(|partner| partner == address);
                self.current.store(at.unwrap_or_default(), Ordering::Relaxed);
            }
        }
    }

    /// Waits for changes after a revision. `brief` shortens the wait.
    ///
    /// # Errors
    /// The request failed. The next call tries another node.
    pub async fn watch(&self, prefix: &str, after: u64, brief: Option<Duration>) -> Result<WatchResult, String> {
        let place = self.places().into_iter().next().ok_or_else(|| "no node is known".to_owned())?;
        let time = brief.unwrap_or(if place == Target::Own { OWN_WATCH } else { FAR_WATCH });
        let request = Request::Watch { prefix: prefix.to_owned(), after };
        let failure = match self.one_try(&place, Envelope::new(time, request)).await {
            Ok(Response::Changes { revision, changes, regained }) => {
                return Ok(WatchResult { revision, changes, regained });
            }
            Ok(_) => Failure::Unknown("unexpected response".to_owned()),
            Err(failure) => failure,
        };
        self.leave(&place, &failure, false);
        Err(failure.to_string())
    }

    async fn one_try(&self, place: &Target, envelope: Envelope) -> Result<Response, Failure> {
        let response = match (place, &self.own) {
            (Target::Own, Some(own)) => {
                let response = timeout(envelope.time_limit(), own.serve(envelope)).await;
                response.map_err(|_| Failure::Unknown("the local node timed out".to_owned()))?
            }
            (Target::Own, None) => return Err(Failure::NotDone("there is no local node".to_owned())),
            (Target::Partner(address), _) => self.wire.ask(address, &envelope).await.map_err(|error| match error {
                TransportError::NotSent(text) => Failure::NotDone(text),
                TransportError::Lost(text) => Failure::Unknown(text),
            })?,
        };
        if let Response::Failed(failure) = response { Err(failure) } else { Ok(response) }
    }

    /// Moves on to the next node. Only the first failure of a request is logged as an error.
    fn leave(&self, place: &Target, failure: &Failure, first: bool) {
        match place {
            Target::Own => *self.failed() = Some(self.clock.mono()),
            Target::Partner(address) => {
                let partners = self.partners.lock();
                if let Some(at) = partners.iter().position(|partner| partner == address) {
                    self.current.store((at + 1) % partners.len(), Ordering::Relaxed);
                }
            }
        }
        // The failure already names the partner.
        let whom = if *place == Target::Own { "the local Raft node" } else { "a Raft partner" };
        if first && !matches!(failure, Failure::NotDone(text) if text == NOT_JOINED) {
            tracing::error!("Request to {whom} failed: {failure}");
        } else {
            tracing::debug!("Request to {whom} failed: {failure}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records who is asked. `b` is stopped.
    #[derive(Default)]
    struct Asked(Mutex<Vec<String>>);

    #[async_trait::async_trait]
    impl Transport for Asked {
        async fn ask(&self, address: &str, _: &Envelope) -> Result<Response, TransportError> {
            self.0.lock().push(address.to_owned());
            let items = Response::Items { revision: 1, items: Default::default() };
            if address == "b" { Err(TransportError::NotSent("refused".to_owned())) } else { Ok(items) }
        }
    }

    /// `a` needs 2 s for a request, and the others never respond.
    struct Slow;

    #[async_trait::async_trait]
    impl Transport for Slow {
        async fn ask(&self, address: &str, envelope: &Envelope) -> Result<Response, TransportError> {
            let work = sleep(if address == "a" { Duration::from_secs(2) } else { Duration::MAX });
            let ended = timeout(envelope.time_limit(), work).await;
            ended.map(|()| Response::Applied(Ok(1))).map_err(|_| TransportError::Lost("timed out".to_owned()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_attempt_goes_on_beside_the_next() {
        let (partners, clock) = (["a", "b", "c"].map(str::to_owned).to_vec(), Clock::tokio(Default::default()));
        let client = Client::new(None, Arc::new(Slow), partners, 0, clock);
        let ask = |millis| {
            client.ask(Request::Read { prefix: String::new() }, Retries::OneRound, Duration::from_millis(millis))
        };
        assert!(ask(3000).await.is_ok() && ask(2500).await.is_ok());
        assert!(ask(1500).await.is_err());
    }

    #[tokio::test]
    async fn the_node_on_this_host_is_asked_first() {
        for (own, expected) in [("c", &["c"][..]), ("b", &["b", "c"])] {
            let (asked, partners) = (Arc::new(Asked::default()), ["a", "b", "c"].map(str::to_owned).to_vec());
            let mut client = Client::new(None, Arc::clone(&asked) as _, partners, 0, Clock::system());
            client.start_nearby(own);
            let read = Request::Read { prefix: String::new() };
            client.ask(read, Retries::OneRound, Duration::from_secs(60)).await.unwrap();
            assert_eq!(*asked.0.lock(), expected);
        }
    }
}
