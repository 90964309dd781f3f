//! Holds the address, or waits until it is free. The lease is the key `vip/ADDRESS/leader` below the cluster's keys.

use super::probes;
use crate::actors::peers::{PeerTransport, http};
use crate::clock::Clock;
use crate::cluster::Cluster;
use crate::config::{DynamicConfig, Settings};
use crate::dcs::{self, Dcs, DcsError};
use crate::ha::short_leases::ttl_in_force;
use crate::ha::vip::{Action, Grant, Health, MIN_TTL, Probe, decide};
use crate::sys::vip::{Link, Network};
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while no host has the address.
const RETRY: Duration = Duration::from_millis(400);
/// The interval at which the configuration and the cluster are read.
const REFRESH: Duration = Duration::from_secs(5);
const DRAIN_POLL: Duration = Duration::from_millis(100);
const TIME_LIMIT: Duration = Duration::from_millis(1500);

#[derive(Clone)]
struct Known {
    settings: Arc<Settings>,
    transport: Arc<dyn PeerTransport>,
    /// As last read, with the `ttl` for the lease.
    cluster: Option<(Arc<Cluster>, Duration)>,
}

pub struct Holder {
    address: IpAddr,
    clock: Clock,
    network: Network,
    reader: Arc<dyn Dcs>,
    lease: Arc<dyn Dcs>,
    known: RefCell<Known>,
    health: Cell<Health>,
}

/// The result of one round.
#[derive(PartialEq)]
enum State {
    /// On this interface.
    Holding(String),
    /// The host with this MAC address has it.
    Elsewhere(String),
    AwaitingLease,
}

impl Holder {
    pub fn new(address: IpAddr, settings: Arc<Settings>) -> anyhow::Result<Self> {
        let clock = Clock::system();
        let below = Settings { scope: format!("{}/vip/{address}", settings.scope), ..Settings::clone(&settings) };
        Ok(Self {
            address,
            network: Network::open().map_err(std::io::Error::other)?,
            reader: dcs::connect_without_session(&settings, clock.clone())?,
            lease: dcs::connect_as_deputy(&below, clock.clone())?,
            known: RefCell::new(Known { transport: http::transport(&settings), settings, cluster: None }),
            health: Cell::default(),
            clock,
        })
    }

    /// Follows the cluster and the configuration. Returns the settings when their `vip` section has changed.
    pub async fn observe(&self, load: impl Fn() -> anyhow::Result<Arc<Settings>>) -> Arc<Settings> {
        loop {
            let cluster = self.reader.load_now(REFRESH).await.ok();
            if let Some(cluster) = &cluster {
                let global =
                    cluster.config.as_ref().map(|it| DynamicConfig::of_dynamic(&it.data).0).unwrap_or_default();
                let ttl = ttl_in_force(cluster, &global).max(MIN_TTL);
                self.lease.set_ttl(ttl);
                self.known.borrow_mut().cluster = Some((Arc::clone(cluster), ttl));
            }
            let leader = cluster.as_ref().and_then(|cluster| cluster.member(cluster.leader_name()?.as_str()));
            let is_cut_off = if let Some(leader) = leader { probes::is_unreachable(leader).await } else { false };
            self.health.update(|health| {
                let cut_off_since = is_cut_off.then(|| health.cut_off_since.unwrap_or(self.clock.mono()));
                Health { cut_off_since, ..health }
            });
            sleep(if leader.is_some() && !is_cut_off { REFRESH } else { INTERVAL }).await;
            // The agent reports an invalid file.
            let Ok(settings) = load() else { continue };
            let mut known = self.known.borrow_mut();
            if settings.vip != known.settings.vip {
                return settings;
            }
            // A certificate may have been replaced under the same name.
            if settings != known.settings || cluster.is_none() {
                [&self.reader, &self.lease].into_iter().for_each(|dcs| dcs.adopt(&settings.store));
                (known.transport, known.settings) = (http::transport(&settings), settings);
            }
        }
    }

    pub async fn run(&self) -> Infallible {
        let (address, mut last, mut repeats) = (self.address, None, 0_u32);
        loop {
            let started = self.clock.mono();
            // An announcement can be lost, and another holder may have changed the caches during a partition.
            let state = self.round(repeats < 3 || repeats.is_multiple_of(10)).await;
            repeats = if last.as_ref() == Some(&state) { repeats.wrapping_add(1) } else { 0 };
            match &state {
                _ if repeats > 0 => {}
                Ok(State::Holding(interface)) => tracing::info!("This host has {address} on {interface}"),
                Ok(State::Elsewhere(mac)) => tracing::info!("Another host ({mac}) has {address}"),
                Ok(State::AwaitingLease) => tracing::info!("Waiting for the lease of {address}"),
                Err(reason) => tracing::warn!("This host cannot have {address}: {reason}"),
            }
            let interval = if state == Ok(State::AwaitingLease) { RETRY } else { INTERVAL };
            let is_draining = matches!(state, Ok(State::Holding(_))) && self.health.get().probe == Probe::Draining;
            last = Some(state);
            tokio::select! {
                () = sleep(interval.saturating_sub(self.clock.mono().since(started))) => {}
                () = self.drained(), if is_draining => {}
            }
        }
    }

    /// New clients are refused until the address has moved, so the end of a drain starts the next round.
    async fn drained(&self) {
        let settings = Arc::clone(&self.known.borrow().settings);
        while crate::clients::is_draining(&settings).await {
            sleep(DRAIN_POLL).await;
        }
    }

    async fn link(&self) -> Result<Link, String> {
        let interface = self.known.borrow().settings.vip.interface.clone();
        self.network.link(self.address, interface.as_deref()).await
    }

    async fn round(&self, announces: bool) -> Result<State, String> {
        let Known { settings, transport, cluster } = self.known.borrow().clone();
        let link = self.link().await?;
        let Some((cluster, ttl)) = cluster else { return Ok(State::AwaitingLease) };
        // The applications must not depend on a reporting host.
        if settings.membership.is_reporting {
            return self.give_up(&link).await.map(|()| State::AwaitingLease);
        }
        if !link.is_assigned()
            && let Some(mac) = link.other_user().await?
        {
            return Ok(State::Elsewhere(mac));
        }
        let probe = match &settings.proxy.primary_listen {
            Some(listen) if probes::proxy_serves(listen).await => Probe::Serving,
            _ if link.is_assigned() && crate::clients::is_draining(&settings).await => Probe::Draining,
            _ => Probe::Unreachable,
        };
        self.health.update(|health| health.after(probe, self.clock.mono()));
        if let Some(fault) = self.health.get().fault(self.clock.mono(), ttl) {
            self.give_up(&link).await?;
            return Err(fault.to_owned());
        }
        let grant = match self.lease.renew_leader(TIME_LIMIT.max(ttl / 4).min(REFRESH)).await {
            Ok(lease) => Grant::Until(lease.until),
            Err(DcsError::Conflict(_)) => Grant::Refused,
            Err(error @ (DcsError::Refused(_) | DcsError::Revoked)) if !link.is_assigned() => {
                return Err(error.to_string());
            }
            Err(_) => Grant::NoDcs { primary_responds: probes::primary_responds(&cluster, &*transport).await },
        };
        // This process may have been suspended since the first look.
        let link = self.link().await?;
        match decide(grant, link.is_assigned(), self.clock.mono(), ttl) {
            Action::Assign(seconds) => {
                if let Err(reason) = link.assign(seconds).await {
                    self.release().await;
                    return Err(reason);
                }
                if announces || !link.is_assigned() {
                    link.announce()?;
                }
                Ok(State::Holding(link.name))
            }
            Action::Remove => link.remove().await.map(|()| State::AwaitingLease),
            Action::Wait => Ok(State::AwaitingLease),
        }
    }

    async fn give_up(&self, link: &Link) -> Result<(), String> {
        if link.is_assigned() {
            link.remove().await?;
            self.release().await;
        }
        Ok(())
    }

    async fn release(&self) {
        if let Err(error) = self.lease.release_leader(TIME_LIMIT).await {
            tracing::warn!("The lease of {} is left to expire: {error}", self.address);
        }
    }

    /// Lets another host take the address at once.
    pub async fn end(&self) {
        if let Err(reason) = async { self.give_up(&self.link().await?).await }.await {
            tracing::warn!("{reason}");
        }
    }
}
