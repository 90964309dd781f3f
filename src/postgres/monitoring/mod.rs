//! Queries for the state of the running server.

mod adoption;
pub(super) mod checkup;
pub(super) mod host;
mod last_record;
mod logins;
mod outage_probe;
pub mod receipts;
pub mod service;
mod startup;
pub mod status;
pub(super) mod sync_wait_probe;
mod timeline_start;
