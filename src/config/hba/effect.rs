//! Who can log in directly and who through a proxy, in words for the operator. No login is decided here.

use super::logins::{Index, OTHER_DATABASE, OTHER_USER, logins};
use super::relay::OTHER_ADDRESS;
use super::{Address, Gap, Hop, Login, Match, Network, Policy, Rule, Transport, Unlisted};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

const OTHER_ORIGIN: &str = "all other addresses";

/// Pairs of a user and a database.
pub(super) type Logins<'a> = BTreeSet<(&'a str, &'a str)>;

/// The name of each network in the rules, with an address that is in no smaller one and belongs to no member.
pub(super) fn origins(
    policies: &[&Policy],
    members: &BTreeSet<IpAddr>,
    allowlist: &[Network],
) -> BTreeMap<String, IpAddr> {
    let mut networks = BTreeSet::from_iter(allowlist.iter().copied());
    for rule in policies.iter().flat_map(|policy| &policy.rules) {
        match &rule.address {
            Address::Network(network) => networks.extend([*network]),
            other => networks.extend(other.of_host().into_iter().flatten().map(Network::from)),
        }
    }
    let mut origins = BTreeMap::new();
    for client in networks.iter().flat_map(Network::borders).chain([OTHER_ADDRESS]) {
        let is_reachable = members.iter().any(|member| member.is_loopback() == client.is_loopback());
        let is_allowed = allowlist.is_empty() || allowlist.iter().any(|network| network.contains(client));
        if !is_reachable || !is_allowed || members.contains(&client) {
            continue;
        }
        match networks.iter().filter(|network| network.contains(client)).max_by_key(|network| network.length()) {
            Some(network) => origins.insert(network.to_string(), client),
            None if client == OTHER_ADDRESS => origins.insert(OTHER_ORIGIN.to_owned(), client),
            None => None,
        };
    }
    origins
}

/// A policy as it concerns one client address.
pub(super) struct Effect<'a> {
    policy: &'a Policy,
    client: IpAddr,
    /// Those that may cover the client or a member. Each `+role` counts as a user of that name.
    rules: Vec<Rule>,
}

impl<'a> Effect<'a> {
    pub fn new(policy: &'a Policy, client: IpAddr, members: &BTreeSet<IpAddr>) -> Self {
        let may_cover = |rule: &&Rule| members.iter().chain([&client]).any(|it| rule.may_cover(*it));
        let mut rules: Vec<_> =
            policy.rules.iter().filter(|rule| !rule.is_for_servers()).filter(may_cover).cloned().collect();
        for rule in &mut rules {
            rule.resolve_groups(|group| Some(format!("+{group}")));
        }
        Self { policy, client, rules }
    }

    /// The logins of applications that the rules distinguish.
    pub fn logins(effects: &'a [Self], members: &BTreeSet<IpAddr>) -> Logins<'a> {
        let scope = |rule: &Rule| {
            let addresses = effects.iter().map(|effect| &effect.client).chain(members);
            let covers: Vec<_> = addresses.map(|address| rule.may_cover(*address)).collect();
            let transports = [Transport::Tls, Transport::Plain].map(|it| rule.transports.contains(&it));
            // An edit can reorder rules, which matters if their results differ.
            let result = (rule.rejects(), rule.is_passwordless());
            matches!(rule.address, Address::All | Address::Network(_)).then_some((covers, transports, result))
        };
        let all = logins(effects.iter().flat_map(|effect| &effect.rules), scope);
        all.into_iter().filter_map(|login| Some((login.user, login.database?))).collect()
    }

    /// The logins that the server may admit without a proxy, with TLS and without.
    pub fn direct<'l>(&self, logins: &Logins<'l>, server: IpAddr) -> [Logins<'l>; 2] {
        self.hops(self.client, server).map(|hop| self.admitted_by_server(logins, hop))
    }

    /// The logins that may succeed through the proxy of this member, with TLS and without.
    pub fn proxied<'l>(&self, logins: &Logins<'l>, member: IpAddr) -> [Logins<'l>; 2] {
        let [tls, plain] = self.hops(member, member);
        let with_tls = self.policy.check(tls, None).map(|()| self.admitted_by_server(logins, tls));
        let (mut without, passes) = (self.admitted_by_server(logins, plain), self.policy.checker(plain));
        without.retain(|(user, database)| passes(Login { user, database: Some(database) }));
        [with_tls.unwrap_or_default(), without]
    }

    fn hops(&self, source: IpAddr, server: IpAddr) -> [Hop; 2] {
        [Transport::Tls, Transport::Plain].map(|transport| Hop { client: self.client, source, server, transport })
    }

    fn admitted_by_server<'l>(&self, logins: &Logins<'l>, hop: Hop) -> Logins<'l> {
        let rules: Vec<_> = self.rules.iter().filter(|rule| rule.transports.contains(&hop.transport)).collect();
        let index = Index::new(rules.iter().copied());
        let may_admit = |(user, database): &(&str, &str)| {
            let login = Login { user, database: Some(database) };
            for rule in index.positions(login).into_iter().filter_map(|at| rules.get(at)) {
                match rule.address.matches(hop.source, hop.server).min(rule.matches(login)) {
                    Match::No => {}
                    Match::Maybe if rule.rejects() => {}
                    Match::Maybe | Match::Yes => return !rule.rejects(),
                }
            }
            false
        };
        logins.iter().copied().filter(may_admit).collect()
    }

    /// By default, libpq repeats a refused login without TLS, and shows no message if that succeeds.
    fn unencrypted(&self, origin: &str, member: IpAddr) -> Gap {
        let address = if origin == OTHER_ORIGIN { "all" } else { origin };
        let [tls, _] = self.hops(member, member);
        let counterpart = |&(rule, is_missing): &(&Rule, bool)| {
            let names = Vec::from_iter(rule.text.split(' ').skip(1).take(2)).join(" ");
            let is_simple = rule.options.is_empty() && !rule.is_passwordless() && !names.contains('"');
            (is_missing && is_simple).then(|| format!("\"hostssl {names} {address} {}\"", rule.method))
        };
        let missing: Option<BTreeSet<_>> = self.policy.evasions(tls).iter().map(counterpart).collect();
        let remedy = match missing.filter(|rules| !rules.is_empty()) {
            Some(rules) => format!(
                "add {}, which admits these logins from there, or remove the members' rule for them",
                Vec::from_iter(rules).join(" and ")
            ),
            None => "give these clients and the members' addresses the same rules".to_owned(),
        };
        Gap {
            text: format!("the proxy refuses TLS from {origin}, so clients with sslmode=prefer continue unencrypted"),
            danger: Some(super::Danger::Unencrypted),
            needs_tls: true,
            advice: Some(format!(
                "To allow TLS, {remedy}. Otherwise give the clients the string of `patronictl dsn --direct`, and add \
                 \"hostnossl all all {address} reject\" as the first rule."
            )),
        }
    }
}

/// Names some of `all` logins.
pub(super) fn describe(some: &Logins<'_>, all: &Logins<'_>) -> String {
    if some == all {
        return "all users".to_owned();
    }
    let item = |&(user, database): &(&str, &str)| {
        let name = if user == OTHER_USER { "other users" } else { user };
        match database {
            _ if some.contains(&(user, OTHER_DATABASE)) => name.to_owned(),
            OTHER_USER => format!("{name} (their own database)"),
            _ => format!("{name} (database {database})"),
        }
    };
    Vec::from_iter(some.iter().map(item).collect::<BTreeSet<_>>()).join(", ")
}

fn advised(text: String, advice: &str) -> Gap {
    Gap { text, needs_tls: false, advice: Some(advice.to_owned()), danger: None }
}

impl Policy {
    /// Whom the primary and replica ports of the member at `source` treat differently from the server.
    #[must_use]
    pub fn differences(&self, unlisted: Unlisted, source: IpAddr, allowlist: &[Network]) -> BTreeSet<Gap> {
        self.differences_for(unlisted, source, allowlist, |_| true)
    }

    /// [`Self::differences`] for some client addresses.
    pub(super) fn differences_for(
        &self,
        unlisted: Unlisted,
        source: IpAddr,
        allowlist: &[Network],
        is_wanted: impl Fn(IpAddr) -> bool,
    ) -> BTreeSet<Gap> {
        const CONNECT: &str = "Give these clients the string of `patronictl dsn --direct`, or give them and the members' \
                               addresses the same rules.";
        let (mut gaps, members) = (self.gaps(source, allowlist, &is_wanted), BTreeSet::from([source]));
        for (origin, client) in origins(&[self], &members, allowlist).into_iter().filter(|(_, it)| is_wanted(*it)) {
            let effect = Effect::new(self, client, &members);
            let all = Effect::logins(std::slice::from_ref(&effect), &members);
            let ([direct_tls, direct_plain], [tls, plain]) =
                (effect.direct(&all, source), effect.proxied(&all, source));
            if plain.difference(&tls).any(|login| direct_tls.contains(login)) {
                gaps.insert(effect.unencrypted(&origin, source));
            }
            let (direct, proxied) = (&direct_tls | &direct_plain, &tls | &plain);
            if !direct.is_subset(&proxied) {
                let who = describe(&(&direct - &proxied), &all);
                gaps.insert(advised(
                    format!("{who} from {origin} can log in directly, but not through the proxy"),
                    CONNECT,
                ));
            }
            if unlisted == Unlisted::Auto && self.admits_unlisted && direct.is_empty() && !proxied.is_empty() {
                let text = "only the members have rules, so the proxy admits addresses that the server refuses";
                gaps.insert(advised(
                    text.to_owned(),
                    "Set proxy.unlisted_clients to admit if that is intended, otherwise to strict.",
                ));
            }
        }
        gaps
    }

    /// Under `auto`: the rules may be meant to force clients through the proxy, and are not taken so.
    #[must_use]
    pub fn unrecognized(&self, source: IpAddr) -> Option<Gap> {
        let hop = Hop { client: OTHER_ADDRESS, source, server: source, transport: Transport::Tls };
        let is_refused = self.check(hop, None).is_err() && self.clone().with(Unlisted::Admit).check(hop, None).is_ok();
        (is_refused && !source.is_loopback()).then(|| {
            advised(
                "the proxy refuses addresses without a rule, and would admit them if only the members had rules".to_owned(),
                "If such clients are meant to use the proxy, set `proxy.unlisted_clients: admit`; otherwise set it to strict. \
                 In a cluster from init, use `sudo patroni set-unlisted-clients`.",
            )
        })
    }

    /// The rules that the session port cannot evaluate.
    #[must_use]
    pub fn session_gaps(&self) -> BTreeSet<Gap> {
        let is_uncertain = |rule: &&Rule| {
            let mut rule = Rule::clone(rule);
            rule.resolve_groups(|_| None);
            rule.is_opaque() || self.is_strict() && matches!(rule.address, Address::Host(..))
        };
        let gap = |rule: &Rule| {
            let text =
                format!("the session port cannot evaluate \"{}\", and refuses clients that depend on it", rule.text);
            advised(text, "Write the rule with IP addresses, and with names or +role.")
        };
        self.rules.iter().filter(|rule| !rule.is_for_servers()).filter(is_uncertain).map(gap).collect()
    }
}
