//! Asks the store: the own node first, then the partners in turn.

use super::protocol::{Answer, Change, Failure, Item, Question, Request};
use super::{Service, Transport, TransportError};
use crate::clock::Clock;
use crate::dcs::failover::{Attempts, Next, Patience};
use crate::dcs::{DcsError, locked};
use crate::types::Mono;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// An own node that failed is asked after the partners for so long.
const DOUBT: Duration = Duration::from_secs(10);
/// One watch. In this process nothing gets lost; a partner may vanish without a word.
const OWN_WATCH: Duration = Duration::from_secs(300);
const FAR_WATCH: Duration = Duration::from_secs(30);

/// Who is asked.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Place {
    Own,
    Partner(String),
}

/// What a watch has heard: see [`Answer::Changes`].
#[derive(Clone, Debug)]
pub struct News {
    /// Up to this revision all is told.
    pub revision: u64,
    /// `None`: so much has happened that it is not known any more.
    pub changes: Option<Vec<Change>>,
    /// The node is in touch with the others again.
    pub regained: bool,
}

/// The way to the store.
pub struct Client {
    own: Option<Arc<dyn Service>>,
    wire: Arc<dyn Transport>,
    partners: Vec<String>,
    /// Number of the partner that is asked first.
    current: AtomicUsize,
    clock: Clock,
    /// The own node has failed at this moment.
    failed: Mutex<Option<Mono>>,
}

impl Client {
    /// `own` is this process's node, if it has one; partners are asked beginning with the one at `start` (any number).
    #[must_use]
    pub fn new(
        own: Option<Arc<dyn Service>>,
        wire: Arc<dyn Transport>,
        partners: Vec<String>,
        start: usize,
        clock: Clock,
    ) -> Self {
        let current = AtomicUsize::new(start.checked_rem(partners.len()).unwrap_or(0));
        Self { own, wire, partners, current, clock, failed: Mutex::default() }
    }

    fn failed(&self) -> MutexGuard<'_, Option<Mono>> {
        locked(&self.failed)
    }

    /// Who is asked, one after the other.
    fn places(&self) -> Vec<Place> {
        let (before, from) = self.partners.split_at_checked(self.current.load(Ordering::Relaxed)).unwrap_or_default();
        let mut places: Vec<Place> = from.iter().chain(before).cloned().map(Place::Partner).collect();
        if self.own.is_some() {
            let in_doubt = self.failed().is_some_and(|at| self.clock.mono().since(at) < DOUBT);
            places.insert(if in_doubt { places.len() } else { 0 }, Place::Own);
        }
        places
    }

    /// Asks until there is an answer or the budget is spent. What is sent again is the same, so a change is made once.
    ///
    /// # Errors
    /// As [`DcsError`] says; never `Conflict`. Of anything but a change is surely not known that it was done, so it is
    /// never `Unknown`.
    pub async fn ask(&self, request: Request, patience: Patience, budget: Duration) -> Result<Answer, DcsError> {
        let places = self.places();
        let mut attempts = Attempts::new(self.clock.mono(), budget, places.len(), patience);
        let mut turns = places.iter().cycle();
        let changes = !matches!(request, Request::Read { .. } | Request::Status);
        let (mut lost, mut first, mut last) = (false, true, "no time left".to_owned());
        let bad_end = |lost: bool, text: String, surely: fn(String) -> DcsError| {
            if lost && changes { DcsError::Unknown(text) } else { surely(text) }
        };
        loop {
            let time = match attempts.next(self.clock.mono()) {
                Next::GiveUp => {
                    let text = format!("Raft is not responding properly: {last}");
                    return Err(bad_end(lost, text, DcsError::Unreachable));
                }
                Next::Pause(time) => {
                    sleep(time).await;
                    continue;
                }
                Next::Try(time) => time,
            };
            let Some(place) = turns.next() else {
                return Err(DcsError::Unreachable("raft: no node is known".to_owned()));
            };
            let failure = match self.one_try(place, Question::new(time, request.clone())).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            if first && *place == Place::Own && matches!(failure, Failure::NotDone(_)) {
                // It may stand still, and then there was no time lost: the partners have their tries all the same.
                attempts.once_more();
            }
            self.leave(place, &failure, std::mem::take(&mut first));
            match failure {
                Failure::Refused(text) => return Err(bad_end(lost, text, DcsError::Refused)),
                Failure::NotDone(text) => last = text,
                Failure::Unknown(text) => {
                    lost = true;
                    last = text;
                }
            }
        }
    }

    /// As [`Service::local_items`] of the own node.
    pub fn local_items(&self, prefix: &str) -> Option<(u64, Vec<Item>)> {
        self.own.as_ref()?.local_items(prefix)
    }

    /// Waits for changes after a revision, long or only so `brief`.
    ///
    /// # Errors
    /// Why there is none; another node is asked next time.
    pub async fn watch(&self, prefix: &str, after: u64, brief: Option<Duration>) -> Result<News, String> {
        let place = self.places().into_iter().next().ok_or_else(|| "no node is known".to_owned())?;
        let time = brief.unwrap_or(if place == Place::Own { OWN_WATCH } else { FAR_WATCH });
        let request = Request::Watch { prefix: prefix.to_owned(), after };
        let failure = match self.one_try(&place, Question::new(time, request)).await {
            Ok(Answer::Changes { revision, changes, regained }) => return Ok(News { revision, changes, regained }),
            Ok(_) => Failure::Unknown("it answers something else".to_owned()),
            Err(failure) => failure,
        };
        self.leave(&place, &failure, false);
        Err(failure.to_string())
    }

    async fn one_try(&self, place: &Place, question: Question) -> Result<Answer, Failure> {
        let answer = match (place, &self.own) {
            (Place::Own, Some(own)) => {
                let answer = timeout(question.budget(), own.serve(question)).await;
                answer.map_err(|_| Failure::Unknown("the own node is too slow".to_owned()))?
            }
            (Place::Own, None) => return Err(Failure::NotDone("there is no own node".to_owned())),
            (Place::Partner(address), _) => self.wire.ask(address, &question).await.map_err(|error| match error {
                TransportError::NotSent(text) => Failure::NotDone(text),
                TransportError::Lost(text) => Failure::Unknown(text),
            })?,
        };
        if let Answer::Failed(failure) = answer { Err(failure) } else { Ok(answer) }
    }

    /// The next one is asked from now on. The first failure of a request is worth a line, the many that follow are not.
    fn leave(&self, place: &Place, failure: &Failure, first: bool) {
        match place {
            Place::Own => *self.failed() = Some(self.clock.mono()),
            Place::Partner(address) => {
                if let Some(at) = self.partners.iter().position(|partner| partner == address) {
                    self.current.store((at + 1) % self.partners.len(), Ordering::Relaxed);
                }
            }
        }
        // The reason names a partner by itself.
        let whom = if *place == Place::Own { "the own node" } else { "a partner" };
        if first {
            tracing::error!("Request to {whom} of the store failed: {failure}");
        } else {
            tracing::debug!("Request to {whom} of the store failed: {failure}");
        }
    }
}
