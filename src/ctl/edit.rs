//! Changes to the dynamic configuration from files or an editor.

use super::{CtlError, pairs};
use crate::config::{self, words, yaml};
use crate::sys::find_program;
use crate::sys::terminal::Foreign;
use serde_json::{Map, Value};
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// The configuration as YAML, for display and editing.
#[must_use]
pub fn text(data: &Map<String, Value>) -> String {
    yaml::dump(&Value::Object(data.clone()), true)
}

/// Applies YAML as a patch.
///
/// # Errors
/// The input is not a YAML mapping.
pub fn apply_yaml(data: &mut Map<String, Value>, text: &str, name: &str) -> Result<(), CtlError> {
    config::patch(data, &mapping(text, name)?);
    Ok(())
}

fn mapping(text: &str, name: &str) -> Result<Map<String, Value>, CtlError> {
    let wrong = |error: yaml::YamlError| CtlError::message(error.to_string());
    match (yaml::load(text, name).map_err(wrong)?, yaml::load_as_written(text, name).map_err(wrong)?) {
        (Value::Object(mut map), Value::Object(written)) => {
            pairs::restore_parameters(&mut map, &written);
            Ok(map)
        }
        _ => Err(CtlError::message(format!("{name} does not contain a mapping"))),
    }
}

/// Opens the configuration in `$EDITOR` (else `editor` or `vi`). Returns the edited text and its mapping.
///
/// # Errors
/// There is no editor, it failed, or the result is not a mapping.
pub fn in_editor(before: &str, cluster: &str) -> Result<(String, Map<String, Value>), CtlError> {
    let missing = || CtlError::message("EDITOR environment variable is not set. editor or vi are not available");
    let named = std::env::var("EDITOR").ok().filter(|e| !e.is_empty());
    let fallback = || Some((["editor", "vi"].into_iter().find_map(find_program)?, Vec::new()));
    let (editor, options) = named.map(|n| with_options(&n)).or_else(fallback).ok_or_else(missing)?;
    let prefix = format!("{}-config-", cluster.replace('/', "_"));
    let file = tempfile::Builder::new().prefix(&prefix).suffix(".yaml").tempfile();
    let file = file.and_then(|mut file| file.write_all(before.as_bytes()).map(|()| file.into_temp_path()));
    let file = file.map_err(|error| CtlError::message(error.to_string()))?;
    let theirs = Foreign::program();
    let status = std::process::Command::new(&editor).args(options).arg(&file).status();
    drop(theirs);
    let status = status.map_err(|e| CtlError::message(format!("{}: {e}", editor.display())))?;
    if !status.success() {
        let code = status.code().unwrap_or(-1);
        return Err(CtlError::message(format!("Editor exited with return code {code}")));
    }
    let after = read_file(&file)?;
    let data = mapping(&after, &file.display().to_string())?;
    Ok((after, data))
}

/// Splits `$EDITOR` into program and options, unless the entire value names a program.
fn with_options(named: &str) -> (PathBuf, Vec<String>) {
    let path = PathBuf::from(named);
    if path.is_file() || find_program(named).is_some() {
        return (path, Vec::new());
    }
    match words::split(named).unwrap_or_default().split_first() {
        Some((program, options)) => (PathBuf::from(program), options.to_vec()),
        None => (path, Vec::new()),
    }
}

/// Reads a configuration file.
///
/// # Errors
/// The file is unreadable.
pub fn read_file(path: &Path) -> Result<String, CtlError> {
    let read = std::fs::File::open(path).map_err(|e| e.to_string()).and_then(config::read_text);
    read.map_err(|reason| CtlError::message(format!("{}: {reason}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn files_are_patches() {
        let mut data = json!({"ttl": 30, "a": {"b": 1, "c": 2}}).as_object().cloned().unwrap();
        apply_yaml(&mut data, "ttl: null\na:\n  b: 5\n", "file").unwrap();
        assert_eq!(Value::Object(data.clone()), json!({"a": {"b": 5, "c": 2}}));
        assert_eq!(text(&data), "a:\n  b: 5\n  c: 2\n");
        assert!(apply_yaml(&mut data, "- a\n", "file").is_err());
        // YAML parses a time of day as a number.
        let change = "n: 010\npostgresql: {parameters: {b: 12:34:56, c: 0640, d: 1_000, e: 1.5}}\n";
        apply_yaml(&mut data, change, "file").unwrap();
        assert_eq!(data["n"], 8);
        assert_eq!(data["postgresql"]["parameters"], json!({"b": "12:34:56", "c": "0640", "d": 1000, "e": 1.5}));
    }
}
