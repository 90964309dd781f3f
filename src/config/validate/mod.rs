//! `patroni --validate-config`: Patroni's checks and messages, plus the location of each key and warnings for
//! problems that Patroni ignores.

mod advice;
mod checks;
mod probe;
mod walk;

pub use checks::major_version;
pub use probe::{Found, Probe};

use super::agent::Layers;
use super::error::ConfigError;
use super::generate::FILL_IN;
use super::known::{self, Unknown};
use super::layers::Local;
use super::places::Places;
use super::store::StoreKind;
use super::{build, protection, yaml};
use probe::Surroundings;
use serde_json::{Map, Value};
use std::path::Path;
use walk::Failure;

/// The result of validation. Without errors, Patroni would start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
    /// The merged local configuration as YAML, for `--print`.
    pub printed: String,
}

/// Reads the local configuration as the agent does and checks it. `stores` lists the available DCS back ends.
///
/// # Errors
/// The configuration is unreadable or not valid YAML.
pub fn validate<I>(
    path: Option<&Path>,
    environment: I,
    probe: &dyn Probe,
    ignore_listen_port: bool,
    stores: &[StoreKind],
) -> Result<Report, ConfigError>
where
    I: IntoIterator<Item = (String, String)>,
{
    let Layers { local, mut warnings, .. } = Layers::read(path, environment, Local::recording())?;
    let places = local.places.clone().unwrap_or_default();
    for (key, first, last) in places.twice() {
        warnings.push(format!("{key} is set twice; the last value is used ({first}; {last})"));
    }
    let unknown = known::unknown(&local.tree);
    let refused = protection::misspelt(&local.tree);
    let ignored = unknown.iter().filter(|key| !refused.contains(key));
    warnings.extend(ignored.map(|key| beside(key.line(), &places, &key.path, None)));
    let outcome = walk::root(&local.tree, &Surroundings::new(&local.tree, probe, ignore_listen_port));
    warnings.extend(outcome.notes.iter().map(|(key, text)| {
        let line = format!("{} {text}", key.join("."));
        beside(line, &places, key, None)
    }));
    warnings.extend(
        advice::placeholders(&local.tree)
            .iter()
            .map(|key| beside(format!("{} is still {FILL_IN}; fill it in", key.join(".")), &places, key, None)),
    );
    let mut errors: Vec<String> =
        outcome.failures.iter().map(|failure| error_line(failure, &places, &unknown)).collect();
    if errors.is_empty() {
        let (refusals, doubts) = as_the_agent(&local, stores);
        errors.extend(refusals);
        warnings.extend(doubts);
    }
    Ok(Report { errors, warnings, printed: yaml::dump_narrow(&Value::Object(with_defaults(local.tree))) })
}

/// Patroni's message, plus the location and the valid values.
fn error_line(failure: &Failure, places: &Places, unknown: &[Unknown]) -> String {
    let line = format!("{} {} {}", failure.path.join("."), shown(failure), failure.reason);
    let misspelt = unknown.iter().find(|other| {
        let beside = other.path.split_last().map(|(_, section)| section);
        failure.missing
            && beside == failure.path.split_last().map(|(_, section)| section)
            && other.meant == failure.path.last().map(String::as_str)
    });
    if let (Some(misspelt), Some(name)) = (misspelt, failure.path.last()) {
        let written = misspelt.path.last().map(String::as_str).unwrap_or_default();
        return beside(line, places, &misspelt.path, Some(&format!("did you mean {name} instead of {written}?")));
    }
    beside(line, places, &failure.at, failure.wanted.as_deref())
}

/// Appends the location and the hint in parentheses, if known.
fn beside(line: String, places: &Places, path: &[String], hint: Option<&str>) -> String {
    let place = places.nearest(path).map(ToString::to_string);
    match (place, hint) {
        (Some(place), Some(hint)) => format!("{line} ({place}; {hint})"),
        (Some(place), None) => format!("{line} ({place})"),
        (None, Some(hint)) => format!("{line} ({hint})"),
        (None, None) => line,
    }
}

/// The value as Python prints it, with secrets masked.
fn shown(failure: &Failure) -> &str {
    let secret = |key: &String| key.contains("password") || matches!(key.as_str(), "token" | "auth_data" | "set_acls");
    // A value in place of an entire credentials section may be a secret.
    let login = |key: &String| matches!(key.as_str(), "authentication" | "superuser" | "replication" | "rewind");
    let hidden = failure.path.iter().any(secret) || failure.path.last().is_some_and(login);
    // A misplaced list or mapping may contain one too.
    let holds = failure.shown.contains("password") || failure.shown.contains("token");
    if !failure.shown.is_empty() && (hidden || holds) { "***" } else { &failure.shown }
}

/// The errors and warnings that the agent itself would report at startup.
fn as_the_agent(local: &Local, stores: &[StoreKind]) -> (Vec<String>, Vec<String>) {
    let dynamic = local.tree.get("bootstrap").and_then(|section| section.get("dcs")).and_then(Value::as_object);
    let dynamic = dynamic.cloned().unwrap_or_default();
    let reported = known::near_misses(&local.tree, &dynamic);
    match build::settings(local, &dynamic, stores) {
        Ok((settings, warnings)) => {
            let warnings = warnings.into_iter().filter(|line| !reported.contains(line));
            (vec![], warnings.chain(advice::loopback_access(&settings)).collect())
        }
        Err(ConfigError::Invalid(lines)) => (lines, vec![]),
        // An unavailable DCS back end does not make the configuration invalid.
        Err(error) => (vec![], vec![error.to_string()]),
    }
}

/// Validation sets `bin_dir` when it is missing, and `--print` shows it.
fn with_defaults(mut tree: Map<String, Value>) -> Map<String, Value> {
    if let Some(Value::Object(postgresql)) = tree.get_mut("postgresql") {
        postgresql.entry("bin_dir").or_insert_with(|| Value::String(String::new()));
    }
    tree
}
