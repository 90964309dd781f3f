//! The logins that a list of rules distinguishes, and the rules that may match one. A file can have hundreds of lines.

use super::{Login, Name, Rule};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Stand for all names that no rule mentions.
pub(super) const OTHER_USER: &str = "\0user";
pub(super) const OTHER_DATABASE: &str = "\0database";

/// One login for each case that the rules distinguish. Rules have the same `scope` if they certainly cover the same
/// connections.
///
/// If the rules that name a user and those that name a database all have one scope, the first of them hides the others.
/// That pair is then treated like the user with another database, or the database with another user, and is omitted.
pub(super) fn logins<'a, S: Ord>(
    rules: impl Iterator<Item = &'a Rule>,
    scope: impl Fn(&Rule) -> Option<S>,
) -> Vec<Login<'a>> {
    let rules: Vec<_> = rules.map(|rule| (rule, scope(rule).filter(|_| !rule.is_opaque()))).collect();
    let mut of_user: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    let mut of_anybody: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
    let has_same_user = rules.iter().any(|(rule, _)| rule.databases.contains(&Name::SameUser));
    for (rule, scope) in &rules {
        for user in names(&rule.users) {
            of_user.entry(user).or_default().push((*rule, scope));
        }
        if !is_literal(&rule.users) {
            of_anybody.entry(scope).or_default().extend(names(&rule.databases));
        }
        for user in names(&rule.databases).filter(|_| has_same_user) {
            of_user.entry(user).or_default();
        }
    }
    let mut logins = Vec::new();
    for (user, own) in of_user.into_iter().chain([(OTHER_USER, Vec::new())]) {
        let mut databases: BTreeSet<_> = own.iter().flat_map(|(rule, _)| names(&rule.databases)).collect();
        for (scope, named) in &of_anybody {
            let is_same_scope = scope.is_some() && own.iter().all(|(_, own)| own == scope);
            if user == OTHER_USER || !is_same_scope {
                databases.extend(named);
            }
        }
        let databases = databases.into_iter().chain([user, OTHER_DATABASE]);
        logins.extend(databases.map(Some).chain([None]).map(|database| Login { user, database }));
    }
    logins
}

fn names(list: &[Name]) -> impl Iterator<Item = &str> {
    list.iter().filter_map(|name| if let Name::Is(name) = name { Some(name.as_str()) } else { None })
}

fn is_literal(list: &[Name]) -> bool {
    list.iter().all(|name| matches!(name, Name::Is(_)))
}

/// The positions of rules, by the names that a login must have to match them.
#[derive(Default)]
pub(super) struct Index<'a> {
    by_database: HashMap<&'a str, Vec<usize>>,
    by_user: HashMap<&'a str, Vec<usize>>,
    others: Vec<usize>,
}

impl<'a> Index<'a> {
    pub fn new(rules: impl Iterator<Item = &'a Rule>) -> Self {
        let mut index = Self::default();
        for (position, rule) in rules.enumerate() {
            if is_literal(&rule.databases) {
                names(&rule.databases).for_each(|name| index.by_database.entry(name).or_default().push(position));
            } else if is_literal(&rule.users) {
                names(&rule.users).for_each(|name| index.by_user.entry(name).or_default().push(position));
            } else {
                index.others.push(position);
            }
        }
        index
    }

    /// In ascending order. No other rule can match.
    pub fn positions(&self, login: Login<'_>) -> Vec<usize> {
        let mut found = self.others.clone();
        if let Some(positions) = login.database.and_then(|name| self.by_database.get(name)) {
            found.extend(positions);
        }
        if let Some(positions) = self.by_user.get(login.user) {
            found.extend(positions);
        }
        found.sort_unstable();
        found.dedup();
        found
    }
}
