//! The crate `patroni-services`: the REST API, the proxy, diagnosis and certificates.

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used))]

#[cfg(test)]
extern crate self as patroni; // tests share their fixtures with those in tests/

pub mod api;
pub mod clients;
pub mod diagnosis;
pub mod membership;

use patroni_dcs::dcs;
use patroni_ha::ha;
use patroni_host::{clock, logging, net, sys};
use patroni_model::{PATRONI_VERSION, client_config, cluster, config, reports, types};
use patroni_postgres::postgres;

#[cfg(test)]
#[path = "../tests/system/common/settings.rs"]
mod test_settings;
