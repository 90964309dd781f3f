//! Patroni in Rust: a high-availability agent for PostgreSQL.
//!
//! The crate is layered: a module may use only the layers below it, which `src/tests/floors/` checks. From the bottom up:
//! [`types`], [`clock`], [`net`], [`sys`]; [`config`], [`logging`]; [`cluster`]; [`ha`]; [`dcs`], [`postgres`],
//! [`fencing`]; [`membership`], [`diagnosis`]; [`api`]; [`clients`]; [`actors`]; [`ctl`], [`setup`]; [`demo`].

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used))]

#[cfg(test)]
extern crate self as patroni; // tests share their fixtures with those in tests/

pub mod actors;
pub mod api;
pub mod client_config;
pub mod clients;
pub mod clock;
pub mod cluster;
pub mod config;
pub mod ctl;
pub mod dcs;
pub mod demo;
pub mod diagnosis;
pub mod fencing;
pub mod ha;
pub mod logging;
pub mod membership;
pub mod net;
pub mod postgres;
pub mod reports;
pub mod setup;
pub mod sys;
pub mod types;

#[cfg(test)]
#[path = "tests/floors/mod.rs"]
mod floors;
#[cfg(test)]
#[path = "../tests/system/common/markdown.rs"]
mod markdown;
#[cfg(test)]
#[path = "../tests/system/common/memory_dcs/mod.rs"]
mod memory_dcs;
#[cfg(test)]
#[path = "../tests/system/common/settings.rs"]
mod test_settings;

/// The Patroni version that this program is compatible with. Other members, tools and monitoring branch on it.
pub const PATRONI_VERSION: &str = "5.0.0";

/// The version of this implementation, shown next to [`PATRONI_VERSION`].
pub const OWN_VERSION: &str = env!("CARGO_PKG_VERSION");
