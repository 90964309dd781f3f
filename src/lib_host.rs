//! The crate `patroni-host`: the clock, the operating system, the network, the log and fencing.

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used))]

#[cfg(test)]
extern crate self as patroni; // tests share their fixtures with those in tests/

pub mod clock;
pub mod fencing;
pub mod logging;
pub mod net;
pub mod sys;

use patroni_model::{cluster, config, types};

#[cfg(test)]
#[path = "config/testing/stores.rs"]
mod dcs;
#[cfg(test)]
#[path = "net/testing/certificate.rs"]
mod test_certificate;
#[cfg(test)]
#[path = "../tests/system/common/settings.rs"]
mod test_settings;
