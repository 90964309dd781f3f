//! Keeps the routes current.
//!
//! While the DCS names a running primary, the agent's view is enough. Otherwise members are polled with GET /leader, because
//! a changed member key wakes no cycle, the DCS may be unreachable, and Python Patroni announces nothing.

use super::knowledge::Knowledge;
use super::remote;
use super::report::Report;
use super::routes::Routes;
use super::view::{ClientSettings, Handover, Input};
use crate::clock::Clock;
use crate::net::{HttpClient, HttpRequest};
use crate::types::Mono;
use crate::types::address::UrlParts;
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The minimum polling intervals for a leader that is being promoted, and for any other member.
const LEADER_PAUSE: Duration = Duration::from_millis(10);
const MEMBER_PAUSE: Duration = Duration::from_millis(200);
/// The minimum polling interval for any member while an operation holds the clients.
const HELD_PAUSE: Duration = Duration::from_millis(50);
/// Pauses grow to this while nothing changes.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The name of a member or of a remote server, when it was polled, and the status code and body of its response.
type Response = (String, Mono, Option<(u16, serde_json::Value)>);

pub struct Router {
    clock: Clock,
    inputs: watch::Receiver<Input>,
    settings: Arc<ClientSettings>,
    /// The last handover that was processed.
    taken: Option<Handover>,
    routes: watch::Sender<Routes>,
    knowledge: Knowledge,
    /// Built for the first request after a reload.
    http: Option<Rc<HttpClient>>,
    /// When the routes last changed.
    changed_at: Mono,
    /// When a client last found no server. Every member is polled once after that.
    recheck_at: Option<Mono>,
    asked_at: HashMap<String, Mono>,
    awaited: HashSet<String>,
    responses: FuturesUnordered<LocalBoxFuture<'static, Response>>,
}

impl Router {
    /// Returns the router and the routes that it publishes.
    pub fn new(clock: Clock, inputs: watch::Receiver<Input>) -> (Self, watch::Receiver<Routes>) {
        let (now, settings) = (clock.mono(), Arc::clone(&inputs.borrow().settings));
        let (routes, published) = watch::channel(Routes::empty(Arc::clone(&settings)));
        let router = Self {
            clock,
            inputs,
            settings,
            taken: None,
            routes,
            knowledge: Knowledge::default(),
            http: None,
            changed_at: now,
            recheck_at: None,
            asked_at: HashMap::new(),
            awaited: HashSet::new(),
            responses: FuturesUnordered::new(),
        };
        (router, published)
    }

    /// Runs forever. `recheck` is notified when a client finds no server.
    pub async fn run(mut self, recheck: Arc<Notify>) {
        loop {
            let routes = self.update();
            let is_wanted = self.settings.proxy.is_on() || super::pgbouncer::local(&self.settings.pgbouncer).is_some();
            let next_poll = if is_wanted { self.ask_who_is_due(&routes) } else { None };
            let known = &self.knowledge;
            let ends = [known.view.own.lease_until, routes.handover.map(|h| h.until), Some(known.stale_from())];
            let next = ends.into_iter().chain([next_poll]).flatten().filter(|at| *at > known.now).min();
            tokio::select! {
                Ok(()) = self.inputs.changed() => {}
                () = recheck.notified() => self.recheck_at = Some(self.clock.mono()),
                Some(response) = self.responses.next() => self.hear(response),
                () = tokio::time::sleep(next.map_or(LONGEST_PAUSE, |at| at.since(known.now))) => {}
            }
        }
    }

    fn hear(&mut self, (name, at, response): Response) {
        self.awaited.remove(&name);
        let (Some((code, body)), known) = (response, &mut self.knowledge) else { return };
        if known.remote.servers.iter().any(|server| remote::name(server) == name) {
            let system_id = known.view.initialize.as_deref();
            known.remote.hear(&name, (code, &body), system_id, at);
        } else if let Some(report) = Report::parse(code, &body, &self.settings.scope, &name, at) {
            known.reports.insert(name, report);
        }
    }

    /// Derives the routes, and publishes them if they have changed.
    fn update(&mut self) -> Routes {
        let input = self.inputs.borrow_and_update().clone();
        let announced = input.view.handover.clone();
        if announced != self.taken {
            self.knowledge.handover.clone_from(&announced);
            self.taken = announced;
        }
        if !Arc::ptr_eq(&input.settings, &self.settings) {
            (self.http, self.settings) = (None, Arc::clone(&input.settings));
        }
        let routes = self.knowledge.advance(input, self.clock.mono());
        if routes != *self.routes.borrow() {
            self.changed_at = self.knowledge.now;
            self.asked_at.retain(|name, _| routes.members.iter().any(|member| member.name == *name));
            let before = self.routes.send_replace(routes.clone());
            match routes.primary() {
                // Only the agent's router knows `pgbouncer`. That of the proxy logs the same.
                _ if self.settings.pgbouncer.is_some() && self.settings.proxy.is_on() => {}
                primary if primary == before.primary() => {}
                Some(primary) => tracing::info!("Clients are routed to {}", primary.name),
                None => tracing::info!("No primary accepts new clients"),
            }
        }
        routes
    }

    /// Sends the polls that are due, and returns the time of the next one.
    fn ask_who_is_due(&mut self, routes: &Routes) -> Option<Mono> {
        let now = self.knowledge.now;
        let settled = routes.ready && self.knowledge.store_agrees();
        let members = self.knowledge.members.iter().filter(|member| member.name != routes.settings.name.as_str());
        let members = members.filter_map(|member| Some((member.name.to_string(), member.data.api_url.clone()?, false)));
        let remote = self.knowledge.remote.servers.iter().map(|it| (remote::name(it), it.api_url.clone(), true));
        let mut later = Vec::new();
        for (name, api_url, is_remote) in members.chain(remote).collect::<Vec<_>>() {
            let (asked_at, leads) = (self.asked_at.get(&name).copied(), routes.leader_name() == Some(&name));
            let is_checkpointing = self.knowledge.reports.get(&name).is_some_and(|report| report.is_checkpointing);
            // No DCS reports a change of the remote primary, or the end of a checkpoint.
            let is_watched = leads && (is_remote || is_checkpointing);
            if self.awaited.contains(&name) || settled && asked_at >= self.recheck_at && !is_watched {
                continue;
            }
            let stops = routes.handover.as_ref().is_some_and(|handover| handover.leader == name);
            let shortest = match () {
                () if !routes.ready && !stops && leads => LEADER_PAUSE,
                () if routes.is_held => HELD_PAUSE,
                () => MEMBER_PAUSE,
            };
            let longest = if is_checkpointing { MEMBER_PAUSE } else { LONGEST_PAUSE };
            let pause = (now.since(self.changed_at) / 20).clamp(shortest, longest);
            match asked_at.map(|at| at + pause).filter(|due| *due > now) {
                Some(due) => later.push(due),
                None => self.ask(name, &api_url),
            }
        }
        later.into_iter().min()
    }

    fn ask(&mut self, name: String, api_url: &str) {
        let Some(api) = UrlParts::of(api_url) else { return };
        let url = format!("{}://{}/leader", api.scheme, api.address);
        let now = self.knowledge.now;
        let build = || Rc::new(HttpClient::new(self.settings.http.clone()).keeping_connections());
        let http = Rc::clone(self.http.get_or_insert_with(build));
        self.asked_at.insert(name.clone(), now);
        self.awaited.insert(name.clone());
        self.responses.push(Box::pin(async move {
            let request = HttpRequest { method: hyper::Method::GET, url: &url, body: None, timeout: RESPONSE_TIMEOUT };
            let response = http.send(request).await.inspect_err(|error| tracing::debug!("GET {url}: {error}")).ok();
            (name, now, response.and_then(|response| Some((response.status, response.json()?))))
        }));
    }
}
