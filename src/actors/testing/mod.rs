//! Shared fixtures for the actor tests.

pub mod scripted_nodes;
pub mod scripted_postgres;
pub mod testbed;
