//! The rules that a server may have loaded. PostgreSQL does not show them, and keeps the previous ones if a file is
//! invalid. So each version of the file counts until a later one is known to be loaded.

use super::{Policy, Rule};
use crate::types::Mono;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A backend uses the rules of the time of its connection, which can precede the login by this much.
const KEEP_REPLACED: Duration = Duration::from_mins(2);

/// The response to GET /pg_hba. Proxies of other versions read it too, so fields may only be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadedRules {
    pub versions: Vec<Version>,
    pub coverage: Coverage,
    /// The server is a standby that cannot start sessions, whatever the rules say.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_logins: bool,
}

/// Whether the loaded rules are among the versions that an agent has seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Coverage {
    /// The server has not responded to this agent yet.
    #[default]
    Unconfirmed,
    Complete,
    Incomplete,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub policy: Policy,
    /// How long ago the server loaded a later version.
    pub replaced: Option<Duration>,
}

impl LoadedRules {
    /// Takes over a later report. That of a restarted agent only adds to the earlier ones, until it is confirmed.
    pub fn update(&mut self, later: Self) {
        if later.coverage != Coverage::Unconfirmed {
            *self = later;
            return;
        }
        self.refuses_logins = later.refuses_logins;
        self.versions.retain(|it| !later.versions.contains(it));
        self.versions.extend(later.versions);
    }

    /// The policies that can apply to a connection that was opened `age` before this report.
    pub fn policies(&self, age: Duration) -> impl Iterator<Item = &Policy> {
        self.versions.iter().filter(move |it| it.replaced.is_none_or(|ago| ago < age)).map(|it| &it.policy)
    }
}

/// What the server reports about the present file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileState {
    Loaded { at: Mono },
    NotReloaded,
    Invalid,
}

struct Generation {
    rules: Vec<Rule>,
    policy: Policy,
    replaced_at: Option<Mono>,
}

/// The versions of one server's file.
#[derive(Default)]
pub struct History {
    seen: Vec<Generation>,
    coverage: Coverage,
}

impl History {
    /// Records the present content of the file. In `policy`, the host names are resolved.
    pub fn add(&mut self, rules: Vec<Rule>, policy: Policy, now: Mono) {
        self.seen.retain(|it| it.rules != rules && it.replaced_at.is_none_or(|at| now.since(at) < KEEP_REPLACED));
        self.seen.push(Generation { rules, policy, replaced_at: None });
    }

    /// `rules` is the present content, or `None` if the agent cannot parse it.
    pub fn confirm(&mut self, rules: Option<&[Rule]>, state: FileState) {
        let FileState::Loaded { at } = state else {
            if self.coverage == Coverage::Unconfirmed {
                self.coverage = Coverage::Incomplete;
            }
            return;
        };
        self.coverage = if rules.is_some() { Coverage::Complete } else { Coverage::Incomplete };
        for former in self.seen.iter_mut().filter(|it| Some(it.rules.as_slice()) != rules) {
            former.replaced_at.get_or_insert(at);
        }
    }

    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        self.coverage == Coverage::Incomplete
    }

    #[must_use]
    pub fn report(&self, now: Mono) -> LoadedRules {
        let version =
            |it: &Generation| Version { policy: it.policy.clone(), replaced: it.replaced_at.map(|at| now.since(at)) };
        LoadedRules {
            versions: self.seen.iter().map(version).collect(),
            coverage: self.coverage,
            refuses_logins: false,
        }
    }
}

/// Replaces the options that can contain a password by numbers. Equal options stay equal.
pub fn hide_secrets(rules: &mut [Rule]) {
    let mut numbers = indexmap::IndexSet::new();
    for option in rules.iter_mut().flat_map(|rule| &mut rule.options) {
        if !option.starts_with("clientcert=") && !option.starts_with("map=") {
            *option = format!("hidden={}", numbers.insert_full(option.clone()).0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Unlisted, rules};
    use super::*;

    fn at(seconds: u64) -> Mono {
        Mono(Duration::from_secs(seconds))
    }

    fn write(history: &mut History, method: &str, state: FileState) -> Policy {
        let rules = rules(&format!("host all all all {method}")).unwrap();
        let policy = Policy::new(rules.clone(), Unlisted::Auto, &[].into());
        history.add(rules.clone(), policy.clone(), at(0));
        history.confirm(Some(&rules), state);
        policy
    }

    #[test]
    fn a_version_counts_until_a_later_one_is_loaded_and_for_older_connections() {
        let history = &mut History::default();
        let trust = write(history, "trust", FileState::Loaded { at: at(1) });
        let applies = |history: &History, age| history.report(at(10)).policies(at(age).0).any(|it| *it == trust);
        for state in [FileState::Invalid, FileState::NotReloaded] {
            write(history, "md5", state);
            assert!(applies(history, 0) && !history.is_incomplete());
        }
        write(history, "md5", FileState::Loaded { at: at(7) });
        assert_eq!([applies(history, 2), applies(history, 4)], [false, true]);
        write(history, "trust", FileState::NotReloaded);
        assert!(applies(history, 0));
    }

    #[test]
    fn rules_from_before_the_agent_or_that_it_cannot_parse_are_unknown() {
        let history = &mut History::default();
        write(history, "md5", FileState::Invalid);
        assert!(history.is_incomplete());
        write(history, "md5", FileState::Loaded { at: at(1) });
        assert!(!history.is_incomplete());
        history.confirm(None, FileState::Loaded { at: at(2) });
        assert!(history.is_incomplete());
    }

    #[test]
    fn a_restarted_agent_withdraws_nothing_before_it_has_asked_the_server() {
        let (mut former, mut next) = (History::default(), History::default());
        let trust = write(&mut former, "trust", FileState::Loaded { at: at(1) });
        let mut known = former.report(at(2));
        known.update(next.report(at(3)));
        assert!(known.policies(Duration::ZERO).eq([&trust]));
        let md5 = write(&mut next, "md5", FileState::Loaded { at: at(4) });
        known.update(next.report(at(5)));
        assert!(known.policies(Duration::ZERO).eq([&md5]));
    }

    #[test]
    fn passwords_are_hidden_but_can_be_compared() {
        let line = |password| format!("host all all all ldap ldapbindpasswd={password}\n");
        let mut rules = rules(&["sesame", "other", "sesame"].map(line).concat()).unwrap();
        hide_secrets(&mut rules);
        assert!(!format!("{rules:?}").contains("sesame"));
        assert!(rules[0] == rules[2] && rules[0] != rules[1]);
    }
}
