//! Patroni in Rust: a high-availability agent for PostgreSQL.
//!
//! The code is layered: a module may use only the layers below it. From the bottom up: [`types`], [`config`],
//! [`cluster`]; [`clock`], [`net`], [`sys`], [`logging`], [`fencing`]; [`ha`]; [`dcs`], [`postgres`]; [`membership`],
//! [`diagnosis`], [`api`], [`clients`]; [`actors`]; [`ctl`], [`setup`]; [`demo`].
//!
//! The layers below [`actors`] are crates of their own, whose roots are the files `src/lib_*.rs`. Each imports the
//! modules below it, so a path such as `crate::config` is the same everywhere.

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used))]

#[cfg(test)]
extern crate self as patroni; // tests share their fixtures with those in tests/

pub mod actors;
pub mod ctl;
pub mod demo;
pub mod setup;

pub use patroni_dcs::dcs;
pub use patroni_ha::ha;
pub use patroni_host::{clock, critical, fencing, logging, net, sys};
pub use patroni_model::{OWN_VERSION, PATRONI_VERSION, client_config, cluster, config, reports, types};
pub use patroni_postgres::postgres;
pub use patroni_services::{api, clients, diagnosis, membership};

#[cfg(test)]
#[path = "../tests/system/api/fixture.rs"]
#[expect(dead_code, reason = "the tests of the REST API use the rest")]
mod api_fixture;
#[cfg(test)]
#[path = "tests/config/mod.rs"]
mod config_tests;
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
#[path = "net/testing/certificate.rs"]
mod test_certificate;
#[cfg(test)]
#[path = "../tests/system/common/settings.rs"]
mod test_settings;
