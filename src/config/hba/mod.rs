//! The rules of pg_hba.conf for TCP connections, and which logins they match. Pure.

mod change;
mod effect;
mod loaded;
mod logins;
mod network;
mod parse;
mod relay;
mod replica;
#[cfg(test)]
mod tests;

pub use change::{Change, Review, effects_of_setting};
pub use loaded::{Coverage, FileState, History, LoadedRules, hide_secrets};
pub use network::Network;
pub use parse::{Entry, asks_password_locally, entries, rejects_locally, rules};
pub use relay::{Danger, Gap, Hop, Policy, Refusal, Unlisted};
pub use replica::{checks_certificates, loses_clients, primary_only_rule};

use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Whether a rule applies. Only the server knows the members of a role, or its own networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Match {
    No,
    Maybe,
    Yes,
}

impl From<bool> for Match {
    fn from(matches: bool) -> Self {
        if matches { Self::Yes } else { Self::No }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Transport {
    Plain,
    Tls,
    Gss,
}

/// What a startup packet asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Login<'a> {
    pub user: &'a str,
    /// `None`: physical replication.
    pub database: Option<&'a str>,
}

/// An item of a list of databases or users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Name {
    All,
    Is(String),
    Replication,
    SameUser,
    /// `+role`, `samerole` or a regular expression.
    Pattern,
    /// `@file`, which can also contain keywords.
    File,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Address {
    All,
    Network(Network),
    SameHost,
    /// A host name and its addresses, once the caller has resolved it.
    Host(String, Option<Vec<IpAddr>>),
    /// `samenet` or a domain suffix.
    Unknown,
}

impl Address {
    /// Whether it covers a client of the server at `server`.
    #[must_use]
    pub fn matches(&self, client: IpAddr, server: IpAddr) -> Match {
        match self {
            Self::All => Match::Yes,
            Self::Network(network) => network.contains(client).into(),
            Self::SameHost => (client == server).into(),
            Self::Host(_, Some(addresses)) => addresses.contains(&client).into(),
            Self::Host(_, None) | Self::Unknown => Match::Maybe,
        }
    }

    fn is_everything(&self) -> bool {
        *self == Self::All || matches!(self, Self::Network(network) if network.is_everything())
    }

    /// The IP addresses, if this names one host.
    fn of_host(&self) -> Option<Vec<IpAddr>> {
        match self {
            Self::Network(network) => {
                let [first, last] = network.ends();
                (first == last || first.is_loopback() && last.is_loopback()).then(|| vec![first])
            }
            Self::SameHost => Some(Vec::new()),
            Self::Host(_, addresses) => addresses.clone(),
            Self::All | Self::Unknown => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The line without its options, which can contain passwords.
    pub text: String,
    pub transports: Vec<Transport>,
    pub databases: Vec<Name>,
    pub users: Vec<Name>,
    /// The roles of the `+role` items, each of which is a [`Name::Pattern`] in `users`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    pub address: Address,
    pub method: String,
    pub options: Vec<String>,
}

impl Rule {
    /// Whether it covers the user and the database.
    #[must_use]
    pub fn matches(&self, login: Login<'_>) -> Match {
        let databases = self.databases.iter().map(|name| match (name, login.database) {
            (Name::Replication, database) => database.is_none().into(),
            (Name::File, _) | (Name::Pattern, Some(_)) => Match::Maybe,
            (_, None) => Match::No,
            (Name::All, Some(_)) => Match::Yes,
            (Name::Is(name), Some(database)) => (name == database).into(),
            (Name::SameUser, Some(database)) => (login.user == database).into(),
        });
        databases.max().unwrap_or(Match::No).min(self.matches_user(login.user))
    }

    fn matches_user(&self, user: &str) -> Match {
        let users = self.users.iter().map(|name| match name {
            Name::All => Match::Yes,
            Name::Is(name) => (name == user).into(),
            _ => Match::Maybe,
        });
        users.max().unwrap_or(Match::No)
    }

    /// Replaces each `+role` by the user that `member` gives for it.
    fn resolve_groups(&mut self, member: impl Fn(&str) -> Option<String>) {
        for group in std::mem::take(&mut self.groups) {
            if let Some(index) = self.users.iter().position(|name| *name == Name::Pattern) {
                self.users.splice(index..=index, member(&group).map(Name::Is));
            }
        }
    }

    /// Whether it may apply to connections from this address.
    fn may_cover(&self, address: IpAddr) -> bool {
        self.address.matches(address, address) != Match::No
    }

    /// Whether only the server can tell whom it matches.
    fn is_opaque(&self) -> bool {
        matches!(self.address, Address::Unknown | Address::Host(_, None))
            || self.users.iter().chain(&self.databases).any(|name| matches!(name, Name::Pattern | Name::File))
    }

    #[must_use]
    pub fn rejects(&self) -> bool {
        self.method == "reject"
    }

    fn has_option(&self, option: &str) -> bool {
        self.options.iter().any(|given| given == option)
    }

    /// Whether a client can name any user without proving it.
    fn is_passwordless(&self) -> bool {
        ["trust", "ident"].contains(&self.method.as_str()) && !self.has_option("clientcert=verify-full")
    }

    /// Whether it is for servers and not for applications. `patroni init` gives its own rules this map.
    fn is_for_servers(&self) -> bool {
        self.databases == [Name::Replication] || self.has_option("map=patroni_members")
    }

    /// Whether a client that passes this rule has also proved what `other` asks for.
    fn satisfies(&self, other: &Self) -> bool {
        let is_password = |rule: &Self| ["scram-sha-256", "md5", "password"].contains(&rule.method.as_str());
        // Behind a proxy, ident identifies the user that runs the proxy.
        let is_same = self.method == other.method && self.method != "ident";
        if other.method == "trust" || is_password(self) && is_password(other) {
            return other.options.iter().all(|option| self.has_option(option));
        }
        is_same && self.options == other.options
    }
}
