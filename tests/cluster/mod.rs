//! End-to-end tests of clusters on real PostgreSQL and a real DCS.
//!
//! Each test has its own directory, DCS and ports. If the tests run as root, all processes run as the user `postgres`.

mod adopt;
mod bad_config;
mod bootstrap;
mod callbacks;
pub mod citus;
mod clients;
mod crash;
mod custom_bootstrap;
mod etcd_login;
mod failover_slots;
mod failsafe;
mod guard;
pub mod harness;
mod histories;
mod idle_api;
mod incidents;
mod insight;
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
mod takeover;
mod ui;
mod votes;
mod watchdog;
