//! Connects the session port to the proxy's routes, limits, rules and metrics.

use super::balance::{Port, gains_loopback};
use super::server_rules::{self, Need};
use super::shared::{OnDrop, Shared, set_options};
use crate::clients::metrics::{CONNECT_FAILURES, ENDED, SESSIONS, SESSIONS_CLOSED, SESSIONS_MOVED, WAITING};
use crate::clients::routes::{Routes, Server};
use crate::clients::sessions::protocol::startup::CancelKey;
use crate::clients::sessions::{self, Denial, Event, Host, Route, Target};
use crate::config::hba::{Hop, Login, Policy, Transport};
use crate::net::IdleConnections;
use crate::types::Mono;
use rustix::process::{Resource, Rlimit, setrlimit};
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use tokio::net::TcpStream;

/// Serves a client to its end.
pub async fn serve(shared: &Shared, client: TcpStream, address: SocketAddr) {
    let label = match set_options(&client) {
        Ok(()) => sessions::serve(&shared.session_port, shared, client, address).await,
        Err(_) => "abandoned",
    };
    metrics::counter!(ENDED, "port" => Port::Session.name(), "result" => label).increment(1);
}

/// Passes the routes on, as long as there are any. A retired proxy needs this too.
pub async fn steer_sessions(shared: &Shared) {
    // A core file would contain the keys of the server and of the clients.
    if let Err(error) = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }) {
        shared.warn(&format!("core files cannot be disabled: {error}"));
    }
    let (mut routes, mut is_draining) = (shared.routes.clone(), shared.is_draining.subscribe());
    loop {
        let route = route(&routes.borrow_and_update(), *is_draining.borrow_and_update());
        shared.session_port.set_route(route);
        let changed = tokio::select! {
            changed = routes.changed() => changed,
            changed = is_draining.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

fn route(routes: &Routes, is_draining: bool) -> Route {
    let target = |server: Server| server.address.map(|(host, port)| Target { name: server.name, host, port });
    Route {
        options: routes.settings.sessions.clone(),
        leader: routes.leader.clone().filter(|_| routes.settings.proxy.session_listen.is_some()).and_then(target),
        is_ready: routes.ready,
        hold: routes.handover.as_ref().map(|handover| handover.since),
        extends_wait: routes.is_held,
        is_restoring: routes.is_restoring,
        is_draining,
    }
}

/// The address that a server would see. Connecting a UDP socket sends nothing.
fn source_towards(server: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.connect(server)?;
    Ok(socket.local_addr()?.ip().to_canonical())
}

fn counted(gauge: metrics::Gauge) -> impl Sized {
    gauge.increment(1);
    OnDrop(move || gauge.decrement(1))
}

impl Host for Shared {
    fn now(&self) -> Mono {
        self.clock.mono()
    }

    fn idle(&self) -> &IdleConnections {
        &self.idle
    }

    fn reserve(&self) -> Option<impl Sized> {
        Some((self.admit()?, counted(metrics::gauge!(SESSIONS))))
    }

    fn waiting(&self) -> impl Sized {
        self.recheck.notify_one();
        counted(metrics::gauge!(WAITING, "port" => Port::Session.name()))
    }

    async fn dial(&self, server: &Target) -> io::Result<TcpStream> {
        self.connect_to(&server.host, server.port).await.inspect_err(|_| {
            metrics::counter!(CONNECT_FAILURES, "member" => server.name.clone()).increment(1);
            self.resolve_anew();
        })
    }

    async fn judge(
        &self,
        client: IpAddr,
        transport: Transport,
        login: Login<'_>,
        server: &Target,
    ) -> io::Result<Result<(), Denial>> {
        let (addresses, settings) = (self.addresses(&server.host, server.port).await?, self.settings());
        let hop =
            |to| Some(Hop { client, source: source_towards(to).ok()?, server: to.ip().to_canonical(), transport });
        let hop = addresses.into_iter().find_map(hop).ok_or(io::ErrorKind::NetworkUnreachable)?;
        let leader = self.routes.borrow().leader.clone().filter(|leader| leader.name == server.name);
        let leader = leader.ok_or_else(|| io::Error::other("it is no longer the leader"))?;
        let mut policies = server_rules::policies(self, &leader, Need::Recent).await?;
        if policies.iter().any(Policy::has_groups)
            && let Some(roles) = self.session_port.roles_of(login.user, server, self.now()).await?
        {
            policies.iter_mut().for_each(|policy| policy.resolve_groups(login.user, &roles));
        }
        if !settings.proxy.allow_loopback && gains_loopback(client, hop.source) {
            let advice = "change postgresql.connect_address, or set proxy.allow_loopback";
            return Ok(Err(Denial::new("loopback", "28000", "pg_hba.conf would see this client as loopback", advice)));
        }
        let denial = |refusal| Denial::new("pg_hba", "28000", "pg_hba.conf rejects this client", refusal);
        Ok(policies.iter().try_for_each(|policy| policy.check_password(hop, login)).map_err(denial))
    }

    async fn cancel_elsewhere(&self, key: CancelKey) {
        let _permit = self.cancels.acquire().await;
        if let Some(forward) = self.forward_cancel.get() {
            forward(key).await;
        }
    }

    fn report(&self, client: SocketAddr, event: Event<'_>) {
        match event {
            Event::Refused(denial) => self.warn(&format!("refused {client}: {} ({})", denial.text, denial.detail)),
            Event::Moved => metrics::counter!(SESSIONS_MOVED).increment(1),
            Event::Closed(obstacle) => {
                metrics::counter!(SESSIONS_CLOSED, "reason" => obstacle.reason.words().0).increment(1);
                tracing::info!("proxy: closed the session of {client}: {obstacle}");
            }
        }
    }
}
