//! What a member's proxy knows from the DCS view and the members' reports, as the evidence for [`choice`]. Pure.

use super::choice::{self, Evidence, Standing, Standstills};
use super::remote::Remote;
use super::report::{Report, STREAMING};
use super::routes::{Routes, Server};
use super::view::{Handover, Input, RunningOperation, View};
use crate::cluster::operation::Side;
use crate::cluster::{Member, MemberData, PgState, Role};
use crate::config::python;
use crate::config::settings::Proxy;
use crate::types::{Lsn, Mono};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A DCS read can be this much older than its arrival, so a report of that age still takes precedence.
const READ_DELAY: Duration = Duration::from_secs(1);
/// The DCS counts as unreachable when a read is overdue by this much.
const OVERDUE: Duration = Duration::from_secs(2);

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
    standstills: Standstills,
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
        let evidence = self.evidence(&settings.proxy, operation.as_ref());
        let routes = choice::routes(&evidence, &mut self.standstills, Arc::clone(&settings), now);
        // The target of a switch pauses its pools before the source stops, and waits for its own primary.
        let is_target = operation.is_some_and(|it| it.side == Some(Side::Target));
        let is_handed_over = routes.primary().is_some_and(|primary| self.ends_handover(primary, is_target));
        self.handover.take_if(|handover| now >= handover.until || is_handed_over);
        if let Some(config) = settings.pgbouncer.as_ref().filter(|_| routes.is_held && self.handover.is_none()) {
            // Each renewal postpones the resumer, so the pools do not stay paused if this agent is killed.
            let (leader, until) =
                (self.last_leader.clone().unwrap_or_default(), now + config.pause_timeout + config.resume_timeout);
            self.handover = Some(Handover { leader, since: now, until });
        }
        Routes {
            ready: routes.ready && self.handover.is_none(),
            handover: self.handover.clone(),
            is_restoring: self.view.operation.as_ref().is_some_and(|it| it.sets_data_back),
            ..routes
        }
    }

    fn evidence(&self, proxy: &Proxy, operation: Option<&RunningOperation>) -> Evidence {
        let remote_leader = self.remote.leader(self.now);
        let mut evidence = Evidence {
            members: self.members.iter().map(|member| self.standing(member, proxy)).collect(),
            leader: self.last_leader.clone(),
            last_holder: self.view.leader.clone(),
            leader_position: None,
            has_remote: !self.remote.servers.is_empty(),
            remote_leader: remote_leader.map(|(server, ready_at)| (Server::remote(server), ready_at.is_some())),
            holds_clients: operation.is_some_and(|it| it.holds_clients),
            awaits_own_primary: operation.is_some_and(|it| it.holds_clients && it.side == Some(Side::Target)),
            ttl: self.view.ttl,
        };
        evidence.leader_position = self.leader_position(evidence.has_heard_majority());
        evidence
    }

    fn standing(&self, member: &Member, proxy: &Proxy) -> Standing {
        let (data, report) = (self.data(member), self.reports.get(member.name.as_str()));
        // A server that is being bootstrapped may look like a replica, and its pg_hba.conf trusts its own machine.
        let bootstraps = self.view.initialize.as_deref() == Some("");
        let position = data.replay_lsn.or(data.xlog_location);
        Standing {
            server: Server::of(member),
            role: data.role,
            responds: report.is_some(),
            claims: report.is_some_and(|it| it.leads),
            is_ready: self.is_ready(member),
            // Without a position, its server does not respond to its agent.
            serves_reads: !bootstraps && position.is_some() && serves_reads(data) && has_tags(data, proxy),
            refuses_logins: false,
            position,
            lag: None,
            is_fed: is_fed(data),
            has_key: true,
            is_unconfirmed: !self.is_view_recent(),
            is_excluded: false,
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
    fn leader_position(&self, has_heard_majority: bool) -> Option<Lsn> {
        let reported = self.last_leader.as_ref().and_then(|name| self.reports.get(name));
        let reported = reported.and_then(|report| report.data.xlog_location.or(report.data.replay_lsn));
        let leader = self.members.iter().find(|member| Some(member.name.as_str()) == self.last_leader.as_deref());
        let published = leader.and_then(|leader| leader.data.xlog_location).max(Some(self.view.position));
        let is_current = self.is_view_recent() || self.last_leader.is_none() && has_heard_majority;
        reported.max(published.filter(|_| is_current)).filter(|position| position.0 > 0)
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
    fn ends_handover(&self, primary: &Server, is_target: bool) -> bool {
        let Some(handover) = &self.handover else { return false };
        let member = self.members.iter().find(|member| member.name == primary.name.as_str());
        if is_target && member.is_none_or(|member| self.data(member).role != Some(Role::Primary)) {
            return false;
        }
        match (member, self.reports.get(&primary.name)) {
            (None, _) => self.remote.leader(self.now).is_some_and(|(_, at)| at >= Some(handover.since)),
            (_, Some(report)) => report.at >= handover.since && !report.is_checkpointing,
            (_, None) => primary.name != handover.leader && self.read_at() > handover.since,
        }
    }
}

/// Whether the member is a running standby that is meant for readers.
pub fn serves_reads(data: &MemberData) -> bool {
    (data.role, data.state) == (Some(Role::Replica), Some(PgState::Running))
        && !data.tags.noloadbalance()
        && data.replication_fault.is_none()
}

/// Whether the member streams, or is not meant to.
pub fn is_fed(data: &MemberData) -> bool {
    data.replication_state.as_deref() == Some(STREAMING) || data.tags.nostream()
}

fn has_tags(data: &MemberData, proxy: &Proxy) -> bool {
    // Members do not publish boolean tags that are false.
    proxy.replica_tags.iter().all(|(name, wanted)| {
        data.tags.0.get(name).map_or(*wanted == false, |tag| python::text(tag) == python::text(wanted))
    })
}

#[cfg(test)]
#[path = "knowledge_tests.rs"]
mod tests;
