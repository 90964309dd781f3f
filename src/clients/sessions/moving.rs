//! The server's side of a move: read the state, wait for the stop, and restore it on the next primary.

use super::backend::{Batch, Failure};
use super::host::{Event, Host, Route};
use super::login::{Applicant, Link, Refusal};
use super::protocol::scram::Keys;
use super::protocol::tracker::Tracker;
use super::registry::Entry;
use super::state::{Catalog, State, StateError};
use crate::cluster::sessions::{Obstacle, Reason};
use crate::types::Mono;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;
use tokio::time::timeout;

/// The server ends each of the proxy's statements much earlier.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// For the last message of a server that has lost its role.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(2);
const LISTENERS_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Mover<'a, H> {
    pub who: &'a Applicant<'a, H>,
    pub keys: &'a Keys,
    pub tracker: &'a Tracker,
    pub entry: &'a Entry,
    pub link: &'a mut Link,
}

impl<H: Host> Mover<'_, H> {
    /// At a boundary: reads the state for the hold or check that began at `round`, and moves if there is a hold.
    /// Returns why the session has to stay on its server. An error ends it.
    pub async fn run(mut self, round: Mono) -> Result<Option<Obstacle>, Obstacle> {
        let (mut routes, server) = (self.who.port.route.subscribe(), self.link.server.clone());
        let read = tokio::select! {
            read = timeout(READ_TIMEOUT, self.read(round)) => read.map_err(|_| Reason::Unreadable)?,
            _ = routes.wait_for(|route| !route.keeps(&server)) => return Err(Reason::Unplanned.into()),
        };
        let state = match read {
            Ok(state) => Ok(state),
            Err(StateError::Obstacle(obstacle)) => Err(obstacle),
            Err(StateError::Broken(failure)) => return Err(Reason::Unreadable.with(failure)),
        };
        self.entry.info.borrow_mut().obstacle = state.as_ref().err().cloned();
        self.entry.check.take();
        let state = match state {
            Ok(state) if routes.borrow().hold == Some(round) => state,
            other => return Ok(other.err()),
        };
        self.entry.info.borrow_mut().held = true;
        tokio::select! {
            biased;
            _ = routes.wait_for(|route| route.is_restoring) => return Err(Reason::Restore.into()),
            held = self.hold(&state) => held?,
        }
        self.entry.info.borrow_mut().held = false;
        Ok(None)
    }

    async fn read(&mut self, round: Mono) -> Result<State, StateError> {
        let (port, startup, traces) = (self.who.port, &self.who.startup, self.tracker.traces());
        let (options, backend) = (port.options(), &mut self.link.backend);
        let listed = options.listed_settings.get(&startup.database);
        if traces.computes_names && listed.is_none() {
            return Err(StateError::Obstacle(Reason::ComputedSettings.with("in a statement of the session")));
        }
        let catalog = port.catalog((round, startup.database.clone(), startup.user.clone()));
        let catalog = catalog.get_or_try_init(|| Catalog::read(backend)).await?;
        if let (Some(object), None) = (&catalog.computed_in, listed) {
            return Err(StateError::Obstacle(Reason::ComputedSettings.with(format!("in {object}"))));
        }
        let names = traces.names.iter().chain(&catalog.names).chain(listed.into_iter().flatten());
        let names: BTreeSet<&str> = names.map(String::as_str).collect();
        let state = State::read(backend, Vec::from_iter(names).join(","), self.tracker.unnamed()).await?;
        if listed.is_none() {
            Catalog::check_is_complete(backend).await?;
        }
        Ok(state)
    }

    async fn hold(&mut self, state: &State) -> Result<(), Obstacle> {
        let port = self.who.port;
        let listening = state.listens().then(|| port.listeners.join());
        self.link.active = None;
        match self.stop().await {
            Ok(()) => return Ok(()),
            Err(failure) if failure.is_clean_stop() => self.restore(state).await?,
            Err(failure) => return Err(Reason::Unplanned.with(failure)),
        }
        drop(listening);
        await_listeners(self.who).await;
        Ok(())
    }

    /// Waits for the end of the connection. Succeeds if the stop is called off.
    async fn stop(&mut self) -> Result<(), Failure> {
        let (Link { server, backend, active }, mut routes) = (&mut *self.link, self.who.port.route.subscribe());
        let is_over = |route: &Route| route.hold.is_none() && !route.extends_wait || !route.keeps(server);
        tokio::select! {
            biased;
            failure = backend.ended() => return Err(failure),
            _ = routes.wait_for(is_over) => {}
        }
        if !routes.borrow().keeps(server) {
            return Err(timeout(FAREWELL_TIMEOUT, backend.ended()).await.map_err(io::Error::from)?);
        }
        // News of a restart can overtake the end of the connection.
        timeout(READ_TIMEOUT, backend.run(Batch::begin())).await.map_err(io::Error::from)??;
        *active = Some(self.who.port.active.join());
        Ok(())
    }

    async fn restore(&mut self, state: &State) -> Result<(), Obstacle> {
        let (who, keys) = (self.who, self.keys);
        self.link.backend.peer.close();
        let restored = who.port.on_primary(who.host, async |server| {
            let mut link = match who.log_in(server, keys).await? {
                Ok((link, _)) => link,
                Err(Refusal::Denied(denial)) => return Ok(Err(Reason::Login.with(denial.text))),
                Err(Refusal::ByServer(body)) => return Ok(Err(Reason::Login.with(Failure::Fatal(body)))),
                Err(Refusal::Abandoned) => return Ok(Err(Reason::Login.into())),
            };
            if !link.backend.has_defaults_of(&self.link.backend) {
                return Ok(Err(Reason::Settings.with("the defaults of the role or the database have changed")));
            }
            match state.restore(&mut link.backend).await {
                Ok(()) => Ok(Ok(link)),
                Err(StateError::Obstacle(obstacle)) => Ok(Err(obstacle)),
                Err(StateError::Broken(failure)) if failure.is_temporary() => Err(io::Error::other(failure)),
                Err(StateError::Broken(failure)) => Ok(Err(Reason::Settings.with(failure))),
            }
        });
        let former = std::mem::replace(self.link, restored.await.map_err(|error| Reason::NoPrimary.with(error))??);
        self.link.backend.undelivered.splice(0..0, former.backend.undelivered);
        let mut info = self.entry.info.borrow_mut();
        (info.server, info.pid, info.moves) = (self.link.server.name.clone(), self.link.backend.pid(), info.moves + 1);
        who.host.report(who.address, Event::Moved);
        Ok(())
    }
}

/// Keeps a session from sending notifications before those with LISTEN have arrived, or are held again.
pub async fn await_listeners<H>(who: &Applicant<'_, H>) {
    let mut routes = who.port.route.subscribe();
    tokio::select! {
        _ = timeout(LISTENERS_TIMEOUT, who.port.listeners.emptied()) => {}
        _ = routes.wait_for(|route| route.hold.is_some()) => {}
    }
}
