//! GET /leader?watch=true: a stream of [`Bulletin`]s, one line for each change.
//!
//! There can be thousands of watchers. They have connection slots of their own, share each rendered line, and write one
//! at a time, so that a request of another member never waits for all of them.

use super::bulletin::bulletin;
use super::call::Target;
use super::{Freshness, Gateway, Snapshot};
use crate::cluster::Role;
use crate::reports::bulletin::Bulletin;
use actix_web::web::Bytes;
use futures_util::Stream;
use rustix::process::{Resource, getrlimit};
use std::cell::RefCell;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::sleep;

const MAX_WATCHERS: usize = 4096;
/// The descriptors that watchers leave to the agent and to the other clients of the REST API.
const RESERVED_DESCRIPTORS: usize = 960;
/// How often the server of a new leader is asked whether it has been promoted, and for how long each time.
const PROMOTION_POLL: Duration = Duration::from_millis(10);
const STATUS_TIMEOUT: Duration = Duration::from_millis(30);
/// The shortest time between two lines that only renew a bulletin.
const SHORTEST_RENEWAL: Duration = Duration::from_millis(250);
/// How often a standby tries a login while it is watched. TLS hides from a proxy that its clients are refused.
const LOGIN_CHECK: Duration = Duration::from_secs(10);

#[derive(Clone, Default)]
struct Line {
    text: Bytes,
    /// 0 until the first bulletin. It stays the same if only `lag` has changed.
    serial: u64,
    lag: Option<u64>,
}

/// Must be used within a `LocalSet`.
pub(super) struct Watchers {
    gateway: Arc<dyn Gateway>,
    slots: Arc<Semaphore>,
    /// That of the running [`publish`] task. The task ends with its last watcher.
    lines: RefCell<Option<watch::Sender<Line>>>,
    turn: Rc<Mutex<()>>,
}

impl Watchers {
    pub(super) fn new(gateway: Arc<dyn Gateway>) -> Self {
        let descriptors = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
        let slots = descriptors.unwrap_or(usize::MAX).saturating_sub(RESERVED_DESCRIPTORS).min(MAX_WATCHERS);
        Self { gateway, slots: Arc::new(Semaphore::new(slots)), lines: RefCell::default(), turn: Rc::default() }
    }

    /// A slot for a request that asks for the stream. Without one, the request is an ordinary health check, and its
    /// sender polls.
    pub(super) fn admit(&self, target: &Target) -> Option<OwnedSemaphorePermit> {
        let is_asked = target.path == "/leader" && target.parameter("watch") == Some("true");
        is_asked.then(|| Arc::clone(&self.slots).try_acquire_owned().ok())?
    }

    /// The lines for one watcher, while `may_stay` is true. A change of the lag counts only if it crosses `lag`.
    pub(super) fn lines<F: Fn() -> bool + 'static>(
        &self,
        target: &Target,
        may_stay: F,
    ) -> impl Stream<Item = Result<Bytes, Infallible>> + use<F> {
        let limit: Option<u64> = target.parameter("lag").and_then(|bytes| bytes.parse().ok());
        let news =
            move |line: &Line| (line.serial, limit.is_some_and(|limit| line.lag.is_some_and(|lag| lag <= limit)));
        let state = (self.subscribe(), Rc::clone(&self.turn), may_stay, news(&Line::default()));
        futures_util::stream::unfold(state, move |(mut lines, turn, may_stay, sent)| async move {
            lines.wait_for(|line| news(line) != sent).await.ok()?;
            let own_turn = turn.lock().await;
            tokio::task::yield_now().await;
            drop(own_turn);
            let line = lines.borrow().clone();
            may_stay().then(|| (Ok(line.text.clone()), (lines, turn, may_stay, news(&line))))
        })
    }

    pub(super) async fn gone(&self) {
        let lines = self.lines.borrow().clone();
        if let Some(lines) = lines {
            lines.closed().await;
        }
    }

    fn subscribe(&self) -> watch::Receiver<Line> {
        let mut lines = self.lines.borrow_mut();
        lines.take_if(|sender| sender.is_closed());
        let start = || {
            let sender = watch::Sender::default();
            tokio::task::spawn_local(publish(Arc::clone(&self.gateway), sender.clone()));
            sender
        };
        lines.get_or_insert_with(start).subscribe()
    }
}

/// Renders a line for each change, and when half of the validity of the last one has passed.
async fn publish(gateway: Arc<dyn Gateway>, lines: watch::Sender<Line>) {
    let (clock, mut snapshots) = (gateway.clock(), gateway.snapshots());
    let (refusals, mut refuses_logins) = watch::channel(false);
    let publishing = async {
        drop(snapshots.wait_for(|now| now.knows_role()).await);
        let (mut last, mut due) = (Bulletin::default(), clock.mono());
        loop {
            let snapshot = Arc::clone(&snapshots.borrow_and_update());
            let is_promoting = snapshot.lease_until > Some(clock.mono()) && snapshot.server.role == Role::Promoted;
            let is_promoted = is_promoting && has_left_recovery(&*gateway, &snapshot, &last).await;
            let now = clock.mono();
            let new = Bulletin {
                refuses_logins: *refuses_logins.borrow_and_update(),
                ..bulletin(&snapshot, is_promoted, now)
            };
            let position = if new.is_unfed { last.position } else { new.position };
            let is_news =
                now >= due || new != Bulletin { valid_ms: new.valid_ms, lag: new.lag, position, ..last.clone() };
            if is_news {
                due = now + (Duration::from_millis(new.valid_ms) / 2).max(SHORTEST_RENEWAL);
            }
            if is_news || new.lag != last.lag {
                let text = (serde_json::to_string(&new).unwrap_or_default() + "\n").into();
                lines.send_modify(|line| *line = Line { text, serial: line.serial + u64::from(is_news), lag: new.lag });
            }
            last = new;
            let checkpoint = super::facts::long_checkpoint(&snapshot).map(|period| period.start).filter(|at| *at > now);
            let next = checkpoint.unwrap_or(due).min(due).since(now);
            tokio::select! {
                Ok(()) = snapshots.changed() => {}
                Ok(()) = refuses_logins.changed() => {}
                () = sleep(if is_promoting && !is_promoted { PROMOTION_POLL } else { next }) => {}
            }
        }
    };
    tokio::select! {
        () = lines.closed() => {}
        () = publishing => {}
        () = check_logins(&*gateway, refusals) => {}
    }
}

async fn check_logins(gateway: &dyn Gateway, refusals: watch::Sender<bool>) {
    loop {
        sleep(LOGIN_CHECK).await;
        let is_standby = gateway.snapshot().server.role == Role::Replica;
        refusals.send_replace(is_standby && gateway.refuses_logins().await);
    }
}

/// The agent learns of the end of a promotion later than the server's clients could.
async fn has_left_recovery(gateway: &dyn Gateway, snapshot: &Snapshot, last: &Bulletin) -> bool {
    let ask = async || gateway.live_status(Freshness::Recent(Duration::ZERO), STATUS_TIMEOUT).await;
    let is_known = last.leads && last.role == Some(Role::Primary);
    snapshot.settings.global.standby_cluster.is_none() && (is_known || ask().await.is_some_and(|it| !it.in_recovery))
}
