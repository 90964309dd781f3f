//! Whole clusters on real PostgreSQL and a real store: what an operator does to them, and what must come of it.
//!
//! Each test has a directory, a store and ports of its own. The store is an etcd; with `PATRONI_TEST_DCS=raft` it is the embedded one, with `consul` a Consul, with `zookeeper` a ZooKeeper. As root everything runs as the user `postgres`.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::disallowed_methods, reason = "a test may fail and may wait")]

mod adopt;
mod bad_config;
mod bootstrap;
mod callbacks;
mod citus;
mod clients;
mod crash;
mod custom_bootstrap;
mod etcd_login;
mod failsafe;
mod guard;
mod harness;
mod histories;
mod idle_api;
mod insight;
#[path = "../common/kube_api.rs"]
mod kube_api;
mod lost_store;
mod maintenance;
mod metrics;
mod move_store;
mod operate;
mod python;
mod rejoin;
mod replication_faults;
mod rest;
mod rest_sweep;
mod roles;
mod secrets;
mod service;
mod shared_volume;
mod short_leases;
mod slots;
mod standby_cluster;
mod storage;
mod surroundings;
mod switchover;
mod sync;
mod ui;
mod watchdog;
