//! Reviews an edit of `pg_hba` in the dynamic configuration before it is written.

use super::effect::{Effect, Logins, describe, origins};
use super::{Address, Gap, Network, Policy, Rule, Unlisted, parse};
use crate::config::loose::Lines;
use crate::types::PgVersion;
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use std::net::IpAddr;

const KEYS: [&str; 4] = ["pg_hba", "pg_hba_primary", "pg_hba_replica", "pg_hba_standby_leader"];

/// A key, and its rules before and after. The former are `None` if they came from elsewhere.
type Edit = (&'static str, Option<Vec<Rule>>, Vec<Rule>);

pub struct Change {
    edits: Vec<Edit>,
    members: BTreeSet<IpAddr>,
}

#[derive(Debug, Default)]
pub struct Review {
    /// Who gains or loses access.
    pub effects: BTreeSet<String>,
    /// The new differences between the proxy and the server.
    pub gaps: BTreeSet<Gap>,
}

fn given(data: &Map<String, Value>, key: &str) -> Option<String> {
    Some(Lines::deserialize(data.get("postgresql")?.get(key)?).ok()?.0.join("\n"))
}

impl Change {
    /// The warning for an edit that begins to ask the agent of an adopted server for a password.
    #[must_use]
    pub fn agent_lockout(before: &Map<String, Value>, after: &Map<String, Value>, superuser: &str) -> Option<Gap> {
        let asks = |data: &Map<String, Value>, key: &str| {
            let text = given(data, key).or_else(|| given(data, "pg_hba"));
            text.is_some_and(|text| parse::asks_password_locally(&text, superuser))
        };
        KEYS.into_iter().any(|key| asks(after, key) && !asks(before, key)).then(|| Gap {
            text: format!("the agent would be locked out, unless you have given it the password of {superuser}"),
            needs_tls: false,
            danger: None,
            advice: Some(format!("Add \"local all {superuser} peer\" as the first rule.")),
        })
    }

    /// Whether an edit concerns the rules.
    #[must_use]
    pub fn is_in(before: &Map<String, Value>, after: &Map<String, Value>) -> bool {
        !matches!(Self::between(before, after, None), Ok(None))
    }

    /// `None` if the rules stay the same.
    ///
    /// # Errors
    /// PostgreSQL would reject a new or changed line.
    pub fn between(
        before: &Map<String, Value>,
        after: &Map<String, Value>,
        version: Option<PgVersion>,
    ) -> Result<Option<Self>, String> {
        let mut edits = Vec::new();
        for key in KEYS.into_iter().filter(|key| given(before, key) != given(after, key)) {
            let [old, new] = [before, after].map(|data| given(data, key).or_else(|| given(data, "pg_hba")));
            let Some(new) = new else { continue };
            parse::validate(old.as_deref().unwrap_or_default(), &new, version)
                .map_err(|error| format!("postgresql.{key}: {error}"))?;
            edits.push((key, old.as_deref().map(parse::known_rules), parse::known_rules(&new)));
        }
        Ok((!edits.is_empty()).then(|| Self { edits, members: BTreeSet::new() }))
    }

    /// Looks up the members' hosts and the host names in the rules.
    pub async fn resolve(&mut self, members: BTreeSet<String>, lookup: impl AsyncFn(&str) -> Option<Vec<IpAddr>>) {
        for host in members {
            self.members.extend(lookup(&host).await.unwrap_or_default());
        }
        for rule in self.edits.iter_mut().flat_map(|(_, old, new)| old.iter_mut().flatten().chain(new)) {
            if let Address::Host(name, addresses) = &mut rule.address {
                *addresses = lookup(name).await;
            }
        }
    }

    /// # Errors
    /// `auto` would begin to admit clients that the new rules do not admit.
    pub fn check_auto(&self) -> Result<(), String> {
        for (key, old, new) in &self.edits {
            let Some(old) = old else { continue };
            let [old, new] = [old, new].map(|rules| Policy::new(rules.clone(), Unlisted::Auto, &self.members));
            if !new.admits_unlisted {
                continue;
            }
            for (origin, client) in origins(&[&old, &new], &self.members, &[]) {
                let effects = [&old, &new].map(|policy| Effect::new(policy, client, &self.members));
                let all = Effect::logins(&effects, &self.members);
                let [(_, old_proxied), (direct, proxied)] =
                    effects.each_ref().map(|it| access(it, &all, &self.members));
                let was_refused = !old.admits_unlisted || old_proxied.is_empty();
                if was_refused && !(&proxied - &old_proxied).is_subset(&direct) {
                    return Err(format!(
                        "postgresql.{key}: only the members would have rules, so the proxy would begin to admit {origin}. \
                         First set proxy.unlisted_clients on every member: to strict, or to admit if that is intended"
                    ));
                }
            }
        }
        Ok(())
    }

    /// What the change means for proxies with this setting.
    ///
    /// # Errors
    /// See [`Self::check_auto`].
    pub fn review(&self, unlisted: Unlisted) -> Result<Review, String> {
        if unlisted == Unlisted::Auto {
            self.check_auto()?;
        }
        let policy = |rules: &Vec<Rule>| Policy::new(rules.clone(), unlisted, &self.members);
        let mut review = Review::default();
        for (key, old, new) in &self.edits {
            let sources = distinct(&self.members, old.iter().flatten().chain(new));
            let (old, new) = (old.as_ref().map(policy), policy(new));
            let changed = old.as_ref().and_then(|old| changed_for_clients(old, &new, &sources));
            let is_affected = |client| changed.as_ref().is_none_or(|rules| rules.iter().any(|it| it.may_cover(client)));
            let mut gaps: BTreeSet<_> =
                sources.iter().flat_map(|source| new.differences_for(unlisted, *source, &[], is_affected)).collect();
            if let Some(old) = &old {
                if !gaps.is_empty() {
                    gaps = &gaps - &sources.iter().flat_map(|source| old.differences(unlisted, *source, &[])).collect();
                }
                let origins = origins(&[old, &new], &self.members, &[]).into_iter();
                compare(key, [old, &new], origins.filter(|(_, client)| is_affected(*client)), &sources, &mut review);
            }
            review.gaps.extend(gaps);
        }
        Ok(review)
    }
}

/// Who gains or loses access through the proxy at `sources` when only `proxy.unlisted_clients` changes.
#[must_use]
pub fn effects_of_setting(
    policies: [&Policy; 2],
    sources: &BTreeSet<IpAddr>,
    allowlist: &[Network],
) -> BTreeSet<String> {
    let mut review = Review::default();
    compare("pg_hba", policies, origins(&policies, sources, allowlist).into_iter(), sources, &mut review);
    review.effects
}

/// One of each group of members that the rules treat alike.
fn distinct<'a>(members: &BTreeSet<IpAddr>, rules: impl Iterator<Item = &'a Rule> + Clone) -> BTreeSet<IpAddr> {
    let mut seen = BTreeSet::new();
    let covers = |member| Vec::from_iter(rules.clone().map(|rule| rule.may_cover(member)));
    members.iter().copied().filter(|member| seen.insert((member.is_loopback(), covers(*member)))).collect()
}

/// The rules from the first difference to the last. `None` if the change also concerns clients that they do not cover.
fn changed_for_clients<'a>(old: &'a Policy, new: &'a Policy, members: &BTreeSet<IpAddr>) -> Option<Vec<&'a Rule>> {
    let head = old.rules.iter().zip(&new.rules).take_while(|(a, b)| a == b).count();
    let [before, after] = [old, new].map(|policy| policy.rules.iter().skip(head).rev());
    let tail = before.clone().zip(after.clone()).take_while(|(a, b)| a == b).count();
    let changed: Vec<_> = before.skip(tail).chain(after.skip(tail)).collect();
    let covers_member = changed.iter().any(|rule| members.iter().any(|member| rule.may_cover(*member)));
    (!covers_member && old.admits_unlisted == new.admits_unlisted).then_some(changed)
}

/// The logins that may succeed directly, and through a proxy.
fn access<'l>(effect: &Effect<'_>, all: &Logins<'l>, members: &BTreeSet<IpAddr>) -> (Logins<'l>, Logins<'l>) {
    let direct = members.iter().flat_map(|member| effect.direct(all, *member)).flatten().collect();
    (direct, members.iter().flat_map(|member| effect.proxied(all, *member)).flatten().collect())
}

fn compare(
    key: &str,
    [old, new]: [&Policy; 2],
    origins: impl Iterator<Item = (String, IpAddr)>,
    members: &BTreeSet<IpAddr>,
    review: &mut Review,
) {
    for (origin, client) in origins {
        let effects = [old, new].map(|policy| Effect::new(policy, client, members));
        let all = Effect::logins(&effects, members);
        let [(old_direct, old_proxied), (direct, proxied)] = effects.each_ref().map(|it| access(it, &all, members));
        let (gained, lost) = (&proxied - &old_proxied, &old_proxied - &proxied);
        if old.admits_unlisted && !new.admits_unlisted && !lost.is_empty() {
            review.gaps.insert(Gap {
                text:
                    "a rule names other hosts than the members, so the proxy stops admitting addresses without a rule"
                        .to_owned(),
                needs_tls: false,
                danger: None,
                advice: Some("To keep these clients, first set `proxy.unlisted_clients: admit`.".to_owned()),
            });
        }
        for (verb, directly, by_proxy) in
            [("gain", &direct - &old_direct, gained), ("lose", &old_direct - &direct, lost)]
        {
            let ways = [
                (&directly & &by_proxy, "access"),
                (&directly - &by_proxy, "direct access"),
                (&by_proxy - &directly, "access through the proxy"),
            ];
            for (some, way) in ways.iter().filter(|(some, _)| !some.is_empty()) {
                review.effects.insert(format!("{key}: {} from {origin} will {verb} {way}", describe(some, &all)));
            }
        }
    }
}
