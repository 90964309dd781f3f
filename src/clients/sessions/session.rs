//! One client, from its first byte to its last.

use super::host::{Denial, Event, Host, Route};
use super::login::{self, Applicant, Link, Refusal};
use super::moving::{Mover, Outcome, await_listeners, rehearse};
use super::peer::Peer;
use super::port::SessionPort;
use super::protocol::frames::{self, message};
use super::protocol::held;
use super::protocol::scram::Keys;
use super::protocol::startup::Opening;
use super::protocol::tracker::Tracker;
use super::registry::Entry;
use super::relay::{self, Stop};
use crate::config::hba::Transport;
use crate::reports::sessions::{Obstacle, Reason, SessionInfo};
use crate::types::Mono;
use bytes::Buf as _;
use futures_util::future::{LocalBoxFuture, OptionFuture};
use std::future::poll_fn;
use std::mem::take;
use std::net::SocketAddr;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How much of its requests a held client can cancel.
const MOST_WAITING: usize = 256 * 1024;
/// How long a hold lets a session go on that may call `currval` next.
const CURRVAL_GRACE: Duration = Duration::from_millis(500);

/// Serves a client to its end. Returns the label of that end for metrics.
pub async fn serve(port: &SessionPort, host: &impl Host, stream: TcpStream, address: SocketAddr) -> &'static str {
    // The large futures are boxed, so that an idle session does not keep their memory.
    let Some((mut client, channel, packet)) = Box::pin(login::open(port, host, stream)).await else {
        return "abandoned";
    };
    let end = match packet {
        Ok(Opening::Startup(startup)) => run(&Applicant { port, host, address, channel, startup }, &mut client).await,
        Ok(Opening::Cancel(key)) => {
            if !Box::pin(port.cancel(host, key)).await {
                host.cancel_elsewhere(key).await;
            }
            Ok("cancel")
        }
        Ok(Opening::Tls | Opening::Gss) => Err(Refusal::Abandoned),
        Err(text) => Err(Denial::new("unsupported", "08P01", text, "startup packet").into()),
    };
    let label = end.unwrap_or_else(|refusal| match refusal {
        Refusal::Abandoned => "abandoned",
        Refusal::Denied(denial) => {
            host.report(address, Event::Refused(&denial));
            client.queue(&frames::error("FATAL", denial.code, &denial.text));
            denial.label
        }
        Refusal::ByServer(body) => {
            client.queue(&message(b'E', &[&body]));
            "server"
        }
    });
    drop(timeout(CLOSE_TIMEOUT, client.finish()).await);
    label
}

async fn run<H: Host>(who: &Applicant<'_, H>, client: &mut Peer) -> Result<&'static str, Refusal> {
    let full = || Denial::new("limit", "53300", "too many clients for proxy.max_connections", "session port");
    let _place = who.host.reserve().ok_or_else(full)?;
    let (keys, mut link, greeting) = Box::pin(who.admit(client)).await?;
    await_listeners(who).await;
    let registration = who.port.registry.add(SessionInfo {
        client: SocketAddr::new(who.address.ip().to_canonical(), who.address.port()),
        user: who.startup.user.clone(),
        database: who.startup.database.clone(),
        tls: who.channel.transport == Transport::Tls,
        server: link.server.name.clone(),
        pid: link.backend.pid(),
        held: false,
        moves: 0,
        obstacle: None,
    })?;
    client.queue(&greeting);
    link.backend.undelivered.splice(0..0, [message(b'K', &[&registration.key]), message(b'Z', &[b"I"])].concat());
    let (tracker, entry) = (Tracker::default(), &*registration.entry);
    let mut session = Session { who, keys: &keys, client, link, tracker, entry, stay: None, rehearsal: None };
    session.attach();
    let Err(obstacle) = session.run().await else {
        drop(timeout(CLOSE_TIMEOUT, session.link.backend.peer.finish()).await);
        return Ok("closed");
    };
    who.host.report(who.address, Event::Closed(&obstacle));
    if session.tracker.can_interject() {
        session.client.queue(&frames::error("FATAL", "57P01", &format!("terminating connection: {obstacle}")));
    }
    Ok("cut")
}

/// A session that cannot move goes on until its server stops. Each further request may remove the obstacle.
struct Stay {
    hold: Mono,
    requests: u64,
    obstacle: Obstacle,
}

struct Session<'a, H> {
    who: &'a Applicant<'a, H>,
    keys: &'a Keys,
    client: &'a mut Peer,
    link: Link,
    tracker: Tracker,
    entry: &'a Entry,
    stay: Option<Stay>,
    /// The rest of a check. The client does not wait for it.
    rehearsal: Option<LocalBoxFuture<'a, Option<Obstacle>>>,
}

impl<H: Host> Session<'_, H> {
    /// Succeeds if the client or the server has ended the session for reasons of its own.
    async fn run(&mut self) -> Result<(), Obstacle> {
        let mut routes = self.who.port.route.subscribe();
        loop {
            let route = routes.borrow_and_update().clone();
            if !route.keeps(&self.link.server) {
                return Err(self.obstacle(&route));
            }
            let (round, tried_at) = self.plan(&route);
            let grace = CURRVAL_GRACE.min(route.options.hold_timeout / 2);
            let grace = route.hold.map(|since| (since + grace).since(self.who.host.now())).unwrap_or_default();
            let seeks = |tracker: &Tracker| {
                route.is_draining
                    || round.is_some()
                        && tried_at != Some(tracker.requests())
                        && (grace.is_zero() || !tracker.expects_currval())
            };
            let Self { client, link, tracker, entry, rehearsal, .. } = self;
            let stop = tokio::select! {
                biased;
                _ = routes.changed() => continue,
                () = entry.wake.notified() => continue,
                () = sleep(grace), if !grace.is_zero() => continue,
                Some(obstacle) = OptionFuture::from(rehearsal.as_mut()) => {
                    entry.info.borrow_mut().obstacle = obstacle;
                    entry.check.take();
                    continue;
                }
                stop = poll_fn(|context| relay::poll(context, (client, &mut link.backend.peer), tracker, seeks)) => stop,
            };
            match (stop, round) {
                (Stop::Boundary, _) if route.is_draining => return Err(Reason::ProxyStop.into()),
                (Stop::Boundary, Some(round)) if self.tracker.traces().pin.is_none() => {
                    if !Box::pin(self.pause(round)).await? {
                        return Ok(());
                    }
                }
                (Stop::Boundary, _) => {}
                (Stop::ClientGone, _) => return Ok(()),
                (Stop::ServerGone, _) if self.tracker.is_terminated() => return Ok(()),
                (Stop::ServerGone, _) if route.hold.is_none() && self.tracker.has_fatal_error() => return Ok(()),
                (Stop::ServerGone, _) => return Err(self.obstacle(&route)),
            }
        }
    }

    /// The hold or check for which a boundary is wanted, and the number of requests at which that was tried in vain.
    fn plan(&mut self, route: &Route) -> (Option<Mono>, Option<u64>) {
        if route.hold.is_some() || self.entry.check.borrow().is_none() {
            self.rehearsal = None;
        }
        if let Some(reason) = self.tracker.traces().pin {
            self.rehearsal = None;
            self.entry.info.borrow_mut().obstacle = Some(reason.into());
            self.entry.check.take();
            self.link.active = None;
            return (None, None);
        }
        self.stay.take_if(|stay| Some(stay.hold) != route.hold);
        self.link.active = self.stay.is_none().then(|| self.who.port.active.join());
        let check = self.entry.check.borrow().as_ref().map(|(since, _)| *since).filter(|_| self.rehearsal.is_none());
        (route.hold.or(check), self.stay.as_ref().filter(|_| check.is_none()).map(|stay| stay.requests))
    }

    /// Why the session was not held when its server went away.
    fn obstacle(&self, route: &Route) -> Obstacle {
        match (route.hold, self.tracker.traces().pin, &self.stay) {
            (None, ..) => Reason::Unplanned.into(),
            (_, Some(reason), _) => reason.into(),
            (_, None, Some(stay)) => stay.obstacle.clone(),
            (_, None, None) => Reason::Transaction.into(),
        }
    }

    /// Keeps the client waiting while the proxy uses the server connection. Returns whether it is still there.
    async fn pause(&mut self, round: Mono) -> Result<bool, Obstacle> {
        let Self { who, keys, client, link, tracker, entry, .. } = self;
        entry.backend.take();
        let mover = Mover { who, keys, tracker, entry, link };
        let result = tokio::select! {
            biased;
            end = attend(client, entry) => return end.map(|()| false),
            result = mover.run(round) => result,
        };
        self.attach();
        // The stop can interrupt a further attempt.
        let outcome = result.map_err(|error| match self.stay.take() {
            Some(stay) if error.reason == Reason::Unreadable => stay.obstacle,
            _ => error,
        })?;
        self.stay = None;
        match outcome {
            Outcome::Resumed => {}
            Outcome::Read(state) => {
                self.rehearsal = Some(Box::pin(rehearse(self.who, self.keys, self.link.server.clone(), state)));
            }
            Outcome::Stays(obstacle) => {
                self.entry.check.take();
                self.stay = Some(Stay { hold: round, requests: self.tracker.requests(), obstacle });
            }
        }
        Ok(true)
    }

    /// Tells the client what it has missed, and directs its cancel requests to the server.
    fn attach(&mut self) {
        let Link { server, backend, .. } = &mut self.link;
        for (name, value) in take(&mut backend.parameters) {
            self.client.queue(&self.tracker.announce(name, value));
        }
        self.client.queue(&take(&mut backend.undelivered));
        self.entry.backend.replace(Some((server.clone(), backend.key)));
    }
}

/// Collects the requests of a waiting client, and cancels them on demand. Ends when the client leaves.
async fn attend(client: &mut Peer, entry: &Entry) -> Result<(), Obstacle> {
    loop {
        tokio::select! {
            biased;
            () = poll_fn(|context| poll_gone(context, client)) => return Ok(()),
            () = entry.wake.notified() => {}
        }
        if entry.is_cancelled.take() {
            let is_complete = client.inbox.len() + client.outbox.len() < MOST_WAITING;
            let (count, responses) = held::cancel(&client.inbox).filter(|_| is_complete).ok_or(Reason::Cancel)?;
            client.inbox.advance(count);
            client.queue(&responses);
        }
    }
}

fn poll_gone(context: &mut Context<'_>, client: &mut Peer) -> Poll<()> {
    let mut result = client.poll_flush(context);
    while !matches!(result, Poll::Ready(Err(_))) {
        if client.inbox.len() + client.outbox.len() >= MOST_WAITING {
            return Poll::Pending;
        }
        result = Poll::Ready(std::task::ready!(client.poll_fill(context)));
    }
    Poll::Ready(())
}
