//! The crate `patroni-postgres`: control of the local PostgreSQL server.

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used))]

#[cfg(test)]
extern crate self as patroni; // tests share their fixtures with those in tests/

pub mod postgres;

use patroni_host::{clock, net, sys};
use patroni_model::{OWN_VERSION, cluster, config, reports, types};

#[cfg(test)]
#[path = "config/testing/stores.rs"]
mod dcs;
#[cfg(test)]
#[path = "net/testing/certificate.rs"]
mod test_certificate;
#[cfg(test)]
#[path = "../tests/system/common/settings.rs"]
mod test_settings;
