//! What several topics of the system tests use.

pub mod etcd;
pub mod installed;
pub mod kube_api;
pub mod markdown;
pub mod memory_dcs;
pub mod network;
pub mod ports;
pub mod process;
pub mod scratch;
pub mod session;
pub mod settings;
pub mod signal;
pub mod writers;
pub mod zookeeper;
