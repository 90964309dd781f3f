//! Listens to the members, and keeps the routes and the memory current.

use super::args::ConnectArguments;
use super::ask::Api;
use super::choice::{Answer, Heard, Knowledge, Question};
use super::memory::Memory;
use crate::clients::metrics::RESPONDING;
use crate::clients::proxy::Shared;
use crate::clients::routes::{Routes, Server};
use crate::reports::bulletin::Bulletin;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};

/// Between two requests to a member that offers no stream or does not respond, and the same while clients wait.
const POLL: Duration = Duration::from_secs(1);
const HURRIED_POLL: Duration = Duration::from_millis(200);
/// Most questions are answered by the next bulletin within this time.
const QUESTION_DELAY: Duration = Duration::from_millis(200);
/// The pauses before a request to GET /cluster or to the given members is repeated grow to this.
const LONGEST_RETRY: Duration = Duration::from_secs(8);
const PROBE_EVERY: Duration = Duration::from_secs(5);

enum Event {
    Heard(String, Result<Box<Heard>, String>),
    Discovered(Result<Box<Bulletin>, String>),
    Answered(Answer),
    Lost(String),
}

/// What a background task does. It runs as long as it is needed.
#[derive(Clone, PartialEq)]
enum Job {
    Listen {
        name: String,
        api_url: String,
    },
    Discover {
        scope: Option<String>,
    },
    /// Sends GET /cluster to one of these URLs.
    Ask(Question, Vec<String>),
    Probe(Server),
}

/// What the tasks share.
struct Context {
    api: Api,
    shared: Rc<Shared>,
    seeds: Vec<String>,
    events: mpsc::UnboundedSender<Event>,
    /// Notified when a client finds no server.
    hurry: Notify,
}

pub struct Follower {
    context: Rc<Context>,
    events: mpsc::UnboundedReceiver<Event>,
    knowledge: Knowledge,
    /// `--scope`.
    wanted: Option<String>,
    jobs: Vec<(Job, JoinHandle<()>)>,
    /// The last problem that was logged for each peer, and under the empty name for the given members.
    problems: BTreeMap<String, String>,
    routes: watch::Sender<Routes>,
    memory: watch::Sender<Memory>,
}

impl Follower {
    pub fn new(
        arguments: &ConnectArguments,
        shared: Rc<Shared>,
        routes: watch::Sender<Routes>,
        memory: watch::Sender<Memory>,
    ) -> Self {
        let (api, (sender, events)) = (Api::new(arguments, shared.clock.clone()), mpsc::unbounded_channel());
        let context = Rc::new(Context { api, shared, seeds: arguments.seeds(), events: sender, hurry: Notify::new() });
        let (knowledge, wanted) = (Knowledge::new(memory.borrow().clone()), arguments.scope.clone());
        Self { context, events, knowledge, wanted, jobs: Vec::new(), problems: BTreeMap::new(), routes, memory }
    }

    /// Must be called within a `LocalSet`.
    pub async fn run(mut self) -> Infallible {
        let context = Rc::clone(&self.context);
        loop {
            self.publish();
            self.assign_jobs();
            let pause = self.knowledge.next_change().map_or(Duration::MAX, |at| at.since(self.knowledge.now));
            tokio::select! {
                Some(event) = self.events.recv() => self.process(event),
                () = context.shared.recheck.notified() => context.hurry.notify_waiters(),
                () = sleep(pause) => {}
            }
        }
    }

    fn publish(&mut self) {
        let shared = &self.context.shared;
        let routes =
            self.knowledge.advance(shared.settings(), |name| shared.has_sessions_on(name), shared.clock.mono());
        metrics::gauge!(RESPONDING).set(self.knowledge.responding().count() as f64);
        if self.knowledge.memory != *self.memory.borrow() {
            self.memory.send_replace(self.knowledge.memory.clone());
        }
        if routes == *self.routes.borrow() {
            return;
        }
        let before = self.routes.send_replace(routes.clone());
        match routes.primary() {
            primary if primary == before.primary() => {}
            Some(primary) => tracing::info!("Clients are routed to {}", primary.name),
            None => tracing::info!("No primary accepts new clients"),
        }
        if routes.replicas != before.replicas {
            let names: Vec<&str> = routes.replicas.iter().map(|server| server.name.as_str()).collect();
            tracing::info!(
                "Readers are routed to {}",
                if names.is_empty() { "the primary".into() } else { names.join(", ") }
            );
        }
    }

    fn assign_jobs(&mut self) {
        let known = &self.knowledge;
        let mut wanted: Vec<Job> =
            known.peers().map(|(name, url)| Job::Listen { name, api_url: url.to_owned() }).collect();
        let responding: Vec<String> = known.responding().map(|(member, _)| member.api_url.clone()).collect();
        if responding.is_empty() {
            wanted.push(Job::Discover { scope: known.memory.scope.clone().or(self.wanted.clone()) });
        }
        wanted.extend(known.question().map(|question| Job::Ask(question, responding)));
        wanted.extend(known.suspects().into_iter().map(Job::Probe));
        self.jobs.extract_if(.., |(job, _)| !wanted.contains(job)).for_each(|(_, task)| task.abort());
        wanted.retain(|job| self.jobs.iter().all(|(running, _)| running != job));
        for job in wanted {
            let task = spawn_local(Rc::clone(&self.context).work(job.clone(), self.knowledge.memory.scope.clone()));
            self.jobs.push((job, task));
        }
        let peers: BTreeSet<String> = self.knowledge.peers().map(|(name, _)| name).collect();
        self.problems.retain(|name, _| name.is_empty() || peers.contains(name));
    }

    fn process(&mut self, event: Event) {
        match event {
            // The peer may just have been forgotten.
            Event::Heard(name, _) if self.knowledge.peers().all(|(known, _)| known != name) => {}
            Event::Heard(name, heard) => match heard.and_then(|heard| self.knowledge.hear(&name, *heard)) {
                Ok(()) if self.problems.remove(&name).is_some() => tracing::info!("The agent of {name} responds"),
                Ok(()) => {}
                Err(problem) => {
                    self.knowledge.miss(&name, self.context.shared.clock.mono());
                    self.complain(format!("The agent of {name} does not respond: {problem}"), name);
                }
            },
            Event::Discovered(Ok(found)) => {
                let memory = &mut self.knowledge.memory;
                if memory.scope.is_none() {
                    tracing::info!("Following the cluster {}", found.scope);
                    (memory.scope, memory.group) = (Some(found.scope.clone()), found.group);
                    memory.certificates = found.certificates;
                }
                if self.knowledge.is_own(Some(&found.scope), found.group) {
                    self.problems.remove("");
                    self.knowledge.learn(&found.members, true);
                }
            }
            Event::Discovered(Err(problem)) => {
                self.complain(format!("The cluster cannot be reached, and is tried again: {problem}"), String::new());
            }
            Event::Answered(answer) => self.knowledge.accept(answer),
            Event::Lost(name) => {
                tracing::warn!("Neither the agent nor the server of {name} responds, so its sessions are ended");
                self.knowledge.lose(name);
            }
        }
    }

    fn complain(&mut self, text: String, about: String) {
        if self.problems.get(&about) != Some(&text) {
            tracing::warn!("{text}");
            self.problems.insert(about, text);
        }
    }
}

/// So that the proxies of many hosts do not all come at once.
fn jittered(time: Duration) -> Duration {
    time.mul_f64(0.5 + fastrand::f64())
}

impl Context {
    async fn work(self: Rc<Self>, job: Job, scope: Option<String>) {
        match job {
            Job::Listen { name, api_url } => self.listen(&name, &api_url).await,
            Job::Discover { scope: wanted } => self.discover(wanted.as_deref(), scope.is_some()).await,
            Job::Ask(_, urls) => self.ask(&urls, &scope.unwrap_or_default()).await,
            Job::Probe(server) => self.probe(&server).await,
        }
    }

    fn tell(&self, event: Event) {
        // The receiver lives as long as the process.
        drop(self.events.send(event));
    }

    async fn listen(&self, name: &str, api_url: &str) {
        let tell = |heard: Result<Heard, String>| self.tell(Event::Heard(name.to_owned(), heard.map(Box::new)));
        loop {
            match self.api.listen(api_url).await {
                Ok((first, watch)) => {
                    tell(Ok(first));
                    let mut watch = watch;
                    while let Some(open) = &mut watch {
                        let next = open.next().await;
                        watch.take_if(|_| next.is_err());
                        tell(next);
                    }
                }
                Err(problem) => tell(Err(problem)),
            }
            sleep(jittered(HURRIED_POLL)).await;
            drop(timeout(jittered(POLL - HURRIED_POLL), self.hurry.notified()).await);
        }
    }

    /// The members that are known come first.
    async fn discover(&self, scope: Option<&str>, knows_members: bool) {
        let mut pause = POLL;
        if knows_members {
            sleep(POLL).await;
        }
        loop {
            self.tell(Event::Discovered(self.api.discover(&self.seeds, scope).await.map(Box::new)));
            sleep(jittered(pause)).await;
            pause = if knows_members { (pause * 2).min(LONGEST_RETRY) } else { POLL };
        }
    }

    /// Ends with the first answer.
    async fn ask(&self, urls: &[String], scope: &str) {
        let mut pause = QUESTION_DELAY;
        loop {
            sleep(jittered(pause)).await;
            for url in urls {
                match self.api.cluster(url, scope).await {
                    Ok(answer) => return self.tell(Event::Answered(answer)),
                    Err(problem) => tracing::debug!("{url}: {problem}"),
                }
            }
            pause = (pause * 4).min(LONGEST_RETRY);
        }
    }

    async fn probe(&self, server: &Server) {
        use ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
        loop {
            if self.shared.has_sessions_on(&server.name)
                && let Err(error) = self.shared.connect(server).await
                && matches!(error.kind(), TimedOut | ConnectionRefused | HostUnreachable | NetworkUnreachable)
            {
                self.tell(Event::Lost(server.name.clone()));
            }
            sleep(PROBE_EVERY).await;
        }
    }
}
