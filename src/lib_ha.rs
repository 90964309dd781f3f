//! The crate `patroni-ha`: the HA rules. Its dependencies offer no clock, no runtime and no connection.

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used))]

pub mod ha;

use patroni_model::{PATRONI_VERSION, cluster, config, reports, types};
