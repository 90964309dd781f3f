//! The server's side of a move: read the state, wait for the stop, and restore it on the next primary.

use super::backend::{Batch, Failure};
use super::host::{Event, Host, Route, Target};
use super::login::{Applicant, Link, Refusal};
use super::protocol::frames::{error_field, message};
use super::protocol::scram::Keys;
use super::protocol::tracker::Tracker;
use super::registry::Entry;
use super::state::{Catalog, State, StateError};
use crate::reports::sessions::{Obstacle, Reason};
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
const TOO_MANY_CONNECTIONS: &[u8] = b"53300";

/// How a session goes on after its state was read.
pub enum Outcome {
    /// It has moved, or the stop was called off.
    Resumed,
    /// There was no hold.
    Read(Box<State>),
    Stays(Obstacle),
}

pub struct Mover<'a, H> {
    pub who: &'a Applicant<'a, H>,
    pub keys: &'a Keys,
    pub tracker: &'a Tracker,
    pub entry: &'a Entry,
    pub link: &'a mut Link,
}

impl<H: Host> Mover<'_, H> {
    /// At a boundary: reads the state for the hold or check that began at `round`, and moves if there is a hold.
    /// An error ends the session.
    pub async fn run(mut self, round: Mono) -> Result<Outcome, Obstacle> {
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
        let state = match state {
            Ok(state) if routes.borrow().hold == Some(round) => state,
            Ok(state) => return Ok(Outcome::Read(Box::new(state))),
            Err(obstacle) => return Ok(Outcome::Stays(obstacle)),
        };
        self.entry.check.take();
        self.entry.info.borrow_mut().held = true;
        tokio::select! {
            biased;
            _ = routes.wait_for(|route| route.is_restoring) => return Err(Reason::Restore.into()),
            held = self.hold(&state) => held?,
        }
        self.entry.info.borrow_mut().held = false;
        Ok(Outcome::Resumed)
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
        if listed.is_none() && catalog.has_executor(backend, &traces.receivers).await? {
            return Err(StateError::Obstacle(
                Reason::ComputedSettings.with("in a string that a function may have run"),
            ));
        }
        let names = traces.names.iter().chain(&catalog.names).chain(listed.into_iter().flatten());
        let names: BTreeSet<&str> = names.map(String::as_str).collect();
        let state = State::read(backend, Vec::from_iter(names).join(","), self.tracker.unnamed()).await?;
        if state.listens() && !options.moves_listeners {
            return Err(Reason::Listening.into());
        }
        let at_login = self.link.functions.as_ref();
        if listed.is_none()
            && !port.functions.are_unchanged(backend, startup, at_login).await.map_err(StateError::Broken)?
        {
            return Err(Reason::ChangedFunctions.into());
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
        let (Link { server, backend, active, .. }, mut routes) = (&mut *self.link, self.who.port.route.subscribe());
        let is_over = |route: &Route| route.hold.is_none() && !route.extends_wait || !route.keeps(server);
        tokio::select! {
            biased;
            failure = backend.ended() => return Err(failure),
            _ = routes.wait_for(is_over) => {}
        }
        if !routes.borrow().keeps(server) {
            return Err(timeout(FAREWELL_TIMEOUT, backend.ended()).await.map_err(io::Error::from)?);
        }
        // The report of a restart can overtake the end of the connection.
        timeout(READ_TIMEOUT, backend.run(Batch::begin())).await.map_err(io::Error::from)??;
        *active = Some(self.who.port.active.join());
        Ok(())
    }

    async fn restore(&mut self, state: &State) -> Result<(), Obstacle> {
        let (who, keys) = (self.who, self.keys);
        self.link.backend.peer.close();
        let reopened = who.port.on_primary(who.host, async |server| reopen(who, keys, server, state).await);
        let (link, restored) = reopened.await.map_err(|error| Reason::NoPrimary.with(error))??;
        state.check_successor(&restored)?;
        let former = std::mem::replace(self.link, link);
        self.link.backend.undelivered.splice(0..0, former.backend.undelivered);
        let mut info = self.entry.info.borrow_mut();
        (info.server, info.pid, info.moves) = (self.link.server.name.clone(), self.link.backend.pid(), info.moves + 1);
        who.host.report(who.address, Event::Moved);
        Ok(())
    }
}

/// Logs in and restores the state. Returns it as read back too. The outer error is temporary.
async fn reopen<H: Host>(
    who: &Applicant<'_, H>,
    keys: &Keys,
    server: &Target,
    state: &State,
) -> io::Result<Result<(Link, State), Obstacle>> {
    let mut link = match who.log_in(server, keys).await? {
        Ok((link, _)) => link,
        Err(Refusal::Denied(denial)) => return Ok(Err(Reason::Login.with(denial.text))),
        Err(Refusal::ByServer(body)) if error_field(&body, b'C') == TOO_MANY_CONNECTIONS => {
            return Err(io::Error::other(Failure::Fatal(body)));
        }
        Err(Refusal::ByServer(body)) => return Ok(Err(Reason::Login.with(Failure::Fatal(body)))),
        Err(Refusal::Abandoned) => return Ok(Err(Reason::Login.into())),
    };
    match state.restore(&mut link.backend).await {
        Ok(restored) => Ok(Ok((link, restored))),
        Err(StateError::Obstacle(obstacle)) => Ok(Err(obstacle)),
        Err(StateError::Broken(failure)) if failure.is_temporary() => Err(io::Error::other(failure)),
        Err(StateError::Broken(failure)) => Ok(Err(Reason::Settings.with(failure))),
    }
}

/// Restores the state in a second session on the same server, to see what would close it in a move.
pub async fn rehearse<H: Host>(
    who: &Applicant<'_, H>,
    keys: &Keys,
    server: Target,
    state: Box<State>,
) -> Option<Obstacle> {
    let _alone = who.port.rehearsing.lock().await;
    match reopen(who, keys, &server, &state).await.ok()? {
        Ok((mut link, _)) => {
            link.backend.peer.queue(&message(b'X', &[]));
            drop(link.backend.peer.finish().await);
            None
        }
        Err(obstacle) => Some(obstacle),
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
