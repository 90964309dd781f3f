//! Derives the servers for clients from the DCS view and the members' reports. Pure.

use super::remote::{self, Remote};
use super::report::{Report, STREAMING};
use super::view::{ClientSettings, Handover, Input, RunningOperation, View};
use crate::cluster::operation::{RemoteServer, Side};
use crate::cluster::{Member, MemberData, PgState, Role, host_and_port};
use crate::config::python;
use crate::config::settings::Proxy;
use crate::reports::bulletin::Listed;
use crate::types::{Lsn, Mono, UnchangedLsn};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A DCS read can be this much older than its arrival, so a report of that age still takes precedence.
const READ_DELAY: Duration = Duration::from_secs(1);
/// The DCS counts as unreachable when a read is overdue by this much.
const OVERDUE: Duration = Duration::from_secs(2);

/// A member as a destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub name: String,
    /// Host and port of PostgreSQL.
    pub address: Option<(String, u16)>,
    /// Host and port of its `postgresql.proxy_address`.
    pub proxy_address: Option<(String, u16)>,
    pub site: Option<String>,
    pub api_url: Option<String>,
}

impl Server {
    fn of(member: &Member) -> Self {
        let address = |url: &Option<String>| {
            let (host, port) = host_and_port(url.as_deref()?);
            host.filter(|host| is_plain(host)).zip(port)
        };
        let (name, site) = (member.name.as_str().to_owned(), member.data.site.clone());
        Self {
            name,
            site,
            api_url: member.data.api_url.clone(),
            address: address(&member.data.conn_url),
            proxy_address: address(&member.data.proxy_url),
        }
    }

    pub fn listed(member: &Listed) -> Self {
        let address = is_plain(&member.host).then(|| (member.host.clone(), member.port));
        Self {
            name: member.name.clone(),
            site: None,
            api_url: Some(member.api_url.clone()),
            proxy_address: None,
            address,
        }
    }

    pub fn remote(server: &RemoteServer) -> Self {
        let address = is_plain(&server.host).then(|| (server.host.clone(), server.port));
        Self {
            name: remote::name(server),
            site: None,
            api_url: Some(server.api_url.clone()),
            proxy_address: address.clone(),
            address,
        }
    }
}

/// A host comes from the DCS and goes into PgBouncer's configuration.
fn is_plain(host: &str) -> bool {
    host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:%".contains(c))
}

/// The servers that clients are routed to.
#[derive(Clone, PartialEq)]
pub struct Routes {
    pub settings: Arc<ClientSettings>,
    pub members: Vec<Server>,
    /// Sessions of the primary port stay on this member, also while it takes no new ones.
    pub leader: Option<Server>,
    /// The leader takes new connections.
    pub ready: bool,
    /// Replicas that qualify for new connections.
    pub replicas: Vec<Server>,
    /// Members whose data may be arbitrarily old. They also lose the sessions of the replica port.
    pub stale: Vec<String>,
    /// The handover in progress.
    pub handover: Option<Handover>,
    /// An operation has stopped the primary, and clients wait for the next one beyond their normal timeouts.
    pub is_held: bool,
    /// The next primary has an earlier state of the data.
    pub is_restoring: bool,
}

impl Routes {
    /// Before anything is known.
    pub fn empty(settings: Arc<ClientSettings>) -> Self {
        Self {
            settings,
            members: Vec::new(),
            leader: None,
            ready: false,
            replicas: Vec::new(),
            stale: Vec::new(),
            handover: None,
            is_held: false,
            is_restoring: false,
        }
    }

    /// The leader, if it takes new connections.
    pub fn primary(&self) -> Option<&Server> {
        self.leader.as_ref().filter(|_| self.ready)
    }

    pub fn leader_name(&self) -> Option<&str> {
        self.leader.as_ref().map(|leader| leader.name.as_str())
    }
}

/// The server of the primary port.
#[derive(Default)]
struct Destination {
    server: Option<Server>,
    is_ready: bool,
    /// It was reported as ready after the handover began.
    ends_handover: bool,
}

/// Everything that routes are derived from.
#[derive(Default)]
pub struct Knowledge {
    pub view: Arc<View>,
    pub now: Mono,
    pub members: Vec<Member>,
    pub reports: BTreeMap<String, Report>,
    pub remote: Remote,
    pub handover: Option<Handover>,
    last_leader: Option<String>,
    orphaned_at: Option<Mono>,
    /// Another member has claimed the lead since the agent has gone.
    is_deposed: bool,
    /// The standbys that are behind and not streaming, each with its position and since when it has been there.
    stalled: BTreeMap<String, UnchangedLsn>,
}

impl Knowledge {
    /// Processes the agent's view and derives the routes.
    pub fn advance(&mut self, input: Input, now: Mono) -> Routes {
        let Input { settings, view, orphaned_at } = input;
        (self.view, self.now, self.orphaned_at) = (view, now, orphaned_at);
        self.update_own_report(&settings.name);
        let read_at = self.read_at();
        self.reports.retain(|_, report| report.at + READ_DELAY > read_at && now.since(report.at) < self.view.ttl);
        self.last_leader = self.leader().map(str::to_owned);
        self.update_members();
        let operation = self.operation();
        self.remote
            .configure(operation.as_ref().and_then(|it| it.remote.as_ref()).unwrap_or(&self.view.remote).clone());
        let position = self.leader_position();
        let stale = self.stale_members(position);

        let leader = self.members.iter().find(|member| Some(member.name.as_str()) == self.last_leader.as_deref());
        let destination = self.destination(leader, operation.as_ref());
        self.handover.take_if(|handover| now >= handover.until || destination.ends_handover);
        let is_held = !destination.is_ready && operation.is_some_and(|operation| operation.holds_clients);
        if let Some(config) = settings.pgbouncer.as_ref().filter(|_| is_held && self.handover.is_none()) {
            // Each renewal postpones the resumer, so the pools do not stay paused if this agent is killed.
            let (leader, until) =
                (self.last_leader.clone().unwrap_or_default(), now + config.pause_timeout + config.resume_timeout);
            self.handover = Some(Handover { leader, since: now, until });
        }
        // A server that is being bootstrapped may look like a replica, and its pg_hba.conf trusts its own machine.
        let bootstraps = self.view.initialize.as_deref() == Some("");
        let others =
            self.members.iter().filter(|member| !bootstraps && leader.is_none_or(|leader| leader.name != member.name));
        let others = others.filter(|member| !stale.iter().any(|name| name == member.name.as_str()));
        Routes {
            members: self.members.iter().map(Server::of).collect(),
            leader: destination.server,
            ready: destination.is_ready && self.handover.is_none(),
            replicas: others.filter(|m| qualifies(self.data(m), position, &settings.proxy)).map(Server::of).collect(),
            stale,
            handover: self.handover.clone(),
            is_held,
            is_restoring: self.view.operation.as_ref().is_some_and(|it| it.sets_data_back),
            settings,
        }
    }

    /// Without an agent, its last report ages like any other, and ends for good when another member leads.
    fn update_own_report(&mut self, own: &str) {
        let mut report = self.view.own.report(self.now);
        let is_newer = |report: &Report| self.orphaned_at.is_some_and(|at| report.at >= at);
        let has_rival = self.reports.iter().any(|(name, report)| name != own && report.leads && is_newer(report));
        self.is_deposed = self.orphaned_at.is_some() && (self.is_deposed || has_rival);
        if self.is_deposed && (report.leads || self.has_leading_role(&report.data)) {
            (report.leads, report.data.role) = (false, Some(Role::Demoted));
        }
        self.reports.insert(own.to_owned(), Report { at: self.orphaned_at.unwrap_or(self.now), ..report });
    }

    /// The position that lag is measured from, unless all that is known of it is older than `ttl`.
    fn leader_position(&self) -> Option<Lsn> {
        let reported = self.last_leader.as_ref().and_then(|name| self.reports.get(name));
        let reported = reported.and_then(|report| report.data.xlog_location.or(report.data.replay_lsn));
        let leader = self.members.iter().find(|member| Some(member.name.as_str()) == self.last_leader.as_deref());
        let published = leader.and_then(|leader| leader.data.xlog_location).max(Some(self.view.position));
        let is_current = self.is_view_recent() || self.last_leader.is_none() && self.knows_of_no_primary();
        reported.max(published.filter(|_| is_current)).filter(|position| position.0 > 0)
    }

    /// During an outage of the DCS, the members' responses can show that nobody writes.
    fn knows_of_no_primary(&self) -> bool {
        let has_majority = self.reports.len() * 2 > self.members.len();
        has_majority && self.view.leader.as_ref().is_none_or(|name| self.reports.contains_key(name))
    }

    /// The members that have been cut off from the leader for `ttl`, or may have been.
    fn stale_members(&mut self, leader: Option<Lsn>) -> Vec<String> {
        let stalled = self.members.iter().filter_map(|member| {
            let (name, data) = (member.name.as_str(), self.data(member));
            let position = data.replay_lsn.or(data.xlog_location).filter(|position| Some(*position) < leader)?;
            let is_fed = data.replication_state.as_deref() == Some(STREAMING) || data.tags.nostream();
            let standstill = UnchangedLsn::observe(self.stalled.get(name).copied(), position, self.now);
            (!is_fed && self.last_leader.is_some()).then(|| (name.to_owned(), standstill))
        });
        self.stalled = stalled.collect();
        let has_contact = self.reports.values().any(|report| report.leads) || self.knows_of_no_primary();
        let is_stale = |name: &&str| {
            let is_known = self.is_view_recent() || has_contact && self.reports.contains_key(*name);
            !is_known || self.stalled.get(*name).is_some_and(|it| it.duration(self.now) >= self.view.ttl)
        };
        self.members.iter().map(|member| member.name.as_str()).filter(is_stale).map(str::to_owned).collect()
    }

    fn is_view_recent(&self) -> bool {
        self.view.read_at.is_some_and(|at| self.now.since(at) < self.view.ttl)
    }

    /// Whether the DCS confirms the leader. Otherwise the members must be polled.
    pub fn store_agrees(&self) -> bool {
        self.now < self.stale_from() && self.lock_holder() == self.last_leader.as_deref()
    }

    /// When the DCS counts as unreachable, unless it is read before. This leaves time to poll before the view expires.
    pub fn stale_from(&self) -> Mono {
        let View { ttl, loop_wait, .. } = *self.view;
        self.orphaned_at.unwrap_or(self.read_at() + loop_wait + OVERDUE.min(ttl.saturating_sub(loop_wait) / 2))
    }

    fn operation(&self) -> Option<RunningOperation> {
        self.view.operation.clone().filter(|_| self.is_view_recent())
    }

    /// This cluster's primary, else the remote one, else the standby leader.
    fn destination(&self, leader: Option<&Member>, operation: Option<&RunningOperation>) -> Destination {
        let handover = self.handover.as_ref();
        let own = leader.filter(|leader| self.is_ready(leader));
        let is_writable = own.is_some_and(|leader| self.data(leader).role == Some(Role::Primary));
        let keeps_sessions = leader.is_some_and(|leader| self.data(leader).role == Some(Role::Primary));
        let found = match self.remote.leader(self.now).filter(|_| !is_writable) {
            Some((server, ready_at)) => Destination {
                server: Some(Server::remote(server)),
                is_ready: ready_at.is_some(),
                ends_handover: ready_at.zip(handover).is_some_and(|(at, handover)| at >= handover.since),
            },
            None if !self.remote.servers.is_empty() && !keeps_sessions => Destination::default(),
            None => Destination {
                server: leader.map(Server::of),
                is_ready: own.is_some(),
                ends_handover: own.zip(handover).is_some_and(|(primary, handover)| self.completes(primary, handover)),
            },
        };
        // The target of a switch pauses its pools before the source stops, and waits for its own primary.
        match operation.filter(|it| !is_writable && it.side == Some(Side::Target)) {
            Some(it) => Destination { is_ready: found.is_ready && !it.holds_clients, ends_handover: false, ..found },
            None => found,
        }
    }

    fn read_at(&self) -> Mono {
        self.view.read_at.unwrap_or_default()
    }

    fn lock_holder(&self) -> Option<&str> {
        self.view.leader.as_deref().filter(|_| self.is_view_recent())
    }

    /// In maintenance mode and in active failsafe mode, servers keep their roles when their keys expire.
    fn outlives_keys(&self) -> bool {
        self.view.is_paused || self.view.failsafe_until.is_some_and(|until| until > self.now)
    }

    fn update_members(&mut self) {
        let mut absent = std::mem::replace(&mut self.members, self.view.members.clone());
        absent.retain(|member| {
            let name = member.name.as_str();
            let is_alive = self.reports.contains_key(name) || self.last_leader.as_deref() == Some(name);
            self.members.iter().all(|present| present.name != member.name) && (is_alive || self.outlives_keys())
        });
        self.members.extend(absent);
    }

    /// The newest claim, else the holder of the lock, else the last leader where it needs no lock.
    fn leader(&self) -> Option<&str> {
        let claim = self.reports.iter().filter(|(_, report)| report.leads).max_by_key(|(_, report)| report.at);
        let keeps_role = |name: &&str| self.reports.get(*name).is_none_or(|report| self.has_leading_role(&report.data));
        // A holder that is being demoted keeps its sessions until it stops: their transactions can still commit.
        let holder = self.lock_holder().filter(|name| self.now < self.stale_from() || keeps_role(name));
        let last = self.last_leader.as_deref().filter(|name| self.outlives_keys() && keeps_role(name));
        claim.map(|(name, _)| name.as_str()).or(holder).or(last)
    }

    fn data<'a>(&'a self, member: &'a Member) -> &'a MemberData {
        self.reports.get(member.name.as_str()).map_or(&member.data, |report| &report.data)
    }

    fn has_leading_role(&self, data: &MemberData) -> bool {
        let is_standby_cluster = self.view.is_standby_cluster;
        // During a switch, the promotion can be reported before this member has read the new configuration.
        let is_promoted = data.role == Some(Role::Primary) && self.operation().is_some_and(|it| it.side.is_some());
        is_promoted || data.role == Some(if is_standby_cluster { Role::StandbyLeader } else { Role::Primary })
    }

    fn is_ready(&self, leader: &Member) -> bool {
        let data = self.data(leader);
        let denies = self.reports.get(leader.name.as_str()).is_some_and(|report| !report.leads);
        let may_lead = !denies || self.view.is_paused;
        may_lead && self.has_leading_role(data) && data.state == Some(PgState::Running)
    }

    /// Whether this primary was reported after the handover began. The stopping member's key may still show `running`.
    fn completes(&self, primary: &Member, handover: &Handover) -> bool {
        match self.reports.get(primary.name.as_str()) {
            Some(report) => report.at >= handover.since && !report.is_checkpointing,
            None => primary.name.as_str() != handover.leader && self.read_at() > handover.since,
        }
    }
}

/// Whether a member gets new connections on the replica port. Without a position, its server does not respond to its
/// agent.
fn qualifies(data: &MemberData, leader: Option<Lsn>, proxy: &Proxy) -> bool {
    let Some(replayed) = data.replay_lsn.or(data.xlog_location) else { return false };
    // Members do not publish boolean tags that are false.
    let has_tag = |(name, wanted): (&String, &serde_json::Value)| {
        data.tags.0.get(name).map_or(*wanted == false, |tag| python::text(tag) == python::text(wanted))
    };
    (data.role, data.state) == (Some(Role::Replica), Some(PgState::Running))
        && !data.tags.noloadbalance()
        && data.replication_fault.is_none()
        && proxy.max_lag.is_none_or(|limit| leader.is_some_and(|leader| leader.0.saturating_sub(replayed.0) <= limit))
        && proxy.replica_tags.iter().all(has_tag)
}

#[cfg(test)]
#[path = "routes_tests.rs"]
mod tests;
