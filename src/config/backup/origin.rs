//! `bootstrap.from_backup`: the backup from which a new cluster gets its data.

use super::{Policy, ScratchParameters};
use crate::config::loose::{parse_bool, parse_int};
use crate::config::settings::Bootstrap;
use serde_json::{Map, Value};
use std::path::PathBuf;

const METHOD: &str = "from_backup";
const KEYS: [&str; 10] = [
    "continue",
    "repo",
    "stanza",
    "options",
    "secrets_file",
    "to",
    "timeline",
    "backup",
    "scratch_parameters",
    "force",
];

#[derive(Clone, Debug, PartialEq)]
pub struct Origin {
    /// Another cluster's repository. `None` with `continue`: the cluster is gone, and this one takes over its stanza.
    pub source: Option<Policy>,
    pub secrets_file: Option<PathBuf>,
    /// A time, as for `patronictl restore --to`.
    pub to: Option<String>,
    pub timeline: Option<u32>,
    /// A label, or the name of a kept backup.
    pub backup: Option<String>,
    pub scratch_parameters: ScratchParameters,
    /// The operator insists on a timeline that is superseded, or on a stanza that is in use.
    pub force: bool,
}

impl Origin {
    /// `None` for another method. A section of this name with a `command` is a custom method, as in Patroni.
    #[must_use]
    pub fn of(bootstrap: Option<&Bootstrap>) -> Option<Result<Self, String>> {
        let method =
            bootstrap?.method.as_ref().filter(|it| it.name == METHOD && !it.options.contains_key("command"))?;
        Some(Self::parse(&method.options).map_err(|reason| format!("bootstrap.{METHOD}: {reason}")))
    }

    fn parse(section: &Map<String, Value>) -> Result<Self, String> {
        // A misspelt target must not restore the latest data.
        if let Some(key) = section.keys().find(|key| !KEYS.contains(&key.as_str())) {
            return Err(format!("{} is not a key; use {}", key.escape_debug(), KEYS.join(", ")));
        }
        let given = |key: &str| section.get(key).filter(|value| !value.is_null() && **value != "");
        let text = |key: &str| given(key).map(crate::config::python::text);
        let continues = given("continue").map_or(Some(false), parse_bool).ok_or("continue must be a boolean")?;
        let number = |value| parse_int(value, None).and_then(|it| u32::try_from(it).ok()).filter(|it| *it > 0);
        let timeline =
            given("timeline").map(|it| number(it).ok_or("timeline must be a positive number")).transpose()?;
        let excluded = ["repo", "stanza", "options", "secrets_file", "to", "backup"];
        let source = match (continues, excluded.into_iter().find(|key| given(key).is_some())) {
            (true, Some(key)) => {
                return Err(format!("continue restores the latest data of the section backup, so it excludes {key}"));
            }
            (true, None) => None,
            (false, _) if given("repo").is_none() || given("stanza").is_none() => {
                return Err("set repo and stanza for a copy, or continue after the loss of the cluster".to_owned());
            }
            (false, _) => Some(Policy::parse(section, "")),
        };
        if let Some(problem) = source.iter().flat_map(|policy| &policy.problems).next() {
            return Err(problem.replace("backup.", ""));
        }
        Ok(Self {
            source,
            secrets_file: text("secrets_file").map(PathBuf::from),
            to: text("to"),
            timeline,
            backup: text("backup"),
            scratch_parameters: ScratchParameters::of_section(section)?,
            force: given("force").map_or(Some(false), parse_bool).ok_or("force must be a boolean")?,
        })
    }

    /// Fails if this repository of the new cluster is the stanza that it is copied from. A restore follows the highest
    /// timeline in a stanza, so the source would later be restored with the data of its copy.
    pub fn require_other_stanza(&self, own: &Policy) -> Result<(), String> {
        match self.source.as_ref().filter(|source| source.is_same_place(own)) {
            None => Ok(()),
            Some(source) => Err(format!(
                "a copy must not write to {}, which belongs to its source. Choose another backup.stanza; if the source \
                 is gone for good, use continue instead of repo and stanza",
                source.place()
            )),
        }
    }
}

/// Removes what would reach the repository or the clients of the cluster that was backed up, which may still exist.
#[must_use]
pub fn detached(mut saved: Map<String, Value>) -> Map<String, Value> {
    saved.shift_remove(crate::config::permanent_slots_key(&saved));
    let parameters = serde_json::json!({"archive_mode": "on", "archive_command": super::DISCARD, "archive_library": null, "restore_command": null});
    let change = serde_json::json!({"backup": null, "pause": null, "standby_cluster": null,
        "postgresql": {"parameters": parameters, "recovery_conf": null, "create_replica_methods": null}});
    crate::config::patch(&mut saved, change.as_object().unwrap_or(&Map::new()));
    let of_primary = saved.get_mut("postgresql").and_then(|it| it.get_mut("parameters_primary")?.as_object_mut());
    of_primary.into_iter().for_each(|parameters| parameters.retain(|name, _| !name.starts_with("archive_")));
    saved
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_unclear_source_is_refused() {
        for (section, expected) in [
            (json!({"continue": true, "timeline": 3, "to": ""}), ""),
            (json!({"repo": "/r", "stanza": "db", "to": "yesterday 9:30"}), ""),
            (json!({}), "set repo and stanza"),
            (json!({"repo": "/r"}), "set repo and stanza"),
            (json!({"continue": true, "to": "yesterday"}), "excludes to"),
            (json!({"continue": "yes", "repo": "/r"}), "excludes repo"),
            (json!({"repo": "/r", "stanza": "db", "time": "yesterday"}), "time is not a key"),
            (json!({"repo": "r", "stanza": "db"}), "repo must be an absolute path"),
        ] {
            let error = Origin::parse(section.as_object().unwrap()).err().unwrap_or_default();
            assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{section}: {error}");
        }
    }

    #[test]
    fn a_copy_may_share_the_repository_but_not_the_stanza() {
        let origin = Origin::parse(json!({"repo": "s3://b/prod/", "stanza": "db"}).as_object().unwrap()).unwrap();
        let own = |scope| Policy::parse(json!({"repo": "S3://b/prod"}).as_object().unwrap(), scope);
        assert_eq!(["db", "staging"].map(|scope| origin.require_other_stanza(&own(scope)).is_ok()), [false, true]);
    }
}
