//! The one function that turns what a proxy knows into its routes. Pure.
//!
//! A member's proxy knows the DCS (`knowledge.rs`), and `patroni connect` only what the members say (`connect/`). Each
//! describes that as [`Evidence`], and the rules for writers and readers are the same from there on.

use super::routes::{Routes, Server};
use super::view::ClientSettings;
use crate::cluster::Role;
use crate::types::{Lsn, Mono, UnchangedLsn};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// What a proxy knows of one member.
pub struct Standing {
    pub server: Server,
    pub role: Option<Role>,
    /// Its agent responds to this proxy.
    pub responds: bool,
    /// Its agent says that it holds the leader lock.
    pub claims: bool,
    /// If it is the leader, its server takes new connections.
    pub is_ready: bool,
    /// It is a running standby that is meant for readers.
    pub serves_reads: bool,
    /// It is the last choice among the standbys.
    pub refuses_logins: bool,
    /// The end of the replayed WAL.
    pub position: Option<Lsn>,
    /// The lag in bytes, if the member has measured it itself.
    pub lag: Option<u64>,
    /// It streams, or is not meant to.
    pub is_fed: bool,
    pub has_key: bool,
    /// What is known of it does not rest on a read of the DCS within `ttl`.
    pub is_unconfirmed: bool,
    /// Its server is gone or belongs to another cluster.
    pub is_excluded: bool,
}

#[derive(Default)]
pub struct Evidence {
    pub members: Vec<Standing>,
    /// The member whose server has the sessions of the primary port, unless the primary is remote.
    pub leader: Option<String>,
    /// The last known holder of the lock, even if it has lost it since.
    pub last_holder: Option<String>,
    /// The position that lag is measured from.
    pub leader_position: Option<Lsn>,
    /// The primary is expected in another cluster.
    pub has_remote: bool,
    /// That primary, and whether it takes new connections.
    pub remote_leader: Option<(Server, bool)>,
    /// An operation has stopped the primary, and clients wait beyond their timeouts.
    pub holds_clients: bool,
    /// Those clients wait for a primary in this cluster.
    pub awaits_own_primary: bool,
    pub ttl: Duration,
}

impl Evidence {
    fn member(&self, name: Option<&String>) -> Option<&Standing> {
        self.members.iter().find(|it| Some(&it.server.name) == name && !it.is_excluded)
    }

    /// During an outage of the DCS, the members' responses can show that nobody else writes.
    pub fn has_heard_majority(&self) -> bool {
        let present = || self.members.iter().filter(|it| it.has_key);
        let has_heard_holder = self.member(self.last_holder.as_ref()).is_some_and(|it| it.responds);
        present().filter(|it| it.responds).count() * 2 > present().count()
            && (self.last_holder.is_none() || has_heard_holder)
    }

    /// The members that may have missed a failover.
    fn cut_off(&self) -> Vec<&String> {
        let has_contact = self.members.iter().any(|it| it.claims) || self.has_heard_majority();
        let cut_off = self.members.iter().filter(|it| it.is_unconfirmed && !(has_contact && it.responds));
        cut_off.map(|it| &it.server.name).collect()
    }

    /// The server of the primary port, and whether it takes new connections: this cluster's primary, else the remote
    /// one, else the standby leader.
    fn destination(&self) -> Option<(Server, bool)> {
        let own = self.member(self.leader.as_ref());
        let is_primary = own.is_some_and(|it| it.role == Some(Role::Primary));
        let own = own.map(|it| (it.server.clone(), it.is_ready));
        if is_primary && own.as_ref().is_some_and(|(_, is_ready)| *is_ready) {
            return own;
        }
        // A primary that is being demoted keeps its sessions until it stops: their transactions can still commit.
        let (server, is_ready) = self.remote_leader.clone().or(own.filter(|_| is_primary || !self.has_remote))?;
        Some((server, is_ready && !self.awaits_own_primary))
    }

    fn is_close(&self, member: &Standing, limit: u64) -> bool {
        let measured = self.leader_position.zip(member.position).map(|(leader, own)| leader.ahead_of(own));
        member.lag.or(measured).is_some_and(|lag| lag <= limit)
    }
}

/// The standbys that lack WAL and get none, each with its position and since when it has been there.
#[derive(Default)]
pub struct Standstills(BTreeMap<String, UnchangedLsn>);

impl Standstills {
    fn observe(&mut self, evidence: &Evidence, now: Mono) {
        let standstills = evidence.members.iter().filter(|it| !it.is_fed && evidence.leader.is_some());
        let standstills = standstills.filter_map(|it| {
            // A former primary can be ahead of its successor, on its own timeline.
            let is_behind = |own: &Lsn| evidence.leader_position.is_some_and(|leader| *own < leader || !it.has_key);
            let (name, position) = (&it.server.name, it.position.filter(is_behind)?);
            Some((name.clone(), UnchangedLsn::observe(self.0.get(name).copied(), position, now)))
        });
        self.0 = standstills.collect();
    }
}

pub fn routes(evidence: &Evidence, standstills: &mut Standstills, settings: Arc<ClientSettings>, now: Mono) -> Routes {
    standstills.observe(evidence, now);
    let cut_off = evidence.cut_off();
    let is_stale = |it: &&Standing| {
        let has_stalled = standstills.0.get(&it.server.name).is_some_and(|it| it.duration(now) >= evidence.ttl);
        it.is_excluded || has_stalled || cut_off.contains(&&it.server.name)
    };
    let (leader, ready) = evidence.destination().unzip();
    let ready = ready.unwrap_or(false);
    let fits = |it: &&Standing| {
        let is_standby = !it.claims && evidence.leader.as_ref() != Some(&it.server.name);
        let is_close = settings.proxy.max_lag.is_none_or(|limit| evidence.is_close(it, limit));
        is_standby && it.serves_reads && it.has_key && is_close && !is_stale(it)
    };
    let members = || evidence.members.iter();
    Routes {
        members: members().map(|it| it.server.clone()).collect(),
        leader,
        ready,
        replicas: members().filter(fits).map(|it| it.server.clone()).collect(),
        refusing: members().filter(|it| it.refuses_logins).map(|it| it.server.name.clone()).collect(),
        stale: members().filter(is_stale).map(|it| it.server.name.clone()).collect(),
        is_held: !ready && evidence.holds_clients,
        ..Routes::empty(settings)
    }
}
