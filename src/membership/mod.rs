//! The certificates, secrets and tokens of a cluster that `patroni init` created, and the files that hold them on each
//! host. docs/internals/join-protocol.md describes the design.

pub mod chart_tls;
pub mod join;
mod layer;
pub mod pki;
mod repair;
pub mod sealed;
mod secrets;
mod state;
#[cfg(test)]
mod tests;
pub mod token;

pub use layer::{API_USER, PASSWORD_FILE, REPLICATION_USER, REWIND_USER, authority_file, tls_files};
pub use secrets::Secrets;
pub use state::{FILE as STATE_FILE, OwnFiles, Stage, State};

use std::path::Path;

#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error("OpenSSL: {0}")]
    Library(#[from] openssl::error::ErrorStack),
    /// A file cannot be read or written.
    #[error("{0}")]
    File(String),
    /// A certificate, key or state file has unusable contents.
    #[error("{0}")]
    Invalid(String),
}

/// Reads a PEM, JSON or configuration file, which must be UTF-8.
///
/// # Errors
/// The message names the file.
pub fn read(file: &Path) -> Result<String, MembershipError> {
    std::fs::read_to_string(file).map_err(|e| MembershipError::File(format!("cannot read {}: {e}", file.display())))
}
