//! End-to-end tests of clusters on real PostgreSQL and a real DCS.
//!
//! Each test has its own directory, DCS and ports. The DCS is etcd unless `PATRONI_TEST_DCS` is `raft`, `consul` or
//! `zookeeper`. If the tests run as root, all processes run as the user `postgres`.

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
mod failover_slots;
mod failsafe;
mod guard;
mod harness;
mod histories;
mod idle_api;
mod incidents;
mod insight;
#[path = "../common/kube_api.rs"]
mod kube_api;
mod lost_store;
mod maintenance;
mod metrics;
mod move_store;
mod operate;
mod operations;
mod python;
mod rejoin;
mod replication_faults;
mod rest;
mod rest_sweep;
mod roles;
mod scripts;
mod secrets;
mod service;
mod shared_volume;
mod short_leases;
mod slots;
mod stalls;
mod standby_cluster;
mod storage;
mod surroundings;
mod switchover;
mod sync;
mod ui;
mod votes;
mod watchdog;
