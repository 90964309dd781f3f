//! A connection to one server. Responses arrive in request order, so requests can be pipelined.

use super::encoding::Malformed;
use super::protocol::{self, Reply, Request};
use super::sasl;
use crate::clock::Clock;
use crate::types::Mono;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

/// The maximum frame size. `jute.maxbuffer` is 1 MB by default.
const LARGEST: u32 = 16 << 20;
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// A follower reports active sessions to the ZooKeeper leader twice per `tickTime`, which is usually 2 s.
const REPORTED_AFTER: Duration = Duration::from_secs(2);
/// Requests that are closer together than this count as one.
const APART: Duration = Duration::from_millis(250);

/// TCP or TLS.
pub(super) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}
pub(super) type Stream = Box<dyn Transport>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum OpenError {
    #[error("{0}")]
    Failed(String),
    /// The server rejected the login.
    #[error("{0}")]
    Denied(String),
    /// The session to be resumed has expired.
    #[error("the session has expired")]
    Expired,
}

impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<Malformed> for OpenError {
    fn from(error: Malformed) -> Self {
        Self::Failed(error.to_string())
    }
}

/// A session as granted by the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Identity {
    /// 0 requests a new session.
    pub id: i64,
    pub password: Vec<u8>,
    pub timeout: Duration,
}

/// A request that awaits its response.
struct Waiting {
    number: i32,
    sent: Mono,
    response: oneshot::Sender<Reply>,
}

struct State {
    last_number: i32,
    waiting: VecDeque<Waiting>,
    pings: VecDeque<Mono>,
    events: VecDeque<String>,
    /// The send times of requests that got a response, oldest first.
    last_contact: VecDeque<Mono>,
    /// Pings keep the session alive until this time.
    keep_until: Mono,
    broken: Option<String>,
}

struct Shared {
    clock: Clock,
    opened: Mono,
    state: Mutex<State>,
    /// Notified on events and when the connection ends.
    bell: Notify,
    /// Notified when `keep_until` changes and when a ping gets its response.
    kept: Notify,
}

pub(super) struct Connection {
    frames: mpsc::UnboundedSender<Vec<u8>>,
    shared: Arc<Shared>,
    tasks: [AbortHandle; 3],
}

impl Drop for Connection {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl Connection {
    /// Resumes or creates a session, and logs in.
    pub async fn open(
        mut stream: Stream,
        wanted: &Identity,
        logins: &[(String, String)],
        pings_in_timeout: u32,
        clock: Clock,
    ) -> Result<(Self, Identity), OpenError> {
        let opened = clock.mono();
        let timeout = i32::try_from(wanted.timeout.as_millis()).unwrap_or(i32::MAX);
        stream.write_all(&protocol::connect(wanted.id, &wanted.password, timeout)).await?;
        let (id, password, timeout) = protocol::connected(&frame(&mut stream).await?)?;
        let timeout = u64::try_from(timeout).ok().filter(|ms| *ms > 0).ok_or(OpenError::Expired)?;
        for (scheme, credential) in logins {
            log_in(&mut stream, scheme, credential).await?;
        }
        let state = State {
            last_number: 0,
            waiting: VecDeque::new(),
            pings: VecDeque::new(),
            events: VecDeque::new(),
            last_contact: VecDeque::new(),
            keep_until: opened,
            broken: None,
        };
        let shared = Shared { clock, opened, state: Mutex::new(state), bell: Notify::new(), kept: Notify::new() };
        let (shared, (frames, outgoing)) = (Arc::new(shared), mpsc::unbounded_channel());
        let (input, output) = tokio::io::split(stream);
        let timeout = Duration::from_millis(timeout);
        let tasks = [
            tokio::spawn(receive(input, Arc::clone(&shared))).abort_handle(),
            tokio::spawn(send(output, outgoing, Arc::clone(&shared))).abort_handle(),
            tokio::spawn(keep_alive(frames.clone(), Arc::clone(&shared), timeout / pings_in_timeout)).abort_handle(),
        ];
        Ok((Self { frames, shared, tasks }, Identity { id, password, timeout }))
    }

    /// Pipelines the requests and waits for all responses. On `Err` the connection broke, and they may have been
    /// applied.
    pub async fn ask(&self, requests: &[Request]) -> Result<Vec<Reply>, String> {
        let mut responses = Vec::with_capacity(requests.len());
        {
            let mut state = self.shared.state.lock();
            if let Some(reason) = &state.broken {
                return Err(reason.clone());
            }
            let sent = self.shared.clock.mono();
            for request in requests {
                let (response, answered) = oneshot::channel();
                state.last_number = state.last_number.checked_add(1).unwrap_or(1);
                let number = state.last_number;
                state.waiting.push_back(Waiting { number, sent, response });
                responses.push(answered);
                // If the sending task has exited, it has left the reason in `broken`.
                drop(self.frames.send(request.frame(number)));
            }
        }
        let mut replies = Vec::with_capacity(responses.len());
        for response in responses {
            replies.push(response.await.map_err(|_| self.broken().unwrap_or_default())?);
        }
        Ok(replies)
    }

    pub fn broken(&self) -> Option<String> {
        self.shared.state.lock().broken.clone()
    }

    /// Marks the connection as broken and fails the pending requests.
    pub fn abandon(&self, reason: &str) {
        self.shared.end(reason);
    }

    /// Keeps the session alive with pings until this time.
    pub fn keep_until(&self, moment: Mono) {
        self.shared.state.lock().keep_until = moment;
        self.shared.kept.notify_one();
    }

    /// Keeps the session alive as long as this connection is open.
    pub fn keep_for_ever(&self) {
        self.keep_until(Mono(Duration::MAX));
    }

    /// The last time at which the ZooKeeper leader is certain to know that we were alive. The session does not expire
    /// before this time plus its timeout. A later request may be known only to the server of this connection, and is
    /// lost if that server fails.
    pub fn known_alive_at(&self) -> Mono {
        let state = self.shared.state.lock();
        let now = self.shared.clock.mono();
        let known = state.last_contact.iter().rev().find(|sent| now.since(**sent) >= REPORTED_AFTER);
        known.copied().unwrap_or(self.shared.opened)
    }

    /// Waits for the path of a changed node. Returns `None` when the connection has ended.
    pub async fn event(&self) -> Option<String> {
        loop {
            let rung = self.shared.bell.notified();
            {
                let mut state = self.shared.state.lock();
                if let Some(path) = state.events.pop_front() {
                    return Some(path);
                }
                if state.broken.is_some() {
                    return None;
                }
            }
            rung.await;
        }
    }
}

impl Shared {
    fn end(&self, reason: &str) {
        let mut state = self.state.lock();
        state.broken.get_or_insert_with(|| reason.to_owned());
        state.waiting.clear();
        drop(state);
        self.bell.notify_waiters();
        self.bell.notify_one();
    }

    fn take(&self, reply: Reply) -> Result<(), Malformed> {
        let mut state = self.state.lock();
        match reply.number {
            protocol::EVENT => {
                if let Some(path) = protocol::event(&reply)? {
                    state.events.push_back(path);
                    drop(state);
                    self.bell.notify_one();
                }
            }
            protocol::PING => {
                let sent = state.pings.pop_front();
                state.note(sent);
                self.kept.notify_one();
            }
            number => {
                let waiting = state.waiting.pop_front().filter(|waiting| waiting.number == number).ok_or(Malformed)?;
                state.note(Some(waiting.sent));
                // The caller may have stopped waiting.
                drop(waiting.response.send(reply));
            }
        }
        Ok(())
    }
}

impl State {
    /// Records that the request sent at this time got a response.
    fn note(&mut self, sent: Option<Mono>) {
        let Some(sent) = sent else { return };
        if self.last_contact.back().is_none_or(|last| sent.since(*last) >= APART) {
            self.last_contact.push_back(sent);
        }
        // The second entry is old enough to have been reported, so the first is obsolete.
        while self.last_contact.get(1).is_some_and(|second| sent.since(*second) >= REPORTED_AFTER) {
            self.last_contact.pop_front();
        }
    }
}

async fn log_in(stream: &mut Stream, scheme: &str, credential: &str) -> Result<(), OpenError> {
    let mut exchange = async |message: Vec<u8>| {
        stream.write_all(&message).await?;
        loop {
            let reply = Reply::parse(&frame(stream).await?)?;
            match reply.refusal() {
                _ if reply.number == protocol::EVENT => {}
                Some(_) => return Err(OpenError::Denied(format!("the server rejects the credential for {scheme}"))),
                None => return Ok(reply),
            }
        }
    };
    if scheme != sasl::SCHEME {
        return exchange(protocol::auth(scheme, credential)).await.map(drop);
    }
    // This request has no credential yet. A server without the mechanism refuses it or closes the connection.
    let challenge = match exchange(protocol::sasl("")).await.and_then(|reply| Ok(reply.token()?)) {
        Ok(challenge) => challenge,
        Err(OpenError::Denied(_)) => return Err(OpenError::Denied(sasl::NOT_OFFERED.to_owned())),
        Err(error) => return Err(OpenError::Failed(format!("{error}; if this persists, {}", sasl::NOT_OFFERED))),
    };
    let digest = sasl::Digest::respond(credential, &challenge).map_err(OpenError::Denied)?;
    if exchange(protocol::sasl(&digest.response)).await?.token()? != digest.server_proof {
        return Err(OpenError::Denied(format!("the server does not confirm the credential for {scheme}")));
    }
    Ok(())
}

async fn frame(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    if length > LARGEST {
        return Err(io::Error::other(Malformed));
    }
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

async fn receive(mut input: ReadHalf<Stream>, shared: Arc<Shared>) {
    loop {
        let taken = frame(&mut input)
            .await
            .and_then(|bytes| Reply::parse(&bytes).and_then(|reply| shared.take(reply)).map_err(io::Error::other));
        if let Err(error) = taken {
            return shared.end(&error.to_string());
        }
    }
}

async fn send(mut output: WriteHalf<Stream>, mut frames: mpsc::UnboundedReceiver<Vec<u8>>, shared: Arc<Shared>) {
    while let Some(frame) = frames.recv().await {
        let written = async {
            output.write_all(&frame).await?;
            output.flush().await
        };
        if let Err(error) = written.await {
            return shared.end(&error.to_string());
        }
    }
}

/// Sends pings while they are wanted, and ends the connection if one times out.
async fn keep_alive(frames: mpsc::UnboundedSender<Vec<u8>>, shared: Arc<Shared>, every: Duration) {
    let is_wanted = || shared.state.lock().keep_until > shared.clock.mono();
    loop {
        if !is_wanted() {
            shared.kept.notified().await;
            continue;
        }
        sleep(every).await;
        if !is_wanted() {
            continue;
        }
        shared.state.lock().pings.push_back(shared.clock.mono());
        drop(frames.send(protocol::ping()));
        let answered = async {
            while !shared.state.lock().pings.is_empty() {
                shared.kept.notified().await;
            }
        };
        if timeout(PING_TIMEOUT, answered).await.is_err() {
            return shared.end("the server does not respond to pings");
        }
    }
}
