//! Connections to servers: connection strings, sessions, TLS, and the parts of the protocol that the driver lacks.

mod certificate_name;
pub mod conninfo;
pub(super) mod driver_config;
pub mod listening;
pub mod local;
pub mod member_session;
pub mod options;
pub mod passfile;
pub mod pgpass;
pub mod readiness;
pub mod remote_probe;
pub mod replication;
pub mod session;
pub(super) mod session_defaults;
pub mod sql_error;
pub mod text_query;
pub mod tls;
mod tls_stream;
pub mod wal_probe;
pub mod wire;

pub use wire::SOCKET_DIRS;
