//! Configuration errors.

use super::keys::{self, State};
use super::yaml::YamlError;
use std::path::PathBuf;

/// Why a configuration cannot be loaded. The message names the file, key and reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// No file or environment variable sets anything.
    #[error("Config is empty.")]
    Empty,
    #[error("config path {0} is neither directory nor file")]
    Path(PathBuf),
    /// A file cannot be read or written.
    #[error("{path}: {reason}")]
    File { path: PathBuf, reason: String },
    #[error(transparent)]
    Yaml(#[from] YamlError),
    #[error("invalid config file {0}: it does not contain a dict")]
    NoMapping(String),
    /// One line per invalid value.
    #[error("{}", .0.join("\n"))]
    Invalid(Vec<String>),
    /// No supported DCS is configured.
    #[error(
        "Can not find suitable configuration of distributed configuration store\nAvailable implementations: {list}",
        list = available_stores()
    )]
    NoStore,
    /// The file given to patronictl is missing.
    #[error("Provided config file {0} not existing or no read rights. Check the -c/--config-file parameter")]
    NoCtlFile(PathBuf),
    /// `patronictl -d` with an unknown scheme.
    #[error("Unknown dcs scheme: {0}")]
    DcsScheme(String),
    /// `patronictl -d` with a scheme that is not followed by `//`.
    #[error("Unknown dcs scheme: {given}; write {meant}")]
    DcsUrl {
        given: String,
        /// The corrected URL.
        meant: String,
    },
}

fn available_stores() -> String {
    let names: Vec<&str> = keys::stores().filter(|row| row.state == State::Obeyed).map(|row| row.name).collect();
    names.join(", ")
}
