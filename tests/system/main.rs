//! The tests that use real processes, sockets or files, in one program. `runner` describes how to declare one.

#![expect(clippy::disallowed_methods, reason = "a test may wait")]

#[macro_use]
extern crate macro_rules_attribute;

#[macro_use]
mod runner;

mod api;
mod cluster;
mod common;
mod ctl;
mod dcs_conformance;
mod demo;
mod endurance;
mod faults;
mod fence;
mod image;
mod manifests;
mod manual;
mod postgres_edge;
mod postgres_sql;
mod setup;
mod tutorial;

use common::settings as test_settings;

fn main() -> std::process::ExitCode {
    runner::main()
}
