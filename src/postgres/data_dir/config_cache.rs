//! `patroni.dynamic.json` in the data directory: a copy of the dynamic configuration, in case the DCS loses it.

use crate::config::{Config, ConfigError};
use crate::sys::durable;
use serde_json::{Map, Value};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

pub const FILE: &str = "patroni.dynamic.json";

/// The cached configuration; `None` when there is no file.
pub fn load(data_dir: &Path) -> Result<Option<Map<String, Value>>, ConfigError> {
    let path = data_dir.join(FILE);
    let failed = |reason: String| ConfigError::File { path: path.clone(), reason };
    let text = match fs::read_to_string(&path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
        read => read.map_err(|error| failed(error.to_string()))?,
    };
    serde_json::from_str(&text).map(Some).map_err(|error| failed(error.to_string()))
}

/// The file is group-readable if the data directory is.
pub fn save(data_dir: &Path, dynamic: &Map<String, Value>) -> Result<bool, ConfigError> {
    let path = data_dir.join(FILE);
    let failed = |error: std::io::Error| ConfigError::File { path: path.clone(), reason: error.to_string() };
    let empty = match fs::read_dir(data_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => true,
        entries => entries.map_err(failed)?.next().is_none(),
    };
    if empty {
        return Ok(false);
    }
    let directory_mode = fs::metadata(data_dir).map_err(failed)?.permissions().mode();
    let mode = if directory_mode & 0o050 == 0o050 { 0o640 } else { 0o600 };
    let text = serde_json::to_string(dynamic).map_err(|error| failed(error.into()))?;
    durable::replace(&path, text.as_bytes(), mode).map_err(failed)?;
    Ok(true)
}

/// Makes the cached configuration the dynamic one. Returns whether the file exists.
///
/// # Errors
/// The file is unreadable or not a JSON object. Nothing changes.
pub fn restore(config: &mut Config) -> Result<bool, ConfigError> {
    match load(&config.settings().postgresql.data_dir)? {
        Some(dynamic) => config.set_dynamic(&dynamic).map(|_| true),
        None => Ok(false),
    }
}

/// Saves the dynamic configuration, unless the data directory is missing or empty. Returns whether it was written.
///
/// # Errors
/// The file cannot be written. The old file is kept.
pub fn update(config: &Config) -> Result<bool, ConfigError> {
    save(&config.settings().postgresql.data_dir, &config.dynamic())
}
