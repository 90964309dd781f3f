//! The crate `patroni-dcs`: the DCS back ends, including the embedded store.

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used))]

#[cfg(test)]
extern crate self as patroni; // tests share their fixtures with those in tests/

pub mod dcs;

use patroni_host::{clock, net, sys};
use patroni_model::{cluster, config, types};

#[cfg(test)]
#[path = "../tests/system/common/memory_dcs/mod.rs"]
mod memory_dcs;
#[cfg(test)]
#[path = "net/testing/certificate.rs"]
mod test_certificate;
#[cfg(test)]
#[path = "../tests/system/common/settings.rs"]
mod test_settings;
