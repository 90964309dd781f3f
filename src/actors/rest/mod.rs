//! The agent behind the REST API: its server, what that may ask, and the state that it reads.

pub mod gateway;
mod member_client;
mod recovery_progress;
pub mod server;
mod shared_reads;
pub mod snapshot_publisher;
