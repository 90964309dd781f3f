//! What the sessions share, and the requests that concern all of them.

use super::backend::secure;
use super::certificate::Certificates;
use super::functions::Hashes;
use super::host::{Host, Options, Route, Target};
use super::peer::Peer;
use super::protocol::startup::{self, CancelKey};
use super::registry::{Group, Registry};
use super::state::Catalog;
use super::verifiers::Verifiers;
use crate::reports::sessions::{Reason, SessionInfo};
use crate::types::Mono;
use openssl::ssl::Ssl;
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OnceCell, watch};
use tokio::time::{sleep, timeout};

const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);
/// For one attempt to log in and restore. All sessions do that at once.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_RETRY: Duration = Duration::from_millis(20);
const LONGEST_RETRY: Duration = Duration::from_millis(500);
const OUT_OF_TIME: &str = "the check ran out of time; repeat it, or raise proxy.hold_timeout";

/// The time of a hold or a check, the database and the user. One user's session does not read for another's.
type CatalogKey = (Mono, String, String);

#[derive(Default)]
pub struct SessionPort {
    pub(super) route: watch::Sender<Route>,
    pub(super) registry: Registry,
    pub(super) certificates: Certificates,
    pub(super) verifiers: Verifiers,
    pub(super) functions: Hashes,
    /// The sessions that a planned stop waits for.
    pub(super) active: Group,
    /// The held sessions with LISTEN. The others wait for them, so that they miss no notification.
    pub(super) listeners: Group,
    catalogs: RefCell<HashMap<CatalogKey, Rc<OnceCell<Catalog>>>>,
    checking: Mutex<()>,
    /// A rehearsal takes a further connection to the server, so they run one at a time.
    pub(super) rehearsing: Mutex<()>,
}

impl SessionPort {
    pub fn set_route(&self, route: Route) {
        if *self.route.borrow() != route {
            self.route.send_replace(route);
        }
    }

    pub(super) fn options(&self) -> Arc<Options> {
        Arc::clone(&self.route.borrow().options)
    }

    /// The server's side of a TLS connection, with the certificate of this member's server.
    pub async fn accept_tls(&self, now: Mono) -> Option<Ssl> {
        Ssl::new(self.certificates.get(&self.options(), now).await?.for_clients.context()).ok()
    }

    /// The roles that the user is a member of. `None` if only a standby can be asked, which may lack a REVOKE.
    pub async fn roles_of(&self, user: &str, primary: &Target, now: Mono) -> io::Result<Option<BTreeSet<String>>> {
        self.verifiers.roles_of(user, primary, &self.options(), now).await
    }

    /// Waits until every session is held for the stop announced at `since`, or is known to be unable to move. The
    /// caller sets the deadline.
    pub async fn held(&self, since: Mono) {
        drop(self.route.subscribe().wait_for(|route| route.hold >= Some(since)).await);
        self.active.emptied().await;
    }

    #[must_use]
    pub fn list(&self) -> Vec<SessionInfo> {
        self.registry.all().iter().map(|entry| SessionInfo { obstacle: None, ..entry.info.borrow().clone() }).collect()
    }

    /// Lists the sessions after each has rehearsed a move.
    pub async fn check(&self, host: &impl Host) -> Vec<SessionInfo> {
        let _alone = self.checking.lock().await;
        let (unanswered, now) = (Group::default(), host.now());
        for entry in self.registry.all().iter().filter(|entry| !entry.info.borrow().held) {
            entry.info.borrow_mut().obstacle = Some(Reason::Transaction.into());
            entry.check.replace(Some((now, unanswered.join())));
            entry.wake.notify_one();
        }
        drop(timeout(self.options().hold_timeout, unanswered.emptied()).await);
        let mut sessions = Vec::new();
        for entry in self.registry.all() {
            let mut info = entry.info.borrow().clone();
            // The proxy takes over the server connection only between transactions, so it is not waiting for one.
            if entry.check.take().is_some() && entry.backend.borrow().is_none() {
                info.obstacle = Some(Reason::Unreadable.with(OUT_OF_TIME));
            }
            entry.wake.notify_one();
            sessions.push(info);
        }
        sessions
    }

    /// Returns whether the key is known, after the server has taken the request.
    pub async fn cancel(&self, host: &impl Host, key: CancelKey) -> bool {
        let Some(entry) = self.registry.get(key) else { return false };
        let (backend, has_tls) = (entry.backend.borrow().clone(), entry.info.borrow().tls);
        let Some((server, key)) = backend else {
            entry.is_cancelled.set(true);
            entry.wake.notify_one();
            return true;
        };
        let sent = async {
            let (mut peer, _) = self.connect(host, &server, has_tls).await?;
            peer.queue(&startup::cancel_request(key));
            peer.receive(0).await
        };
        drop(timeout(CANCEL_TIMEOUT, sent).await);
        true
    }

    /// A server connection is encrypted if the client's is, so `hostssl` and `pg_stat_ssl` keep their meaning.
    pub(super) async fn connect(
        &self,
        host: &impl Host,
        server: &Target,
        has_tls: bool,
    ) -> io::Result<(Peer, Option<Vec<u8>>)> {
        let mut tls = None;
        if has_tls {
            let contexts = self.certificates.get(&self.options(), host.now()).await;
            let contexts = contexts.ok_or_else(|| io::Error::other("TLS is no longer configured"))?;
            tls = Some(contexts.for_servers.session(&server.host).map_err(io::Error::other)?);
        }
        secure(host.dial(server).await?, tls).await
    }

    /// Repeats `attempt` on the primary until it succeeds, or for `wait_timeout`. Returns the last error.
    pub(super) async fn on_primary<T>(
        &self,
        host: &impl Host,
        mut attempt: impl AsyncFnMut(&Target) -> io::Result<T>,
    ) -> Result<T, String> {
        let (mut routes, mut since, mut pause) = (self.route.subscribe(), host.now(), FIRST_RETRY);
        let mut error = "no member qualifies".to_owned();
        loop {
            let route = routes.borrow_and_update().clone();
            if let Some(server) = route.primary() {
                tokio::select! {
                    biased;
                    _ = routes.wait_for(|now| !now.keeps(server) || now.hold.is_some()) => continue,
                    result = timeout(ATTEMPT_TIMEOUT, attempt(server)) => match result.map_err(io::Error::from).flatten() {
                        Ok(value) => return Ok(value),
                        Err(failure) => error = format!("{}: {failure}", server.name),
                    },
                }
            }
            if route.extends_wait {
                since = host.now();
            } else if host.now() >= since + route.options.wait_timeout {
                return Err(error);
            }
            let _counted = host.waiting();
            tokio::select! {
                _ = routes.changed() => {}
                () = sleep(pause) => pause = (pause * 2).min(LONGEST_RETRY),
            }
        }
    }

    pub(super) fn catalog(&self, key: CatalogKey) -> Rc<OnceCell<Catalog>> {
        let mut catalogs = self.catalogs.borrow_mut();
        catalogs.retain(|(at, ..), _| *at >= key.0);
        Rc::clone(catalogs.entry(key).or_default())
    }
}
