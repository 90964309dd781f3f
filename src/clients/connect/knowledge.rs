//! What `patroni connect` knows from the members' own words, as the evidence for [`choice`]. Pure.
//!
//! `identity.rs` decides whose word counts. docs/internals/proxy.md gives the reasons.

use super::memory::{Memory, system_id};
use crate::clients::choice::{self, Evidence, Standing, Standstills};
use crate::clients::remote;
use crate::clients::routes::{Routes, Server};
use crate::clients::view::ClientSettings;
use crate::cluster::Role;
use crate::reports::bulletin::{Bulletin, Listed};
use crate::types::{Lsn, Mono};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The server of a member that has been silent for this long is probed.
const SUSPECT_AFTER: Duration = Duration::from_secs(10);
/// Only a cluster from `patroni init` tells a removed member from one that is down. Of any other, this many members
/// without a key are remembered.
const MOST_UNLISTED: usize = 8;
/// A member that is polled does not tell its `ttl`.
const DEFAULT_TTL: Duration = Duration::from_secs(30);

/// A response of a member, or of a server of the remote cluster.
#[derive(Clone, Debug, Default)]
pub struct Heard {
    pub bulletin: Bulletin,
    /// `None` if it came through a stream.
    pub polled: Option<Polled>,
    /// From then on the member counts as silent.
    pub until: Mono,
}

/// A member that is polled names neither the leader nor the other members, but tells this.
#[derive(Clone, Debug, Default)]
pub struct Polled {
    /// The names of its standbys.
    pub followers: Vec<String>,
    /// When it has last read the DCS, by its own clock.
    pub dcs_last_seen: Option<u64>,
}

/// The last response from an address, and what earlier ones add to it.
#[derive(Default)]
pub(super) struct Contact {
    pub heard: Heard,
    pub at: Mono,
    /// When the present, uninterrupted contact began.
    pub since: Option<Mono>,
    /// When the last attempt began that has failed.
    pub tried_at: Option<Mono>,
    /// Since when it has been known to belong to the cluster. That ends with an interruption of the contact.
    pub proven_at: Option<Mono>,
    pub claims_since: Option<Mono>,
    /// The DCS has contradicted its claim, which may only have been delayed.
    pub is_refuted: bool,
    /// When `dcs_last_seen` has last changed.
    read_at: Mono,
    is_learnt: bool,
}

impl Contact {
    pub fn claims(&self) -> bool {
        self.heard.bulletin.leads && !self.is_refuted
    }

    /// Whether it has read the DCS within `ttl`. Python Patroni calls the cluster unlocked if it has not.
    pub fn is_informed(&self) -> bool {
        let has_lost_dcs = self.heard.polled.is_some() && self.at.since(self.read_at) >= DEFAULT_TTL;
        self.heard.bulletin.is_locked.is_some_and(|is_locked| is_locked || !has_lost_dcs)
    }
}

/// It does not end when one side falls silent, because that may be the cluster.
pub(super) struct Dispute {
    pub names: Vec<String>,
    /// It ends for a leader that has more of the known members than this.
    pub weight: usize,
}

#[derive(Default)]
pub struct Knowledge {
    pub memory: Memory,
    pub now: Mono,
    /// By name, once the first attempt has ended.
    pub(super) contacts: BTreeMap<String, Contact>,
    /// The suspects whose server has not responded either.
    gone: BTreeSet<String>,
    standstills: Standstills,
    /// Nothing has shown which of several leaders is the cluster's.
    pub(super) dispute: Option<Dispute>,
    /// The hosts of the command line were asked since the last member has responded, and do not lead to the cluster.
    pub has_lost_seeds: bool,
}

impl Knowledge {
    pub fn new(memory: Memory) -> Self {
        Self { memory, ..Self::default() }
    }

    /// The names and REST URLs of everybody to listen to.
    pub fn peers(&self) -> impl Iterator<Item = (String, &str)> {
        let members = self.memory.members.iter().map(|it| (it.name.clone(), it.api_url.as_str()));
        members.chain(self.memory.remote.iter().map(|it| (remote::name(it), it.api_url.as_str())))
    }

    /// Processes a response from the address of `name`. The address may have been given to somebody else.
    pub fn hear(&mut self, name: &str, heard: Heard, now: Mono) {
        let last = self.contacts.remove(name).unwrap_or_else(|| Contact { read_at: now, ..Contact::default() });
        let seen = |heard: &Heard| heard.polled.as_ref().and_then(|it| it.dcs_last_seen);
        // An upgrade changes the identifier. Two polls can reach different agents, but a stream cannot.
        let is_announced = last.proven_at.is_some() && heard.polled.is_none();
        if let Some(id) =
            system_id(&heard.bulletin).filter(|id| is_announced && system_id(&last.heard.bulletin) != Some(id))
        {
            self.memory.adopt(id);
        }
        let claims = heard.bulletin.leads;
        let contact = Contact {
            at: now,
            since: last.since.or(Some(now)),
            tried_at: None,
            proven_at: last.proven_at.filter(|_| !(claims && last.is_refuted)),
            claims_since: claims.then(|| last.claims_since.unwrap_or(now)),
            is_refuted: false,
            read_at: if seen(&heard) == seen(&last.heard) && seen(&heard).is_some() { last.read_at } else { now },
            is_learnt: false,
            heard,
        };
        self.contacts.insert(name.to_owned(), contact);
    }

    /// A stream from `name` has broken, or an attempt that began at `tried_at` has failed.
    pub fn miss(&mut self, name: &str, tried_at: Option<Mono>, now: Mono) {
        let first = || Contact { heard: Heard { until: now, ..Heard::default() }, ..Contact::default() };
        let contact = self.contacts.entry(name.to_owned()).or_insert_with(first);
        (contact.heard.until, contact.proven_at, contact.claims_since) = (contact.heard.until.min(now), None, None);
        (contact.since, contact.tried_at) = (None, tried_at);
    }

    /// Adds members. Only the leader's list, or one that is as recent, can also change them.
    pub(super) fn learn(&mut self, members: &[Listed], is_recent: bool) {
        for listed in members.iter().filter(|listed| !listed.is_absent || is_recent) {
            let new = Listed { is_absent: false, ..listed.clone() };
            match self.memory.members.iter_mut().find(|known| known.name == listed.name) {
                Some(known) if is_recent && !listed.is_absent => {
                    if std::mem::replace(known, new).api_url != listed.api_url {
                        self.contacts.remove(&listed.name);
                        self.memory.foreign.remove(&listed.name);
                        self.memory.displaced.remove(&listed.name);
                    }
                }
                Some(_) => {}
                None => self.memory.members.push(new),
            }
        }
    }

    /// The server of this suspect does not accept connections.
    pub fn lose(&mut self, name: String) {
        self.gone.insert(name);
    }

    /// Whoever responds at the address of `name`.
    pub(super) fn respondent(&self, name: &str) -> Option<&Contact> {
        self.contacts.get(name).filter(|it| self.now < it.heard.until)
    }

    /// The same, unless it belongs to another cluster.
    pub(super) fn own(&self, name: &str) -> Option<&Contact> {
        self.respondent(name).filter(|_| !self.memory.excludes(name))
    }

    fn live(&self, name: &str) -> Option<&Bulletin> {
        self.own(name).map(|it| &it.heard.bulletin)
    }

    /// The members that respond, the leader first.
    pub(super) fn responding(&self) -> impl Iterator<Item = (&Listed, &Contact)> {
        let is_leader = |it: &&Listed| Some(&it.name) == self.memory.leader.as_ref();
        let members = self.memory.members.iter();
        let ordered = members.clone().filter(is_leader).chain(members.filter(move |it| !is_leader(it)));
        ordered.filter_map(|member| Some((member, self.own(&member.name)?)))
    }

    pub(super) fn bulletins(&self) -> impl Iterator<Item = &Bulletin> {
        self.responding().map(|(_, it)| &it.heard.bulletin)
    }

    fn proven(&self) -> impl Iterator<Item = &Bulletin> {
        self.responding().filter(|(_, it)| it.proven_at.is_some()).map(|(_, it)| &it.heard.bulletin)
    }

    /// The present leader, if it claims the lock and is believed.
    pub(super) fn claiming_leader(&self) -> Option<&Contact> {
        self.own(self.memory.leader.as_ref()?).filter(|it| it.claims() && it.proven_at.is_some())
    }

    /// Whether a member has read in the DCS that the present leader holds the lock.
    pub(super) fn is_vouched_for(&self) -> bool {
        self.bulletins().any(|it| it.leader.is_some() && it.leader == self.memory.leader)
    }

    pub(super) fn has_tried_all(&self) -> bool {
        self.memory.members.iter().all(|it| self.contacts.contains_key(&it.name))
    }

    /// When a bulletin expires or a member becomes a suspect next.
    pub fn next_change(&self) -> Option<Mono> {
        let times = self.contacts.values().flat_map(|it| [it.heard.until, it.heard.until + SUSPECT_AFTER]);
        times.filter(|at| *at > self.now).min()
    }

    /// Updates the memory, and derives the routes.
    pub fn advance(&mut self, settings: Arc<ClientSettings>, is_in_use: impl Fn(&str) -> bool, now: Mono) -> Routes {
        self.now = now;
        self.identify();
        self.find_paused_primary();
        self.learn_lists();
        self.follow_remote();
        self.forget(is_in_use);
        let suspects = self.suspects();
        self.gone.retain(|name| suspects.iter().any(|server| server.name == *name));
        choice::routes(&self.evidence(), &mut self.standstills, settings, now)
    }

    /// A proxy that starts in maintenance mode may find neither a lock nor an agent beside the primary.
    fn find_paused_primary(&mut self) {
        let is_silent = |name: &String| self.contacts.contains_key(name) && self.live(name).is_none();
        if self.bulletins().any(|it| it.leads || it.role == Some(Role::Primary))
            || self.memory.leader.as_ref().is_some_and(|name| self.live(name).is_none())
        {
            return;
        }
        let former = self.bulletins().find_map(|it| it.former_leader.clone()).filter(is_silent);
        self.memory.leader = former.or(self.memory.leader.take());
    }

    fn learn_lists(&mut self) {
        let has_leader = self.claiming_leader().is_some();
        let is_new = |it: &Contact| !it.is_learnt && it.proven_at.is_some() && it.is_informed();
        let new = self.responding().filter(|(_, it)| is_new(it));
        let new: Vec<Bulletin> = new.map(|(_, it)| it.heard.bulletin.clone()).collect();
        for bulletin in new {
            self.contacts.entry(bulletin.name.clone()).and_modify(|it| it.is_learnt = true);
            // The list of a standby can be older than that of the leader.
            let is_recent = !has_leader || self.memory.leader.as_ref() == Some(&bulletin.name);
            self.learn(&bulletin.members, is_recent);
            if is_recent && !bulletin.members.is_empty() {
                self.memory.roster = bulletin.members;
            }
        }
    }

    fn follow_remote(&mut self) {
        let informed = self.proven().find(|it| it.is_locked.is_some() && !it.members.is_empty()).cloned();
        if let Some(it) = informed {
            (self.memory.remote, self.memory.certificates) = (it.remote, it.certificates);
        }
        let names: Vec<String> = self.memory.remote.iter().map(remote::name).collect();
        let claims = |name: &&String| self.live(name).is_some_and(|it| it.leads && it.role == Some(Role::Primary));
        let present = self.memory.remote_leader.as_ref().filter(|name| names.contains(name));
        self.memory.remote_leader = present.filter(claims).or(names.iter().find(claims)).or(present).cloned();
    }

    /// Forgets the members that the leader does not list, unless they respond or have sessions.
    fn forget(&mut self, is_in_use: impl Fn(&str) -> bool) {
        let Some(leader) = self.claiming_leader().map(|it| &it.heard.bulletin) else { return };
        let Memory { roster, unheard, .. } = &self.memory;
        let is_listed = |name: &str| roster.iter().any(|it| it.name == name) || unheard.contains(name);
        let names = self.memory.members.iter().rev().map(|it| it.name.clone());
        let is_silent = |name: &str| self.contacts.contains_key(name) && self.live(name).is_none();
        let unlisted = names.filter(|name| !is_listed(name) && is_silent(name) && !is_in_use(name));
        let forgotten: Vec<String> = unlisted.skip(if leader.lists_all { 0 } else { MOST_UNLISTED }).collect();
        // A removed host may still be on the command line.
        let removed = if leader.lists_all { forgotten.clone() } else { Vec::new() };
        self.memory.foreign.extend(removed);
        self.memory.members.retain(|it| !forgotten.contains(&it.name));
        self.memory.displaced.retain(|name| !forgotten.contains(name));
        self.contacts.retain(|name, _| !forgotten.contains(name));
    }

    /// Without a leader, the list may be too old to exclude a member that responds.
    fn has_key(&self, name: &str) -> bool {
        let Memory { roster, .. } = &self.memory;
        let is_own = self.own(name).is_some() && (self.claiming_leader().is_none() || self.is_streamed_to(name));
        roster.is_empty() || is_own || roster.iter().any(|it| it.name == name && !it.is_absent)
    }

    /// The standbys whose agent is missing. Only a probe of the server can tell whether their host is gone.
    /// If no member responds, the fault is probably in this host's network, and may pass.
    pub fn suspects(&self) -> Vec<Server> {
        let is_silent =
            |name: &str| self.contacts.get(name).is_some_and(|it| it.heard.until + SUSPECT_AFTER <= self.now);
        let has_witness = |name: &str| self.bulletins().any(|it| it.name != name);
        let suspects = self.memory.members.iter().filter(|Listed { name, .. }| {
            Some(name) != self.memory.leader.as_ref() && has_witness(name) && (!self.has_key(name) || is_silent(name))
        });
        suspects.map(Server::listed).collect()
    }

    fn evidence(&self) -> Evidence {
        let Memory { members, leader, remote, remote_leader, .. } = &self.memory;
        let remote_leader = remote.iter().map(Server::remote).find(|it| Some(&it.name) == remote_leader.as_ref());
        let remote_leader = remote_leader.filter(|it| !self.memory.excludes(&it.name)).map(|server| {
            let is_writable = |it: &Bulletin| is_ready(it) && it.role == Some(Role::Primary);
            let is_ready = self.contacts.contains_key(&server.name) && self.live(&server.name).is_none_or(is_writable);
            (server, is_ready)
        });
        let holds = |name: &str| self.live(name).is_some_and(|it| it.holds_clients);
        let is_demoted = |it: &Bulletin| it.role == Some(Role::Replica) && !it.leads;
        Evidence {
            members: members.iter().map(|member| self.standing(member)).collect(),
            leader: leader.clone().filter(|name| self.dispute.is_none() && !self.live(name).is_some_and(is_demoted)),
            last_holder: leader.clone(),
            leader_position: self.leader_position(),
            has_remote: !remote.is_empty(),
            remote_leader,
            holds_clients: self.peers().any(|(name, _)| holds(&name)),
            awaits_own_primary: remote.is_empty() && leader.as_deref().is_some_and(holds),
            ttl: self.bulletins().find_map(|it| it.ttl_ms).map_or(DEFAULT_TTL, Duration::from_millis),
        }
    }

    /// The leader's own position, else the one that a standby has read in the DCS.
    fn leader_position(&self) -> Option<Lsn> {
        let vouching = self.proven().filter(|it| it.leader.is_some() && it.leader == self.memory.leader);
        let published = vouching.filter_map(|it| Some(Lsn(it.position?.0.saturating_add(it.lag?)))).max();
        self.claiming_leader().and_then(|it| it.heard.bulletin.position).or(published)
    }

    fn standing(&self, member: &Listed) -> Standing {
        let (name, contact) = (&member.name, self.own(&member.name));
        let (live, is_proven) = (self.live(name), contact.is_some_and(|it| it.proven_at.is_some()));
        let may_lead = |it: &Bulletin| {
            let has_role = matches!(it.role, Some(Role::Primary | Role::StandbyLeader));
            has_role && is_ready(it) && (is_proven || !it.leads) && contact.is_some_and(|it| !it.is_refuted)
        };
        let names_other = |it: &Bulletin| !is_proven && it.leader.is_some();
        Standing {
            server: Server::listed(member),
            role: self.contacts.get(name).and_then(|it| it.heard.bulletin.role),
            responds: live.is_some(),
            claims: is_proven && contact.is_some_and(Contact::claims),
            is_ready: live.map_or_else(|| self.memory.remote.is_empty() && self.may_lead_in_silence(), may_lead),
            serves_reads: self.dispute.is_none()
                && live.is_some_and(|it| it.serves_reads && !it.leads && !names_other(it)),
            refuses_logins: live.is_some_and(|it| it.refuses_logins),
            position: live.and_then(|it| it.position),
            lag: live.and_then(|it| it.lag),
            is_fed: live.is_none_or(|it| !it.is_unfed),
            has_key: self.has_key(name),
            // Nothing is known against a silent member.
            is_unconfirmed: contact.is_some_and(|it| !it.is_informed() && !it.heard.bulletin.is_in_failsafe),
            is_excluded: self.gone.contains(name) || self.memory.excludes(name),
        }
    }

    /// Whether the last leader gets clients although its agent does not respond.
    fn may_lead_in_silence(&self) -> bool {
        // In maintenance mode, a primary keeps running when its lock expires.
        let objects = |it: &Bulletin| it.leads || it.leader.is_some() || it.is_locked == Some(false) && !it.is_paused;
        self.is_vouched_for() || self.has_tried_all() && !self.bulletins().any(objects)
    }
}

fn is_ready(leader: &Bulletin) -> bool {
    leader.is_running && (leader.leads || leader.is_paused)
}

#[cfg(test)]
#[path = "knowledge_tests.rs"]
pub(super) mod tests;
