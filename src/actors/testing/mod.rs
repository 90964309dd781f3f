//! Shared fixtures for the actor tests.

mod scripted_jobs;
pub mod scripted_nodes;
pub mod scripted_postgres;
pub mod testbed;
