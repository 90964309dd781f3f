//! The crate `patroni-model`: types, configuration, and the contents of the DCS keys.

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used))]

#[cfg(test)]
extern crate self as patroni; // tests share their fixtures with those in tests/

pub mod client_config;
pub mod cluster;
pub mod config;
pub mod reports;
pub mod types;

#[cfg(test)]
#[path = "config/testing/stores.rs"]
mod dcs;
#[cfg(test)]
#[path = "../tests/system/common/settings.rs"]
mod test_settings;

/// The Patroni version that this program is compatible with. Other members, tools and monitoring branch on it.
pub const PATRONI_VERSION: &str = "5.0.0";

/// The version of this implementation, shown next to [`PATRONI_VERSION`].
pub const OWN_VERSION: &str = env!("CARGO_PKG_VERSION");
