//! The operator's parameters for the scratch server of a restore or a verification.

use crate::config::parameters::check_name;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// With these, the server could archive, reach another server, use a member's files, stop at another point, leave
/// unflushed data, or write a log that the agent cannot read. A final `*` matches any rest.
const RESERVED: &str = "archive_* autovacuum config_file data_directory event_triggers external_pid_file fsync \
    full_page_writes hba_file hot_standby huge_pages ident_file include include_dir include_if_exists lc_messages \
    listen_addresses log_* logging_collector max_logical_replication_workers max_worker_processes port primary_* \
    promote_trigger_file recovery_end_command recovery_min_apply_delay recovery_target* restart_after_crash \
    restore_command sync_replication_slots synchronous_standby_names unix_socket_* wal_recycle";

/// The names are in lower case, and none is reserved.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ScratchParameters(BTreeMap<String, String>);

impl ScratchParameters {
    /// From the section `backup`.
    pub(super) fn of_section(section: &Map<String, Value>) -> Result<Self, String> {
        let mut parameters = Self::default();
        let result = match section.get("scratch_parameters") {
            None | Some(Value::Null) => Ok(()),
            Some(Value::Object(all)) => all.iter().try_for_each(|(name, value)| parameters.add(name, value)),
            Some(_) => Err("expected a mapping".to_owned()),
        };
        result.map(|()| parameters).map_err(|reason| format!("backup.scratch_parameters: {reason}"))
    }

    pub fn of_arguments(arguments: &[String]) -> Result<Self, String> {
        let mut parameters = Self::default();
        for argument in arguments {
            let (name, value) = argument.split_once('=').ok_or("--scratch-parameter needs NAME=VALUE")?;
            parameters.add(name, &value.into()).map_err(|reason| format!("--scratch-parameter: {reason}"))?;
        }
        Ok(parameters)
    }

    fn add(&mut self, name: &str, value: &Value) -> Result<(), String> {
        let name = name.trim().to_ascii_lowercase();
        check_name(&name)?;
        let text = match value {
            Value::Null => return Ok(()),
            // `edit-config --set` splits the name of an extension's parameter at its dot.
            Value::Object(all) => return all.iter().try_for_each(|(key, it)| self.add(&format!("{name}.{key}"), it)),
            Value::Array(_) => return Err(format!("{name} must have a single value")),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let matches = |it: &str| it.strip_suffix('*').map_or(it == name, |start| name.starts_with(start));
        if !name.contains('.') && RESERVED.split_whitespace().any(matches) {
            return Err(format!("{name} cannot be changed for a scratch server; remove it"));
        }
        self.0.insert(name, text);
        Ok(())
    }

    #[must_use]
    pub fn values(&self) -> &BTreeMap<String, String> {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn names_are_normalized() {
        let section = json!({"scratch_parameters": {"Work_Mem": 64, "a": {"b": true}, "c.d": "", "port": null}});
        let parameters = ScratchParameters::of_section(section.as_object().unwrap()).unwrap();
        assert_eq!(json!(parameters.values()), json!({"work_mem": "64", "a.b": "true", "c.d": ""}));
    }

    #[test]
    fn reserved_and_malformed_names_are_refused() {
        for text in
            ["Archive_Library=x", "include=/x", "data_directory=/x", "a 1\nport=1", "=1", "a.=1", "a.b.c=1", "work_mem"]
        {
            assert!(ScratchParameters::of_arguments(&[text.to_owned()]).is_err(), "{text}");
        }
    }
}
