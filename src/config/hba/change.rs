//! Reviews an edit of `pg_hba` in the dynamic configuration before it is written.

use super::effect::{Effect, Logins, describe, origins};
use super::{Address, Gap, Policy, Rule, Unlisted, parse};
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

impl Change {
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
        let given = |data: &Map<String, Value>, key| {
            Some(Lines::deserialize(data.get("postgresql")?.get(key)?).ok()?.0.join("\n"))
        };
        let mut edits = Vec::new();
        for key in KEYS.into_iter().filter(|key| given(before, *key) != given(after, *key)) {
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

    /// What the change means for proxies with this setting.
    ///
    /// # Errors
    /// `auto` would begin to admit clients that the new rules do not admit.
    pub fn review(&self, unlisted: Unlisted) -> Result<Review, String> {
        let policy = |rules: &Vec<Rule>| Policy::new(rules.clone(), unlisted, &self.members);
        let differences = |policy: &Policy| -> BTreeSet<Gap> {
            self.members.iter().flat_map(|member| policy.differences(unlisted, *member, &[])).collect()
        };
        let mut review = Review::default();
        for (key, old, new) in &self.edits {
            let (old, new) = (old.as_ref().map(policy), policy(new));
            review.gaps.extend(&differences(&new) - &old.as_ref().map(differences).unwrap_or_default());
            if let Some(old) = old {
                self.compare(key, [&old, &new], unlisted, &mut review)?;
            }
        }
        Ok(review)
    }

    fn compare(
        &self,
        key: &str,
        [old, new]: [&Policy; 2],
        unlisted: Unlisted,
        review: &mut Review,
    ) -> Result<(), String> {
        for (origin, client) in origins(&[old, new], &self.members, &[]) {
            let effects = [old, new].map(|policy| Effect::new(policy, client, &self.members));
            let all = Effect::logins(&effects);
            let [(old_direct, old_proxied), (direct, proxied)] = effects.each_ref().map(|effect| {
                let direct: Logins<'_> = self.members.iter().flat_map(|member| effect.direct(&all, *member)).collect();
                (direct, self.members.iter().flat_map(|member| effect.proxied(&all, *member)).collect::<Logins<'_>>())
            });
            let (gained, lost) = (&proxied - &old_proxied, &old_proxied - &proxied);
            let was_refused = !old.admits_unlisted || old_proxied.is_empty();
            if unlisted == Unlisted::Auto && new.admits_unlisted && was_refused && !gained.is_subset(&direct) {
                return Err(format!(
                    "postgresql.{key}: only the members would have rules, so the proxy would begin to admit {origin}. \
                     First set proxy.unlisted_clients on every member: to strict, or to admit if that is intended"
                ));
            }
            if old.admits_unlisted && !new.admits_unlisted && !lost.is_empty() {
                review.gaps.insert(Gap {
                    text: "a rule names other hosts than the members, so the proxy stops admitting addresses without a rule".to_owned(),
                    needs_tls: false,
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
        Ok(())
    }
}
