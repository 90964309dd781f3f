//! Decides who belongs to the cluster, and which of its members leads. Pure.
//!
//! A name and an address do not identify a member: a clone, a drill or a retired host keeps both, and often the system
//! identifier and the CA too. But an agent cannot change its DCS without a restart, which interrupts the contact.
//!
//! - A member is *proven* from the moment it agrees with the cluster about the leader, until the contact is interrupted.
//!   Its claim to the lock counts at once, so an ordinary failover waits for nobody.
//! - The claim of any other member counts only if no member contradicts it. Otherwise a *referee* is asked to read the
//!   DCS. The best one has been proven for the longest time.
//! - A member whose claim the referee denies is *foreign*, also after a restart of the proxy, until it follows the
//!   leader or the DCS names it.
//! - Silence proves little. A claim that only nobody contradicts is checked again when the silent members return.
//! - An address at which another name, scope or system identifier responds is *displaced*, until the right one does.

use super::knowledge::{Contact, Dispute, Knowledge};
use super::memory::{Memory, system_id};
use crate::clients::remote;
use crate::cluster::Role;
use crate::reports::bulletin::{Bulletin, Listed};
use std::collections::BTreeSet;
use std::time::Duration;

/// A response takes less than this. Two claims that were both renewed this long after the other began are simultaneous.
const OVERLAP: Duration = Duration::from_secs(3);
/// A network that comes up reaches all hosts within this time.
const SETTLING: Duration = Duration::from_secs(1);
/// A key can outlive its member, so a doubt about a member that is polled is checked again at this interval.
const RECHECK: Duration = Duration::from_secs(30);

/// What the bulletins leave open. GET /cluster is sent once for each such situation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Question {
    /// The members that claim the lock or are said to hold it, if they are not just the present leader.
    rivals: BTreeSet<String>,
    /// The members that have read a DCS, and are not proven.
    doubted: BTreeSet<String>,
    /// The leader, if it is polled, and the members that it has or had and that do not respond.
    strangers: BTreeSet<String>,
    /// Somebody holds the lock, but no member that responds.
    has_silent_holder: bool,
    round: u64,
}

/// A response to GET /cluster.
#[derive(Debug, Default)]
pub struct Answer {
    pub leader: Option<String>,
    pub members: Vec<Listed>,
}

/// Whether this member has read that `leader` holds the lock, and means the one at this address.
fn names(member: &Bulletin, leader: &Listed) -> bool {
    let mut listed = member.members.iter().filter(|it| it.name == leader.name && !it.is_absent);
    member.leader.as_ref() == Some(&leader.name) && listed.all(|it| it.api_url == leader.api_url)
}

/// Whether both hold a lock at the same time, which they cannot in one cluster.
fn overlap(one: &Contact, other: &Contact) -> bool {
    let outlasts = |one: &Contact, other: &Contact| other.claims_since.is_some_and(|since| one.at > since + OVERLAP);
    outlasts(one, other) && outlasts(other, one)
}

impl Knowledge {
    pub(super) fn identify(&mut self) {
        self.check_addresses();
        let is_silent = self.responding().next().is_none();
        self.has_lost_seeds &= is_silent;
        if let Some(id) = self.successor_id() {
            self.memory.adopt(&id);
            self.check_addresses();
        }
        self.note_dispute();
        if self.dispute.is_some() {
            return;
        }
        self.follow_claim();
        self.admit_followers();
        self.exclude_rivals();
        if self.memory.system_id.as_ref().is_none_or(String::is_empty) {
            self.memory.system_id = self.claiming_leader().and_then(|it| system_id(&it.heard.bulletin)).cloned();
        }
    }

    /// The system identifier after an upgrade that this proxy has missed: most members have it, and none the former one.
    /// Unlike [`Self::discover`], this works when the hosts of the command line are gone. They come first, because a
    /// cluster of the same name can have got the members' addresses, as pods do.
    fn successor_id(&self) -> Option<String> {
        let memory = &self.memory;
        if !self.has_tried_anew() || !self.has_lost_seeds {
            return None;
        }
        let members = if memory.roster.is_empty() { &memory.members } else { &memory.roster };
        let id_of = |member: &Listed| {
            let it = &self.respondent(&member.name)?.heard.bulletin;
            system_id(it).filter(|_| it.name == member.name && memory.may_be_cluster_of(it))
        };
        let ids: Vec<&String> = members.iter().filter_map(id_of).collect();
        ids.iter().copied().find(|id| ids.iter().filter(|other| *other == id).count() * 2 > members.len()).cloned()
    }

    /// Whether the silent members have been tried since the first one has responded. Before that, this host may have had
    /// no network.
    fn has_tried_anew(&self) -> bool {
        let names = || self.memory.members.iter().map(|it| &it.name);
        let first = names().filter_map(|name| self.respondent(name)?.since).min();
        let is_tried = |it: &Contact| it.tried_at.is_some_and(|at| first.is_none_or(|first| at >= first + SETTLING));
        names().all(|name| self.respondent(name).is_some() || self.contacts.get(name).is_some_and(is_tried))
    }

    /// How many of the known members are in the cluster of this leader, by its own word.
    fn weight(&self, leader: &Contact) -> usize {
        let has_key = |name: &str| leader.heard.bulletin.members.iter().all(|it| it.name != name || !it.is_absent);
        self.memory.members.iter().filter(|it| lists(leader, &it.name) && has_key(&it.name)).count()
    }

    /// After `patroni recover`, a host lists only itself, while the cluster that it has left still lists it.
    fn outweighs(&self, one: &Contact, other: &Contact) -> bool {
        let rank = |one: &Contact, other: &Contact| (self.weight(one), lists(one, &other.heard.bulletin.name));
        rank(one, other) > rank(other, one)
    }

    fn note_dispute(&mut self) {
        if let Some(dispute) = &self.dispute {
            let heavier: Vec<_> = self.claimants().filter(|(_, it)| self.weight(it) > dispute.weight).collect();
            if let [(only, _)] = heavier[..] {
                self.elect(only.name.clone());
                self.dispute = None;
            }
            return;
        }
        let name = |it: &Contact| it.heard.bulletin.name.clone();
        // Either the leader is a drill, or the lost hosts of a real recovery have returned. Both may have got commits.
        let last = self.memory.leader.as_ref().and_then(|name| self.own(name)).filter(|it| it.claims());
        let returned = last.and_then(|leader| {
            let unheard = self.memory.unheard.iter().filter(|name| !self.memory.displaced.contains(*name));
            let is_rival = |it: &&Contact| it.claims() && (leader.proven_at.is_none() || overlap(it, leader));
            let mut rivals = unheard.filter_map(|name| self.respondent(name)).filter(is_rival);
            let rival = rivals.find(|it| it.is_informed() && self.outweighs(it, leader))?;
            Some(Dispute { names: vec![name(leader), name(rival)], weight: usize::MAX })
        });
        let is_tie = self.claimants().count() > 1 && self.has_tried_anew() && self.referees().is_empty();
        let weight = self.claimants().map(|(_, it)| self.weight(it)).max().filter(|_| is_tie);
        let names = || self.claimants().map(|(_, it)| name(it)).collect();
        self.dispute = returned.or(weight.map(|weight| Dispute { names: names(), weight }));
    }

    fn check_addresses(&mut self) {
        let peers: Vec<String> = self.peers().map(|(name, _)| name).collect();
        for name in peers {
            let Some(contact) = self.respondent(&name) else { continue };
            let (it, memory) = (&contact.heard.bulletin, &self.memory);
            let is_expected = match memory.member(&name) {
                // During an upgrade, its read of the identifier can be older than another member's.
                Some(_) if contact.proven_at.is_some() && contact.heard.polled.is_none() => true,
                Some(_) => it.name == name && memory.has_name_of(it) && memory.has_data_of(it),
                None => it.system_id.is_some() && it.system_id == memory.system_id,
            };
            if is_expected {
                self.memory.displaced.remove(&name);
            } else {
                self.contacts.entry(name.clone()).and_modify(|it| it.proven_at = None);
                self.memory.displaced.insert(name);
            }
        }
    }

    fn claimants(&self) -> impl Iterator<Item = (&Listed, &Contact)> {
        self.responding().filter(|(_, it)| it.claims())
    }

    /// The members whose word about the lock counts: the proven ones, or all if there is none.
    fn witnesses(&self) -> Vec<(&Listed, &Contact)> {
        let mut all: Vec<_> = self.responding().filter(|(_, it)| it.is_informed() || it.claims()).collect();
        if all.iter().any(|(_, it)| it.proven_at.is_some()) {
            all.retain(|(_, it)| it.proven_at.is_some());
        }
        all
    }

    /// Whether a proven member that is polled has `name` as a standby.
    pub(super) fn is_streamed_to(&self, name: &str) -> bool {
        self.responding().any(|(_, it)| it.proven_at.is_some() && feeds(it, name))
    }

    fn follows(&self, member: &Bulletin, leader: &Listed) -> bool {
        !member.leads && (names(member, leader) || self.own(&leader.name).is_some_and(|it| feeds(it, &member.name)))
    }

    /// The number of members that are on the side of this leader, itself included.
    fn support(&self, leader: &Listed) -> usize {
        1 + self.bulletins().filter(|it| self.follows(it, leader)).count()
    }

    fn is_uncontradicted(&self, claimant: &Listed) -> bool {
        let is_present = self.memory.leader.as_ref() == Some(&claimant.name);
        let contradicts = |(member, it): &(&Listed, &Contact)| {
            let names_other = it.claims() || it.heard.bulletin.leader.is_some();
            // A leader that has taken its expired lock again does not wait until the others have read that.
            member.name != claimant.name && !self.follows(&it.heard.bulletin, claimant) && (names_other || !is_present)
        };
        let support = self.support(claimant);
        let has_majority = support * 2 > self.memory.members.len() && !self.memory.unheard.contains(&claimant.name);
        let has_kept_all =
            self.own(&claimant.name).is_some_and(|it| self.memory.roster.iter().all(|member| lists(it, &member.name)));
        let is_as_before = is_present && (support > 1 || has_kept_all && self.has_tried_all());
        let has_heard_enough = has_majority || is_as_before || self.has_tried_anew();
        has_heard_enough && !self.witnesses().iter().any(contradicts)
    }

    /// The only claim that counts wins. It waits for GET /cluster only if it could be a delayed one: the present leader
    /// is silent, and still has the lock according to some member.
    fn follow_claim(&mut self) {
        let mut claims: Vec<&Listed> =
            self.claimants().filter(|(_, it)| it.proven_at.is_some()).map(|it| it.0).collect();
        if claims.is_empty() {
            claims = self.claimants().map(|(member, _)| member).filter(|it| self.is_uncontradicted(it)).collect();
        }
        let is_silent = self.memory.leader.as_ref().is_some_and(|name| self.own(name).is_none());
        if let [only] = claims[..]
            && !(is_silent && self.is_vouched_for())
        {
            self.elect(only.name.clone());
        }
    }

    fn elect(&mut self, name: String) {
        let is_unwitnessed = self.responding().all(|(_, it)| it.proven_at.is_none());
        let roster = &self.memory.roster;
        if let Some(leader) = self.own(&name).filter(|it| is_unwitnessed && self.weight(it) * 2 <= roster.len()) {
            let dropped = roster.iter().filter(|it| self.respondent(&it.name).is_none() && !lists(leader, &it.name));
            let dropped: Vec<String> = dropped.map(|it| it.name.clone()).collect();
            self.memory.unheard.extend(dropped);
        }
        self.prove(&name);
        self.memory.leader = Some(name);
    }

    fn prove(&mut self, name: &str) {
        self.memory.foreign.remove(name);
        self.memory.unheard.remove(name);
        let (now, responds) = (self.now, self.own(name).is_some());
        if let Some(contact) = self.contacts.get_mut(name).filter(|_| responds) {
            contact.proven_at.get_or_insert(now);
        }
    }

    fn admit_followers(&mut self) {
        let Some(leader) = self.memory.leader.as_ref().and_then(|name| self.memory.member(name)) else { return };
        // The followers of a doubtful claim must not become its witnesses.
        let is_doubted = self.own(&leader.name).is_some_and(|it| it.claims() && it.proven_at.is_none());
        if is_doubted || self.memory.foreign.contains(&leader.name) {
            return;
        }
        let follows = |name: &String| {
            let it = self.respondent(name).filter(|_| !self.memory.displaced.contains(name));
            it.map(|it| &it.heard.bulletin)
                .is_some_and(|it| !it.leads && (names(it, leader) || self.is_streamed_to(name)))
        };
        let followers: Vec<String> = self.memory.members.iter().map(|it| it.name.clone()).filter(follows).collect();
        followers.iter().for_each(|name| self.prove(name));
    }

    /// Needs no DCS, so it also works in failsafe mode, and for the servers of a remote cluster.
    fn exclude_rivals(&mut self) {
        let mut memory = self.memory.clone();
        let rival = |name: &str, leader: &Contact| self.respondent(name).filter(|it| overlap(it, leader));
        if let Some(leader) = self.claiming_leader() {
            for Listed { name, .. } in &self.memory.members {
                let Some(it) = rival(name, leader).filter(|it| it.proven_at.is_none()) else { continue };
                if !memory.displaced.contains(name) {
                    memory.foreign.insert(name.clone());
                } else if !memory.has_data_of(&it.heard.bulletin) {
                    memory.other_system_ids.extend(system_id(&it.heard.bulletin).cloned());
                }
            }
        }
        let leader = self.memory.remote_leader.as_ref().and_then(|name| Some((name, self.own(name)?)));
        for name in self.memory.remote.iter().map(remote::name) {
            let (Some((leaders_name, leader)), Some(it)) = (leader, self.respondent(&name)) else { continue };
            let (ours, theirs) = (&leader.heard.bulletin, &it.heard.bulletin);
            let is_standby = theirs.role == Some(Role::Replica) && theirs.leader.as_ref() == Some(&ours.name);
            if name != *leaders_name && overlap(it, leader) {
                memory.foreign.insert(name);
            } else if is_standby || feeds(leader, &theirs.name) || ours.leader.as_ref() == Some(&theirs.name) {
                memory.foreign.remove(&name);
            }
        }
        self.memory = memory;
    }

    /// The REST URLs of the members that may be asked for the DCS's word, the best first. Empty if two groups of members
    /// contradict each other, and nothing shows which one is the cluster.
    pub fn referees(&self) -> Vec<String> {
        let mut chosen = self.witnesses();
        let is_proven = chosen.iter().any(|(_, it)| it.proven_at.is_some());
        let last = chosen.iter().copied().find(|(it, _)| self.memory.leader.as_ref() == Some(&it.name));
        let rivals = |one: &Listed| self.claimants().filter(|(it, _)| it.name != one.name).collect::<Vec<_>>();
        // The last leader may have been taken out after a switchover, so it does not win a tie.
        let prevails = |(member, it): (&Listed, &Contact)| {
            rivals(member)
                .iter()
                .all(|(rival, other)| self.outweighs(it, other) || self.memory.unheard.contains(&rival.name))
        };
        match last {
            _ if self.dispute.is_some() => chosen.clear(),
            _ if is_proven => {}
            Some(last) if !last.1.claims() => chosen = vec![last],
            _ if !self.has_tried_anew() => chosen.clear(),
            Some(last) if prevails(last) => chosen = vec![last],
            _ if self.claimants().count() > 1 => {
                let wins = |(member, it): &(&Listed, &Contact)| {
                    it.claims() && rivals(member).iter().all(|(_, other)| self.outweighs(it, other))
                };
                // A standby that is polled and does not stream is on nobody's list, but can read its DCS.
                let has_winner = chosen.iter().any(wins);
                chosen.retain(|it| if has_winner { wins(it) } else { !it.1.claims() });
            }
            _ if chosen.iter().any(|(_, it)| !it.claims()) => chosen.retain(|(_, it)| !it.claims()),
            _ => {}
        }
        chosen.sort_by_key(|(_, it)| (it.claims(), it.proven_at));
        chosen.into_iter().map(|(member, _)| member.api_url.clone()).collect()
    }

    /// `None` if the bulletins are enough.
    pub fn question(&self) -> Option<Question> {
        let leader = self.claiming_leader();
        let mut rivals: BTreeSet<String> = self.claimants().map(|(it, _)| it.name.clone()).collect();
        let is_locked = |it: &Contact| it.heard.bulletin.is_locked == Some(true);
        let has_silent_holder =
            rivals.is_empty() && self.responding().any(|(_, it)| is_locked(it) && it.heard.polled.is_some());
        let named = self.bulletins().filter_map(|it| it.leader.clone());
        // A member that responds speaks for itself.
        rivals.extend(named.filter(|name| leader.is_none() && self.own(name).is_none()));
        let doubted = self.responding().filter(|(_, it)| it.proven_at.is_none() && (is_locked(it) || it.claims()));
        let doubted: BTreeSet<String> = doubted.map(|(it, _)| it.name.clone()).collect();
        rivals.retain(|name| Some(name) != self.memory.leader.as_ref() || doubted.contains(name));
        if !rivals.is_empty() {
            rivals.extend(leader.map(|it| it.heard.bulletin.name.clone()));
        }
        let mut strangers = BTreeSet::new();
        if let Some((leader, polled)) = leader.and_then(|it| Some((&it.heard.bulletin.name, it.heard.polled.as_ref()?)))
        {
            let known = self.memory.roster.iter().filter(|it| !it.is_absent).map(|it| &it.name);
            strangers.extend(polled.followers.iter().chain(known).filter(|name| self.own(name).is_none()).cloned());
            strangers.insert(leader.clone());
        }
        let is_silent = |name: &String| self.memory.member(name).is_some() && self.own(name).is_none();
        let is_open = !doubted.is_empty() || strangers.iter().any(is_silent);
        let round = if is_open { self.now.0.as_secs() / RECHECK.as_secs() } else { 0 };
        let question = Question { rivals, doubted, strangers, has_silent_holder, round };
        (question != Question::default() && !self.referees().is_empty()).then_some(question)
    }

    /// Processes what a referee has read in the DCS after `question` had arisen.
    pub fn accept(&mut self, question: &Question, answer: Answer) {
        if self.dispute.is_some() {
            return;
        }
        self.learn(&answer.members, true);
        let holder = answer.members.iter().find(|it| Some(&it.name) == answer.leader.as_ref());
        for name in question.rivals.union(&question.doubted).filter(|name| Some(*name) != answer.leader.as_ref()) {
            let Some(contact) = self.own(name) else { continue };
            let it = &contact.heard.bulletin;
            let is_listed = answer.members.iter().any(|member| member.name == *name);
            let has_other_leader = it.leader.is_some() && !is_listed && holder.is_some_and(|holder| !names(it, holder));
            // In maintenance mode, a primary that cannot read the DCS claims the lock without having seen it.
            let is_denied =
                it.leads && question.rivals.contains(name) && (it.is_locked == Some(true) || holder.is_some());
            if contact.proven_at.is_none() && it.is_locked == Some(true) && (is_denied || has_other_leader) {
                self.memory.foreign.insert(name.clone());
            } else if is_denied {
                self.contacts.entry(name.clone()).and_modify(|it| it.is_refuted = true);
            }
        }
        if let Some(leader) = answer.leader.filter(|name| self.memory.member(name).is_some()) {
            self.elect(leader);
        }
        if !answer.members.is_empty() {
            self.memory.roster = answer.members;
        }
    }

    /// Processes the responses of the members of the command line, which are asked while no known member responds.
    ///
    /// # Errors
    /// They do not lead to the cluster, with the reason.
    pub fn discover(&mut self, mut found: Vec<Bulletin>) -> Result<(), String> {
        if self.memory.scope.is_none() {
            self.memory = Memory::of(&found)?;
            return Ok(());
        }
        let memory = &self.memory;
        let foreign = found.first().map(|it| format!("{:?} of {:?} belongs to another cluster", it.name, it.scope));
        found.retain(|it| memory.may_be_cluster_of(it));
        if let Some(own) = found.iter().find(|it| memory.has_data_of(it)) {
            self.learn(&own.members, true);
            return Ok(());
        }
        // The cluster was upgraded or created again while this proxy did not hear its leader.
        if found.is_empty() || !self.has_tried_anew() || self.responding().next().is_some() {
            return Err(foreign.unwrap_or_default());
        }
        self.memory = Memory { other_system_ids: memory.other_system_ids.clone(), ..Memory::of(&found)? };
        Ok(())
    }
}

/// Whether `name` is a member of this leader's cluster, by its own word.
fn lists(leader: &Contact, name: &str) -> bool {
    let it = &leader.heard.bulletin;
    it.name == name || feeds(leader, name) || it.members.iter().any(|member| member.name == name)
}

/// Whether this member, which is polled, has `name` as a standby.
fn feeds(upstream: &Contact, name: &str) -> bool {
    upstream.heard.polled.as_ref().is_some_and(|it| it.followers.iter().any(|follower| follower == name))
}

#[cfg(test)]
#[path = "identity_tests.rs"]
mod tests;
