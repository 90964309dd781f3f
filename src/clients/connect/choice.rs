//! Derives the servers for clients from what the members say. Pure. docs/internals/proxy.md gives the reasons.

use super::memory::Memory;
use crate::clients::remote;
use crate::clients::routes::{Routes, Server};
use crate::clients::view::ClientSettings;
use crate::cluster::Role;
use crate::reports::bulletin::{Bulletin, Listed};
use crate::types::Mono;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The server of a member that has been silent for this long is probed.
const SUSPECT_AFTER: Duration = Duration::from_secs(10);
/// Only a cluster from `patroni init` tells a removed member from one that is down. Of any other, this many members
/// without a key are remembered.
const MOST_UNLISTED: usize = 8;

/// The last word of a member, or of a server of the remote cluster.
#[derive(Clone, Debug, Default)]
pub struct Heard {
    pub bulletin: Bulletin,
    /// The names of the standbys of a member that is polled. Its response does not list the members.
    pub followers: Vec<String>,
    /// From then on it counts as silent.
    pub until: Mono,
}

/// What the bulletins leave open. GET /cluster is sent once for each such situation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Question {
    /// The members that claim the lock or are said to hold it, if they are not just the present leader.
    rivals: BTreeSet<String>,
    /// The leader, if it is polled, and those of its standbys that are not known.
    strangers: BTreeSet<String>,
    /// Somebody holds the lock, but no member that responds.
    has_silent_holder: bool,
}

/// A response to GET /cluster.
#[derive(Debug, Default)]
pub struct Answer {
    pub leader: Option<String>,
    pub members: Vec<Listed>,
}

#[derive(Default)]
pub struct Knowledge {
    pub memory: Memory,
    pub now: Mono,
    /// By name, once the first attempt has ended.
    heard: BTreeMap<String, Heard>,
    /// The suspects whose server has not responded either.
    gone: BTreeSet<String>,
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
    pub fn hear(&mut self, name: &str, heard: Heard) -> Result<(), String> {
        let (memory, it) = (&self.memory, &heard.bulletin);
        let is_member = memory.members.iter().any(|member| member.name == name);
        let is_expected = match is_member {
            true => it.name == name && self.is_own(Some(&it.scope), it.group),
            false => it.system_id.is_some() && it.system_id == memory.system_id,
        };
        if !is_expected {
            return Err(format!("its address now belongs to the member {:?} of the cluster {:?}", it.name, it.scope));
        }
        if is_member && it.is_locked.is_some() {
            // The list of a standby can be older than that of the leader.
            self.learn(&it.members, it.leads || self.claimants().next().is_none());
        }
        self.heard.insert(name.to_owned(), heard);
        Ok(())
    }

    pub fn is_own(&self, scope: Option<&str>, group: Option<u32>) -> bool {
        self.memory.scope.as_deref() == scope && group.zip(self.memory.group).is_none_or(|(one, other)| one == other)
    }

    /// An attempt to hear from `name` has failed.
    pub fn miss(&mut self, name: &str, now: Mono) {
        let heard = self.heard.entry(name.to_owned()).or_insert_with(|| Heard { until: now, ..Heard::default() });
        heard.until = heard.until.min(now);
    }

    pub fn learn(&mut self, members: &[Listed], may_move: bool) {
        for listed in members.iter().filter(|listed| !listed.is_absent || may_move) {
            let new = Listed { is_absent: false, ..listed.clone() };
            match self.memory.members.iter_mut().find(|known| known.name == listed.name) {
                Some(known) if may_move && !listed.is_absent => *known = new,
                Some(_) => {}
                None => self.memory.members.push(new),
            }
        }
    }

    pub fn accept(&mut self, answer: Answer) {
        self.learn(&answer.members, true);
        if let Some(leader) = answer.leader.filter(|name| self.memory.members.iter().any(|it| it.name == *name)) {
            self.memory.leader = Some(leader);
        }
    }

    /// The server of this suspect does not accept connections.
    pub fn lose(&mut self, name: String) {
        self.gone.insert(name);
    }

    fn live(&self, name: &str) -> Option<&Bulletin> {
        self.heard.get(name).filter(|heard| self.now < heard.until).map(|heard| &heard.bulletin)
    }

    /// The bulletins of the members that respond, the leader's first.
    pub fn responding(&self) -> impl Iterator<Item = (&Listed, &Bulletin)> {
        let is_leader = |it: &&Listed| Some(&it.name) == self.memory.leader.as_ref();
        let members = self.memory.members.iter();
        let ordered = members.clone().filter(is_leader).chain(members.filter(move |it| !is_leader(it)));
        ordered.filter_map(|member| Some((member, self.live(&member.name)?)))
    }

    fn bulletins(&self) -> impl Iterator<Item = &Bulletin> {
        self.responding().map(|(_, bulletin)| bulletin)
    }

    fn claimants(&self) -> impl Iterator<Item = &String> {
        self.bulletins().filter(|it| it.leads).map(|it| &it.name)
    }

    fn leaders_bulletin(&self) -> Option<&Bulletin> {
        self.live(self.memory.leader.as_ref()?).filter(|it| it.leads)
    }

    /// Whether a member has read in the DCS that the present leader holds the lock.
    fn is_vouched_for(&self) -> bool {
        self.bulletins().any(|it| it.leader.is_some() && it.leader == self.memory.leader)
    }

    /// When a bulletin expires or a member becomes a suspect next.
    pub fn next_change(&self) -> Option<Mono> {
        self.heard.values().flat_map(|it| [it.until, it.until + SUSPECT_AFTER]).filter(|at| *at > self.now).min()
    }

    /// Updates the memory, and derives the routes.
    pub fn advance(&mut self, settings: Arc<ClientSettings>, is_in_use: impl Fn(&str) -> bool, now: Mono) -> Routes {
        self.now = now;
        self.follow_claim();
        self.follow_remote();
        self.forget(is_in_use);
        let suspects = self.suspects();
        self.gone.retain(|name| suspects.iter().any(|server| server.name == *name));
        let (leader, ready) = self.destination();
        let members: Vec<Server> = self.memory.members.iter().map(Server::listed).collect();
        let fits = |server: &&Server| {
            let is_close =
                |it: &Bulletin| settings.proxy.max_lag.is_none_or(|limit| it.lag.is_some_and(|lag| lag <= limit));
            let serves = self.live(&server.name).is_some_and(|it| it.serves_reads && !it.leads && is_close(it));
            serves && !self.has_no_key(&server.name)
        };
        let holds_clients = self.peers().any(|(name, _)| self.live(&name).is_some_and(|it| it.holds_clients));
        Routes {
            replicas: members.iter().filter(fits).cloned().collect(),
            members,
            leader,
            ready,
            stale: self.gone.iter().cloned().collect(),
            is_held: !ready && holds_clients,
            ..Routes::empty(Arc::clone(&settings))
        }
    }

    /// The only claim wins. It waits for GET /cluster only if it could be a delayed one: the present leader is silent,
    /// and still has the lock according to some member.
    fn follow_claim(&mut self) {
        let claimants: Vec<&String> = self.claimants().collect();
        let is_silent = self.memory.leader.as_ref().is_some_and(|name| self.live(name).is_none());
        if let [only] = claimants[..]
            && !(is_silent && self.is_vouched_for())
        {
            self.memory.leader = Some(only.clone());
        } else if claimants.is_empty() && !is_silent {
            // A proxy that starts in maintenance mode may find neither a lock nor an agent beside the primary.
            let has_primary = self.bulletins().any(|it| it.role == Some(Role::Primary));
            let former = self.bulletins().find_map(|it| it.former_leader.clone());
            let former =
                former.filter(|name| !has_primary && self.heard.contains_key(name) && self.live(name).is_none());
            self.memory.leader = former.or(self.memory.leader.take());
        }
    }

    fn follow_remote(&mut self) {
        let informed = self.bulletins().find(|it| it.is_locked.is_some() && !it.members.is_empty()).cloned();
        if let Some(it) = informed {
            (self.memory.remote, self.memory.system_id) = (it.remote, it.system_id);
            self.memory.certificates = it.certificates;
        }
        let names: Vec<String> = self.memory.remote.iter().map(remote::name).collect();
        let claims = |name: &&String| self.live(name).is_some_and(|it| it.leads && it.role == Some(Role::Primary));
        let present = self.memory.remote_leader.as_ref().filter(|name| names.contains(name));
        self.memory.remote_leader = present.filter(claims).or(names.iter().find(claims)).or(present).cloned();
    }

    /// Forgets the members that the leader does not list, unless they respond or have sessions.
    fn forget(&mut self, is_in_use: impl Fn(&str) -> bool) {
        let Some(leader) = self.leaders_bulletin() else { return };
        let is_listed = |name: &str| leader.members.iter().any(|it| it.name == name);
        let names = self.memory.members.iter().rev().map(|it| it.name.clone());
        let is_silent = |name: &str| self.heard.contains_key(name) && self.live(name).is_none();
        let unlisted = names.filter(|name| !is_listed(name) && is_silent(name) && !is_in_use(name));
        let forgotten: Vec<String> = unlisted.skip(if leader.lists_all { 0 } else { MOST_UNLISTED }).collect();
        self.memory.members.retain(|it| !forgotten.contains(&it.name));
        self.heard.retain(|name, _| !forgotten.contains(name));
    }

    fn has_no_key(&self, name: &str) -> bool {
        let members = self.leaders_bulletin().map(|it| &it.members).filter(|members| !members.is_empty());
        members.is_some_and(|members| members.iter().all(|it| it.name != name || it.is_absent))
    }

    /// The standbys whose agent is missing. Only a probe of the server can tell whether their host is gone.
    /// If no member responds, the fault is probably in this host's network, and may pass.
    pub fn suspects(&self) -> Vec<Server> {
        let is_silent = |name: &str| self.heard.get(name).is_some_and(|it| it.until + SUSPECT_AFTER <= self.now);
        let has_witness = |name: &str| self.bulletins().any(|it| it.name != name);
        let suspects = self.memory.members.iter().filter(|Listed { name, .. }| {
            Some(name) != self.memory.leader.as_ref() && has_witness(name) && (self.has_no_key(name) || is_silent(name))
        });
        suspects.map(Server::listed).collect()
    }

    /// The server of the primary port, and whether it takes new connections: this cluster's primary, else the remote
    /// one, else the standby leader.
    fn destination(&self) -> (Option<Server>, bool) {
        let Memory { members, leader, remote, remote_leader, .. } = &self.memory;
        let own = members.iter().find(|it| Some(&it.name) == leader.as_ref()).map(Server::listed);
        let bulletin = leader.as_ref().and_then(|name| self.live(name));
        let is_ready = |it: &Bulletin| it.is_running && (it.leads || it.is_paused);
        let is_writable = |it: &Bulletin| is_ready(it) && it.role == Some(Role::Primary);
        if remote.is_empty() || bulletin.is_some_and(is_writable) {
            let is_standby_leader =
                |it: &Bulletin| is_ready(it) && it.role == Some(Role::StandbyLeader) && !it.holds_clients;
            let ready =
                bulletin.map_or_else(|| self.may_lead_in_silence(), |it| is_writable(it) || is_standby_leader(it));
            return (own.clone(), ready && own.is_some());
        }
        match remote.iter().map(Server::remote).find(|server| Some(&server.name) == remote_leader.as_ref()) {
            Some(server) => {
                let ready = self.heard.contains_key(&server.name) && self.live(&server.name).is_none_or(is_writable);
                (Some(server), ready)
            }
            None => (own, false),
        }
    }

    /// Whether the last leader gets clients although its agent does not respond.
    fn may_lead_in_silence(&self) -> bool {
        // In maintenance mode, a primary keeps running when its lock expires.
        let objects = |it: &Bulletin| it.leads || it.leader.is_some() || it.is_locked == Some(false) && !it.is_paused;
        let has_tried_all = self.memory.members.iter().all(|it| self.heard.contains_key(&it.name));
        self.is_vouched_for() || has_tried_all && !self.bulletins().any(objects)
    }

    /// `None` if the bulletins are enough.
    pub fn question(&self) -> Option<Question> {
        let mut rivals: BTreeSet<String> = self.claimants().cloned().collect();
        let has_silent_holder =
            rivals.is_empty() && self.bulletins().any(|it| it.is_locked == Some(true) && it.members.is_empty());
        let named = self.bulletins().filter_map(|it| it.leader.clone());
        // A member that responds speaks for itself.
        rivals.extend(named.filter(|name| self.leaders_bulletin().is_none() && self.live(name).is_none()));
        if rivals.iter().all(|name| Some(name) == self.memory.leader.as_ref()) {
            rivals.clear();
        }
        let polled = self.leaders_bulletin().filter(|it| it.members.is_empty()).and_then(|it| self.heard.get(&it.name));
        let is_unknown = |name: &&String| self.live(name).is_none();
        let strangers =
            polled.into_iter().flat_map(|it| it.followers.iter().filter(is_unknown).chain([&it.bulletin.name]));
        let question = Question { rivals, strangers: strangers.cloned().collect(), has_silent_holder };
        (question != Question::default() && self.responding().next().is_some()).then_some(question)
    }
}

#[cfg(test)]
#[path = "choice_tests.rs"]
mod tests;
