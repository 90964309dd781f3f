//! The agent's side of the REST API: the actor that runs the server, the gateway, and the published state.

pub mod gateway;
mod member_client;
mod recovery_progress;
pub mod server;
mod shared_reads;
pub mod snapshot_publisher;
