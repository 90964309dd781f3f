//! Behind a proxy, the server chooses a rule by the proxy's address. This compares that rule with the one that the
//! client's own address would get.

use super::logins::{Index, logins};
use super::{Address, Login, Match, Name, Network, Rule, Transport};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

/// Stands for all addresses that no rule mentions.
pub(super) const OTHER_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(240, 0, 0, 1));

/// `proxy.unlisted_clients`: whether a client without a rule of its own may use the members' rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
pub enum Unlisted {
    /// Admit them only if the rules admit nobody but the members
    Auto,
    /// Admit them under the members' rules
    Admit,
    /// Refuse them
    Refuse,
    /// Refuse them, and every client that could evade the rules for its address
    Strict,
}

impl Unlisted {
    /// The value in the configuration.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Admit => "admit",
            Self::Refuse => "refuse",
            Self::Strict => "strict",
        }
    }
}

/// A connection through the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Hop {
    pub client: IpAddr,
    /// The address that the server sees.
    pub source: IpAddr,
    pub server: IpAddr,
    pub transport: Transport,
}

/// Why a client must not reach the server. The texts are rules.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("\"{0}\" could admit it as a member, without a password")]
    Passwordless(String),
    #[error("its own address gets \"{0}\"")]
    Rule(String),
    #[error("no rule names its own address; add one, or set proxy.unlisted_clients: admit")]
    Unlisted,
    #[error("{0}; use the string of patronictl dsn --direct, or the session port")]
    InDoubt(String),
}

/// A rule that does not have its normal effect on clients of the proxy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Gap {
    pub text: String,
    /// It concerns only encrypted connections.
    pub needs_tls: bool,
    /// Replaces the general advice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub danger: Option<Danger>,
}

/// What makes a [`Gap`] more than a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Danger {
    /// The server has rejected pg_hba.conf, and could not start with it.
    InvalidFile,
    /// Clients lose their encryption without noticing it.
    Unencrypted,
}

/// The rules of one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    pub(super) rules: Vec<Rule>,
    pub(super) admits_unlisted: bool,
    #[serde(default)]
    is_strict: bool,
}

/// A rule, and whether it covers the addresses of the client and of the proxy.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    rule: &'a Rule,
    client: Match,
    source: Match,
}

/// The rules that concern one connection.
struct Candidates<'a> {
    list: Vec<Candidate<'a>>,
    index: Index<'a>,
}

impl<'a> Candidates<'a> {
    fn outcomes(&self, login: Login<'_>) -> Vec<Outcome<'a>> {
        let positions = self.index.positions(login).into_iter();
        outcomes_of(&positions.filter_map(|at| self.list.get(at).copied()).collect::<Vec<_>>(), login)
    }
}

/// A way in which the server may admit a client.
struct Outcome<'a> {
    /// The rule for the client's own address.
    own: Option<&'a Rule>,
    applied: &'a Rule,
}

impl Policy {
    /// `members` are the known addresses of the cluster's servers.
    #[must_use]
    pub fn new(rules: Vec<Rule>, unlisted: Unlisted, members: &BTreeSet<IpAddr>) -> Self {
        Self { admits_unlisted: admits_only(&rules, members), rules, is_strict: false }.with(unlisted)
    }

    /// Applies a proxy's setting to a policy that was made with [`Unlisted::Auto`].
    #[must_use]
    pub fn with(self, unlisted: Unlisted) -> Self {
        let admits_unlisted = match unlisted {
            Unlisted::Auto => self.admits_unlisted,
            Unlisted::Admit => true,
            Unlisted::Refuse | Unlisted::Strict => false,
        };
        Self { admits_unlisted, is_strict: unlisted == Unlisted::Strict, ..self }
    }

    #[must_use]
    pub fn is_strict(&self) -> bool {
        self.is_strict
    }

    /// Whether a rule has a `+role`.
    #[must_use]
    pub fn has_groups(&self) -> bool {
        self.rules.iter().any(|rule| !rule.groups.is_empty())
    }

    /// Makes each `+role` certain for a user who is a member of these roles.
    pub fn resolve_groups(&mut self, user: &str, roles: &BTreeSet<String>) {
        for rule in &mut self.rules {
            rule.resolve_groups(|group| roles.contains(group).then(|| user.to_owned()));
        }
    }

    /// The server can have further addresses, and it also requires a reverse lookup to give the host name.
    fn covers(&self, rule: &Rule, address: IpAddr, server: IpAddr) -> Match {
        match (&rule.address, rule.address.matches(address, server)) {
            (Address::SameHost, Match::No) | (Address::Host(..), Match::Yes) if self.is_strict => Match::Maybe,
            (_, covers) => covers,
        }
    }

    /// Decides on a client. `login` is `None` if encryption hides it. A client that the server rejects by itself passes.
    ///
    /// # Errors
    /// The client could get in without a password, or could get in only against the rules for its own address.
    pub fn check(&self, hop: Hop, login: Option<Login<'_>>) -> Result<(), Refusal> {
        self.unenforced(hop, login).map(drop)
    }

    /// Like [`Self::check`], for many logins of one remote client.
    pub(super) fn checker(&self, hop: Hop) -> impl Fn(Login<'_>) -> bool {
        let candidates = self.indexed(hop);
        move |login| self.judge(candidates.outcomes(login), Some(login)).is_ok()
    }

    /// The members' rules that a client with TLS could use, and whether its own address lacks a rule for that login.
    pub(super) fn evasions(&self, hop: Hop) -> Vec<(&Rule, bool)> {
        let wrong = self.outcomes(hop, None).into_iter().filter(|it| !self.allows(it));
        wrong.map(|it| (it.applied, it.own.is_none_or(rejects_the_rest))).collect()
    }

    /// Decides on a client that proves its password and nothing else.
    ///
    /// # Errors
    /// A rule that may apply asks for more, or no rule applies for certain.
    pub fn check_password(&self, hop: Hop, login: Login<'_>) -> Result<(), Refusal> {
        for rule in self.rules.iter().filter(|rule| rule.transports.contains(&hop.transport)) {
            let covers = match (&rule.address, self.covers(rule, hop.client, hop.server)) {
                // The server can have further addresses.
                (Address::SameHost, Match::No) => Match::Maybe,
                (_, covers) => covers,
            };
            let is_enough = ["scram-sha-256", "md5", "password", "trust"].contains(&rule.method.as_str());
            match covers.min(rule.matches(login)) {
                Match::No => {}
                _ if rejects_the_rest(rule) => break,
                _ if !is_enough || !rule.options.is_empty() => return Err(Refusal::Rule(rule.text.clone())),
                Match::Maybe => {}
                Match::Yes => return Ok(()),
            }
        }
        if !self.admits_unlisted || hop.client == hop.source {
            return Err(Refusal::Unlisted);
        }
        self.check_password(Hop { client: hop.source, ..hop }, login)
    }

    /// Whether the client's own address may get a `trust` rule.
    #[must_use]
    pub fn may_trust(&self, hop: Hop, login: Option<Login<'_>>) -> bool {
        self.outcomes(Hop { source: hop.client, ..hop }, login).iter().any(|it| it.applied.method == "trust")
    }

    /// For a client that passes, the ways in which it may still evade the rules for its own address.
    fn unenforced(&self, hop: Hop, login: Option<Login<'_>>) -> Result<Vec<Outcome<'_>>, Refusal> {
        if hop.client == hop.source {
            return Ok(Vec::new());
        }
        self.judge(self.outcomes(hop, login), login)
    }

    fn judge<'a>(&self, outcomes: Vec<Outcome<'a>>, login: Option<Login<'_>>) -> Result<Vec<Outcome<'a>>, Refusal> {
        let (right, wrong): (Vec<_>, Vec<_>) = outcomes.into_iter().partition(|it| self.allows(it));
        if let Some(lent) = wrong.iter().find(|it| it.applied.is_passwordless()) {
            return Err(Refusal::Passwordless(lent.applied.text.clone()));
        }
        // The members' replication rules often cover every address, which would disable all other rules under TLS.
        let is_incidental =
            |it: &Outcome<'_>| login.is_none() && it.applied.is_for_servers() && it.own == Some(it.applied);
        if wrong.is_empty() || !right.iter().all(is_incidental) {
            return match wrong.first() {
                Some(evasion) if self.is_strict => Err(Refusal::InDoubt(gap(evasion).text)),
                _ => Ok(wrong),
            };
        }
        Err(wrong.iter().find_map(|it| it.own).map_or(Refusal::Unlisted, |own| Refusal::Rule(own.text.clone())))
    }

    fn allows(&self, outcome: &Outcome<'_>) -> bool {
        match outcome.own {
            // The other password methods also accept a password that is stored as MD5.
            Some(own) if self.is_strict && own.method == "scram-sha-256" && outcome.applied.method != own.method => {
                false
            }
            Some(own) if !rejects_the_rest(own) => outcome.applied.satisfies(own),
            _ => self.admits_unlisted && !outcome.applied.is_passwordless(),
        }
    }

    fn candidates<'a>(&'a self, hop: Hop) -> Vec<Candidate<'a>> {
        let candidate = |rule: &'a Rule| {
            let [client, source] = [hop.client, hop.source].map(|address| self.covers(rule, address, hop.server));
            let applies = rule.transports.contains(&hop.transport) && client.max(source) != Match::No;
            applies.then_some(Candidate { rule, client, source })
        };
        self.rules.iter().filter_map(candidate).collect()
    }

    fn indexed(&self, hop: Hop) -> Candidates<'_> {
        let list = self.candidates(hop);
        Candidates { index: Index::new(list.iter().map(|it| it.rule)), list }
    }

    fn outcomes(&self, hop: Hop, login: Option<Login<'_>>) -> Vec<Outcome<'_>> {
        if let Some(login) = login {
            return outcomes_of(&self.candidates(hop), login);
        }
        let scope = |rule: &Rule| {
            let covers = [hop.client, hop.source].map(|address| self.covers(rule, address, hop.server));
            (!covers.contains(&Match::Maybe)).then_some(covers)
        };
        let candidates = self.indexed(hop);
        let logins = logins(candidates.list.iter().map(|it| it.rule), scope);
        logins.into_iter().flat_map(|login| candidates.outcomes(login)).collect()
    }

    /// The rules that the proxy at `source` cannot apply. It tries the ends of every network that the rules or the
    /// allowlist name.
    pub(super) fn gaps(
        &self,
        source: IpAddr,
        allowlist: &[Network],
        is_wanted: impl Fn(IpAddr) -> bool,
    ) -> BTreeSet<Gap> {
        let mut clients: BTreeSet<IpAddr> = allowlist.iter().flat_map(Network::ends).chain([OTHER_ADDRESS]).collect();
        for rule in &self.rules {
            match &rule.address {
                Address::Network(network) if !network.is_everything() => clients.extend(network.ends()),
                other => clients.extend(other.of_host().unwrap_or_default()),
            }
        }
        clients.retain(|client| client.is_loopback() == source.is_loopback());
        clients.retain(|client| allowlist.is_empty() || allowlist.iter().any(|network| network.contains(*client)));
        let mut seen = BTreeSet::new();
        let covers = |client| Vec::from_iter(self.rules.iter().map(|rule| rule.address.matches(client, source)));
        clients.retain(|client| *client != source && is_wanted(*client) && seen.insert(covers(*client)));
        let mut gaps = BTreeSet::new();
        for (client, transport) in clients.into_iter().flat_map(|it| [(it, Transport::Tls), (it, Transport::Plain)]) {
            match self.unenforced(Hop { client, source, server: source, transport }, None) {
                Ok(wrong) => {
                    gaps.extend(wrong.iter().map(gap).filter(|gap| transport == Transport::Tls || !gap.needs_tls));
                }
                Err(Refusal::Passwordless(rule)) => {
                    let text = format!(
                        "\"{rule}\" needs no password and covers a member, so the proxy refuses other clients that \
                         could get it, and with TLS all of them"
                    );
                    gaps.insert(Gap { text, needs_tls: false, advice: None, danger: None });
                }
                Err(Refusal::Rule(_) | Refusal::Unlisted | Refusal::InDoubt(_)) => {}
            }
        }
        gaps
    }
}

fn rejects_the_rest(rule: &Rule) -> bool {
    rule.rejects() && rule.address.is_everything() && rule.users == [Name::All] && rule.databases == [Name::All]
}

fn gap(outcome: &Outcome<'_>) -> Gap {
    let needs_tls = !outcome.applied.is_opaque() && !outcome.own.is_some_and(Rule::is_opaque);
    let reason = if needs_tls { "TLS hides the user and the database" } else { "only the server can tell who matches" };
    let text = match outcome.own {
        Some(own) => format!("\"{}\" does not hold through the proxy, because {reason}", own.text),
        None => format!("\"{}\" also admits other addresses through the proxy, because {reason}", outcome.applied.text),
    };
    Gap { text, needs_tls, advice: None, danger: None }
}

/// Walks the rules for both addresses at once. Where a rule may or may not match, it follows both cases.
fn outcomes_of<'a>(candidates: &[Candidate<'a>], login: Login<'_>) -> Vec<Outcome<'a>> {
    let advance = |found: Option<usize>, covers: Match, index: usize| match (found, covers) {
        (Some(_), _) | (None, Match::No) => [found; 2],
        (None, Match::Maybe) => [None, Some(index)],
        (None, Match::Yes) => [Some(index); 2],
    };
    let mut cases = BTreeSet::from([(None, None)]);
    for (index, candidate) in candidates.iter().enumerate() {
        let before = match candidate.rule.matches(login) {
            Match::No => continue,
            Match::Maybe => cases.clone(),
            Match::Yes => std::mem::take(&mut cases),
        };
        for (own, applied) in before {
            for own in advance(own, candidate.client, index) {
                cases.extend(advance(applied, candidate.source, index).map(|applied| (own, applied)));
            }
        }
    }
    let rule = |index: Option<usize>| Some(candidates.get(index?)?.rule);
    let outcomes =
        cases.into_iter().filter_map(|(own, applied)| Some(Outcome { own: rule(own), applied: rule(applied)? }));
    outcomes.filter(|outcome| !outcome.applied.rejects()).collect()
}

/// Whether every rule for applications names a member or loopback. The DCS forgets a member that is down, so a host
/// with a replication rule of its own counts as one too.
fn admits_only(rules: &[Rule], members: &BTreeSet<IpAddr>) -> bool {
    let admitting = || rules.iter().filter(|rule| !rule.rejects());
    let replicating = admitting().filter(|rule| rule.databases.contains(&Name::Replication));
    let replicating: Vec<IpAddr> = replicating.filter_map(|rule| rule.address.of_host()).flatten().collect();
    let is_member =
        |address: &IpAddr| address.is_loopback() || members.contains(address) || replicating.contains(address);
    let names_member = |rule: &Rule| rule.address.of_host().is_some_and(|addresses| addresses.iter().all(is_member));
    admitting().all(|rule| rule.is_for_servers() || names_member(rule))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]
        #[test]
        fn tls_has_the_outcomes_of_all_logins(
            lines in "(host (all|all|all|a|b|a,c|sameuser|b,samerole|replication|@f) (all|all|all|a|b|c|b,all|c,[+]g) \
                      (all|all|1/32|1/32|2/32|2/32|samenet|samehost) (md5|md5|reject)\n){1,8}",
        ) {
            let policy = Policy::new(super::super::rules(&lines).unwrap(), Unlisted::Strict, &[].into());
            let [client, source] = [1, 2].map(|last| IpAddr::from([0, 0, 0, last]));
            let hop = Hop { client, source, server: source, transport: Transport::Tls };
            let pair = |it: Outcome<'_>| (it.own.map(std::ptr::from_ref), std::ptr::from_ref(it.applied));
            let mut all = BTreeSet::new();
            for user in ["a", "b", "c", "d"] {
                for database in ["a", "b", "c", "d", "e"].map(Some).into_iter().chain([None]) {
                    all.extend(policy.outcomes(hop, Some(Login { user, database })).into_iter().map(pair));
                }
            }
            prop_assert_eq!(BTreeSet::from_iter(policy.outcomes(hop, None).into_iter().map(pair)), all);
        }
    }
}
