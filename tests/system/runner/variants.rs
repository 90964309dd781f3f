//! The parameters of a test: its DCS and its version of PostgreSQL.

use super::Need;
use crate::common::installed::{self, variable};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dcs {
    Consul,
    Etcd2,
    Etcd3,
    /// A mock API server.
    Kubernetes,
    /// The embedded store.
    Raft,
    ZooKeeper,
}

impl Dcs {
    pub const ALL: [Self; 6] = [Self::Consul, Self::Etcd2, Self::Etcd3, Self::Kubernetes, Self::Raft, Self::ZooKeeper];

    /// The name of its section in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Consul => "consul",
            Self::Etcd2 => "etcd",
            Self::Etcd3 => "etcd3",
            Self::Kubernetes => "kubernetes",
            Self::Raft => "raft",
            Self::ZooKeeper => "zookeeper",
        }
    }

    /// The DCS that `PATRONI_TEST_DCS` selects for all tests.
    fn selected() -> Option<Self> {
        let name = std::env::var("PATRONI_TEST_DCS").ok().filter(|name| !name.is_empty())?;
        let found = Self::ALL.into_iter().find(|dcs| dcs.name() == name);
        Some(found.unwrap_or_else(|| panic!("PATRONI_TEST_DCS={name}: use one of {:?}", Self::ALL.map(Self::name))))
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Parameters {
    pub dcs: Dcs,
    /// The major version of PostgreSQL. `None` stands for `PATRONI_TEST_PG_BIN`, or else the newest installed version.
    pub major: Option<u32>,
}

impl Parameters {
    pub fn of(variant: Option<Variant>) -> Self {
        let default = Self { dcs: Dcs::selected().unwrap_or(Dcs::Etcd3), major: None };
        match variant {
            None => default,
            Some(Variant::Consul) => Self { dcs: Dcs::Consul, ..default },
            Some(Variant::Etcd2) => Self { dcs: Dcs::Etcd2, ..default },
            Some(Variant::Kubernetes) => Self { dcs: Dcs::Kubernetes, ..default },
            Some(Variant::Raft) => Self { dcs: Dcs::Raft, ..default },
            Some(Variant::ZooKeeper) => Self { dcs: Dcs::ZooKeeper, ..default },
            Some(Variant::Postgres18) => Self { major: Some(18), ..default },
        }
    }

    /// Replaces an older default version of PostgreSQL with `major`. `None` if that is missing or not wanted.
    pub fn with_at_least(self, major: u32) -> Option<Self> {
        if self.major.unwrap_or_else(|| installed::major_of(&installed::default_postgres())) >= major {
            return Some(self);
        }
        let is_available = variable("PATRONI_TEST_PG_BIN").is_none() && installed::postgres(major).is_some();
        is_available.then_some(Self { major: Some(major), ..self })
    }
}

/// A further run of a test, with one parameter changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variant {
    Consul,
    Etcd2,
    Kubernetes,
    Raft,
    ZooKeeper,
    Postgres18,
}

impl Variant {
    pub fn name(self) -> &'static str {
        match self {
            Self::Postgres18 => "pg18",
            _ => Parameters::of(Some(self)).dcs.name(),
        }
    }

    pub fn need(self) -> Option<Need> {
        match self {
            Self::Consul => Some(Need::Consul),
            Self::Postgres18 => Some(Need::Postgres18),
            _ => None,
        }
    }

    /// A run that selects a DCS or a version for all tests has no variants of them.
    pub fn is_wanted(self) -> bool {
        match self {
            Self::Postgres18 => Dcs::selected().is_none() && variable("PATRONI_TEST_PG_BIN").is_none(),
            _ => Dcs::selected().is_none(),
        }
    }
}
