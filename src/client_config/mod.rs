//! What is configured outside the cluster to reach it: connection strings, HAProxy's file and the targets of Prometheus.
//! No I/O.

mod client_uri;
mod haproxy;
mod local_string;
pub mod targets;

pub use client_uri::{Application, Driver, Target, Via, client_uri, connection_string};
pub use haproxy::{Haproxy, HaproxyConfig};
pub use local_string::{Certificates, FIXED_LISTS, LocalString};
