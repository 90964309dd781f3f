//! Listens to the members, and keeps the routes and the memory current.

use super::args::ConnectArguments;
use super::ask::Api;
use super::identity::{Answer, Question};
use super::knowledge::{Heard, Knowledge};
use super::memory::Memory;
use crate::clients::metrics::RESPONDING;
use crate::clients::proxy::Shared;
use crate::clients::routes::{Routes, Server};
use crate::reports::bulletin::Bulletin;
use crate::types::Mono;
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
const REMEDY: &str = "To follow that cluster instead, give its members to `patroni connect --install --replace`, or \
    delete the file in --state-dir and start the proxy with them";

enum Event {
    Heard(String, Box<Heard>),
    /// With the start of the attempt, unless a stream has broken.
    Missed(String, Option<Mono>, String),
    Discovered(Result<Vec<Bulletin>, String>),
    Answered(Question, Answer),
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
    /// What was last logged about the members of other clusters.
    strangers: Vec<String>,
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
        Self {
            context,
            events,
            knowledge,
            wanted,
            jobs: Vec::new(),
            problems: BTreeMap::new(),
            strangers: Vec::new(),
            routes,
            memory,
        }
    }

    /// Must be called within a `LocalSet`.
    pub async fn run(mut self) -> Infallible {
        let context = Rc::clone(&self.context);
        loop {
            self.publish();
            self.report_strangers();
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
            let before = self.memory.send_replace(self.knowledge.memory.clone());
            if let Some((_, id)) =
                before.system_id.as_ref().zip(self.knowledge.memory.system_id.as_ref()).filter(|(old, new)| old != new)
            {
                tracing::info!(
                    "The cluster now has the system identifier {id}, as after a major upgrade, and is followed"
                );
            }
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

    fn report_strangers(&mut self) {
        let known = &self.knowledge;
        let mut now = Vec::new();
        for (name, _) in known.peers().filter(|(name, _)| known.memory.excludes(name)) {
            let Some(it) = known.respondent(&name).map(|it| &it.heard.bulletin) else { continue };
            let reason = match known.memory.displaced.contains(&name) {
                true => format!(
                    "its address now belongs to the member {:?} of the cluster {:?}, with the system identifier {:?}",
                    it.name,
                    it.scope,
                    it.system_id.as_deref().unwrap_or_default()
                ),
                false => "it has been in another cluster of the same name, such as a clone or a drill".to_owned(),
            };
            now.push(format!("{name} gets no clients: {reason}. {REMEDY}"));
        }
        if let Some(dispute) = &known.dispute {
            now.push(format!(
                "No server gets clients: {} lead different clusters, and nothing shows which one is meant. Stop the \
                 agents of the wrong cluster, and check whether it has got commits. Then run `patroni connect --install \
                 --replace`, or delete the file in --state-dir and restart the proxy",
                dispute.names.join(" and ")
            ));
        }
        now.iter().filter(|text| !self.strangers.contains(text)).for_each(|text| tracing::warn!("{text}"));
        self.strangers = now;
    }

    fn assign_jobs(&mut self) {
        let known = &self.knowledge;
        let mut wanted: Vec<Job> =
            known.peers().map(|(name, url)| Job::Listen { name, api_url: url.to_owned() }).collect();
        if known.responding().next().is_none() {
            wanted.push(Job::Discover { scope: known.memory.scope.clone().or(self.wanted.clone()) });
        }
        wanted.extend(known.question().map(|question| Job::Ask(question, known.referees())));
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
            Event::Heard(name, _) | Event::Missed(name, ..)
                if self.knowledge.peers().all(|(known, _)| known != name) => {}
            Event::Heard(name, heard) => {
                if self.problems.remove(&name).is_some() {
                    tracing::info!("The agent of {name} responds");
                }
                self.knowledge.hear(&name, *heard, self.context.shared.clock.mono());
            }
            Event::Missed(name, tried_at, problem) => {
                self.knowledge.miss(&name, tried_at, self.context.shared.clock.mono());
                self.complain(format!("The agent of {name} does not respond: {problem}"), name);
            }
            Event::Discovered(found) => self.discover(found),
            Event::Answered(question, answer) => self.knowledge.accept(&question, answer),
            Event::Lost(name) => {
                tracing::warn!("Neither the agent nor the server of {name} responds, so its sessions are ended");
                self.knowledge.lose(name);
            }
        }
    }

    fn discover(&mut self, found: Result<Vec<Bulletin>, String>) {
        let scope = self.knowledge.memory.scope.clone();
        let advise = |problem| if scope.is_some() { format!("{problem}. {REMEDY}") } else { problem };
        let result = found.and_then(|found| self.knowledge.discover(found).map_err(advise));
        self.knowledge.has_lost_seeds = result.is_err();
        if let Err(problem) = result {
            return self
                .complain(format!("The cluster cannot be reached, and is tried again: {problem}"), String::new());
        }
        self.problems.remove("");
        if let (None, Some(scope)) = (scope, &self.knowledge.memory.scope) {
            tracing::info!("Following the cluster {scope}");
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
            Job::Ask(question, urls) => self.ask(question, &urls, &scope.unwrap_or_default()).await,
            Job::Probe(server) => self.probe(&server).await,
        }
    }

    fn tell(&self, event: Event) {
        // The receiver lives as long as the process.
        drop(self.events.send(event));
    }

    async fn listen(&self, name: &str, api_url: &str) {
        let tell = |heard: Result<Heard, String>, tried_at| match heard {
            Ok(heard) => self.tell(Event::Heard(name.to_owned(), Box::new(heard))),
            Err(problem) => self.tell(Event::Missed(name.to_owned(), tried_at, problem)),
        };
        loop {
            let tried_at = self.shared.clock.mono();
            let response = self.api.listen(api_url).await;
            // The servers' names must not be older than that of the agent.
            self.shared.resolve_anew();
            match response {
                Ok((first, watch)) => {
                    tell(Ok(first), None);
                    let mut watch = watch;
                    while let Some(open) = &mut watch {
                        let next = open.next().await;
                        watch.take_if(|_| next.is_err());
                        tell(next, None);
                    }
                }
                Err(problem) => tell(Err(problem), Some(tried_at)),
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
            self.tell(Event::Discovered(self.api.discover(&self.seeds, scope).await));
            sleep(jittered(pause)).await;
            pause = if knows_members { (pause * 2).min(LONGEST_RETRY) } else { POLL };
        }
    }

    /// Ends with the first answer.
    async fn ask(&self, question: Question, urls: &[String], scope: &str) {
        let mut pause = QUESTION_DELAY;
        loop {
            sleep(jittered(pause)).await;
            for url in urls {
                match self.api.cluster(url, scope).await {
                    Ok(answer) => return self.tell(Event::Answered(question, answer)),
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
