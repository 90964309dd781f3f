//! PostgreSQL parameters: which ones the cluster controls, their bounds and defaults, and how the layers are merged.

use super::loose::parse_int;
use super::python;
use crate::types::PgVersion;
use crate::types::quantity::parse_server_bool;
use indexmap::IndexMap;
use serde_json::{Map, Value, json};

/// An ordered map of parameters. Names are case-insensitive, as in PostgreSQL.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Parameters(IndexMap<String, (String, Value)>);

impl Parameters {
    pub fn insert(&mut self, name: &str, value: Value) {
        self.0.insert(name.to_ascii_lowercase(), (name.to_owned(), value));
    }

    /// Restores numbers to their written form. YAML reads `12:34:56` as a base-60 number; PostgreSQL does not.
    pub fn with_written(mut self, written: &Self) -> Self {
        for (key, (_, value)) in self.0.iter_mut().filter(|(_, (_, value))| value.is_number()) {
            // Only YAML accepts 1_000.
            if let Some((_, Value::String(text))) = written.0.get(key)
                && !text.contains('_')
            {
                *value = Value::String(text.clone());
            }
        }
        self
    }

    pub fn entries(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.0.values().map(|(name, value)| (name, value))
    }
}

/// The valid values of a controlled parameter.
#[derive(Clone, Copy)]
enum Check {
    /// Only the agent sets it.
    Never,
    WalLevel,
    True,
    Boolean,
    AtLeast(i64, Option<&'static str>),
}

struct Controlled {
    name: &'static str,
    default: Option<&'static str>,
    check: Check,
    since: u32,
}

const fn controlled(name: &'static str, default: Option<&'static str>, check: Check, since: u32) -> Controlled {
    Controlled { name, default, check, since }
}

/// These can only be set dynamically. They are passed on the command line in this order, so ALTER SYSTEM cannot change
/// them. The two WAL retention parameters are written to the file instead.
const CONTROLLED: [Controlled; 15] = [
    controlled("listen_addresses", None, Check::Never, 90_100),
    controlled("port", None, Check::Never, 90_100),
    controlled("cluster_name", None, Check::Never, 90_500),
    controlled("wal_level", Some("hot_standby"), Check::WalLevel, 90_100),
    controlled("hot_standby", Some("on"), Check::True, 90_100),
    controlled("max_connections", Some("100"), Check::AtLeast(25, None), 90_100),
    controlled("max_wal_senders", Some("10"), Check::AtLeast(3, None), 90_100),
    controlled("wal_keep_segments", Some("8"), Check::AtLeast(1, None), 90_100),
    controlled("wal_keep_size", Some("128MB"), Check::AtLeast(16, Some("MB")), 130_000),
    controlled("max_prepared_transactions", Some("0"), Check::AtLeast(0, None), 90_100),
    controlled("max_locks_per_transaction", Some("64"), Check::AtLeast(32, None), 90_100),
    controlled("track_commit_timestamp", Some("off"), Check::Boolean, 90_500),
    controlled("max_replication_slots", Some("10"), Check::AtLeast(4, None), 90_400),
    controlled("max_worker_processes", Some("8"), Check::AtLeast(2, None), 90_400),
    controlled("wal_log_hints", Some("on"), Check::Boolean, 90_400),
];

const KEPT_WAL: [&str; 2] = ["wal_keep_segments", "wal_keep_size"];
pub const MAX_LOCKS: &str = "max_locks_per_transaction";

/// The default of [`MAX_LOCKS`]. From 19 on, PostgreSQL needs twice the value for as many locks.
#[must_use]
pub fn default_max_locks(version: Option<PgVersion>) -> u32 {
    if version.is_some_and(|version| version.at_least(190_000)) { 128 } else { 64 }
}

/// These get their defaults when the version is known.
fn depends_on_version(name: &str) -> bool {
    KEPT_WAL.contains(&name) || name == MAX_LOCKS
}

/// Recovery settings. They may be set in `recovery_conf` or in `parameters`; `parameters` wins.
pub const RECOVERY_PARAMETERS: [&str; 18] = [
    "archive_cleanup_command",
    "pause_at_recovery_target",
    "primary_conninfo",
    "primary_slot_name",
    "promote_trigger_file",
    "recovery_end_command",
    "recovery_min_apply_delay",
    "recovery_target",
    "recovery_target_action",
    "recovery_target_inclusive",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_timeline",
    "recovery_target_xid",
    "restore_command",
    "standby_mode",
    "trigger_file",
];

/// The sections of `postgresql` that hold server parameters, whose names may contain dots.
pub const SECTIONS: [&str; 5] =
    ["parameters", "parameters_primary", "parameters_replica", "parameters_standby_leader", "recovery_conf"];

/// Accepts the names that postgresql.conf can have. Any other would set another parameter, or keep the server from
/// reading the file.
///
/// # Errors
/// The name, escaped, and the rule.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_letter = |c: char| c.is_ascii_alphabetic() || c == '_' || !c.is_ascii();
    let is_word = |word: &str| word.starts_with(is_letter) && word.chars().all(|c| is_letter(c) || c.is_ascii_digit());
    // The server skips white space around a name.
    if name.trim_start_matches([' ', '\t', '\r', '\n']).trim_end_matches([' ', '\t', '\r']).splitn(2, '.').all(is_word)
    {
        return Ok(());
    }
    Err(format!(
        "\"{}\" is not the name of a parameter; use only letters, digits and underscores, at most one dot, and no \
         digit at the start or after the dot",
        name.escape_debug()
    ))
}

/// Checks the names that a change of the dynamic configuration adds. A stored one must not prevent other changes.
///
/// # Errors
/// See [`check_name`].
pub fn check_new_names(before: &Map<String, Value>, after: &Map<String, Value>) -> Result<(), String> {
    fn below<'d>(data: &'d Map<String, Value>, section: &str) -> Option<&'d Map<String, Value>> {
        data.get("postgresql")?.get(section)?.as_object()
    }
    for section in SECTIONS {
        for (name, _) in below(after, section).into_iter().flatten().filter(|(_, value)| !value.is_null()) {
            if below(before, section).is_none_or(|stored| !stored.contains_key(name)) {
                check_name(name).map_err(|reason| format!("postgresql.{section}: {reason}"))?;
            }
        }
    }
    Ok(())
}

fn find(name: &str) -> Option<&'static Controlled> {
    CONTROLLED.iter().find(|parameter| parameter.name.eq_ignore_ascii_case(name))
}

/// Whether only the dynamic configuration or the agent can set the parameter.
#[must_use]
pub fn is_controlled(name: &str) -> bool {
    find(name).is_some()
}

/// The defaults of the controlled parameters for a generated `bootstrap.dcs`, with numbers as numbers. Omits the two
/// WAL retention parameters, because each version has only one of them.
#[must_use]
pub fn defaults() -> Map<String, Value> {
    let stated = CONTROLLED.iter().filter(|parameter| !KEPT_WAL.contains(&parameter.name));
    stated
        .filter_map(|parameter| {
            let text = parameter.default?;
            let value = text.parse::<i64>().map_or_else(|_| json!(text), |number| json!(number));
            Some((parameter.name.to_owned(), value))
        })
        .collect()
}

/// Whether this is the agent's default for a controlled parameter, and PostgreSQL's too.
#[must_use]
pub fn is_server_default(name: &str, value: &str) -> bool {
    match name {
        "wal_level" => value == "replica",
        "port" => value == "5432",
        _ => !name.starts_with("wal_") && find(name).is_some_and(|parameter| parameter.default == Some(value)),
    }
}

pub fn controlled_names() -> impl Iterator<Item = &'static str> {
    CONTROLLED.iter().map(|parameter| parameter.name)
}

#[must_use]
pub fn is_recovery(name: &str) -> bool {
    RECOVERY_PARAMETERS.iter().any(|known| known.eq_ignore_ascii_case(name))
}

/// Merges the defaults, the valid dynamic values, and the local values of uncontrolled parameters. Null removes a
/// parameter.
pub(super) fn merge(
    dynamic: Option<&Map<String, Value>>,
    local: Option<&Map<String, Value>>,
    warnings: &mut Vec<String>,
) -> Parameters {
    let mut merged = Parameters::default();
    for parameter in &CONTROLLED {
        if let (Some(default), false) = (parameter.default, depends_on_version(parameter.name)) {
            merged.insert(parameter.name, json!(default));
        }
    }
    for (name, value) in dynamic.into_iter().flatten() {
        match find(name) {
            None => merged.insert(name, value.clone()),
            Some(parameter) => match checked(parameter, value) {
                Some(value) => merged.insert(name, value),
                None => warnings.push(format!(
                    "postgresql parameter {name}={} failed validation, defaulting to {}",
                    python::text(value),
                    parameter.default.unwrap_or("None")
                )),
            },
        }
    }
    for (name, value) in local.into_iter().flatten() {
        if find(name).is_none() {
            merged.insert(name, value.clone());
        }
    }
    merged
}

/// Why this dynamic value of a controlled parameter is ignored, if it is.
#[must_use]
pub fn complaint(name: &str, value: &Value) -> Option<String> {
    let mut warnings = Vec::new();
    merge(Some(&Map::from_iter([(name.to_owned(), value.clone())])), None, &mut warnings);
    warnings.pop()
}

fn checked(parameter: &Controlled, value: &Value) -> Option<Value> {
    let accepted = || Some(value.clone());
    match parameter.check {
        Check::Never => None,
        Check::True => parse_server_bool(&python::text(value)).filter(|flag| *flag).and_then(|_| accepted()),
        Check::Boolean => parse_server_bool(&python::text(value)).and_then(|_| accepted()),
        Check::WalLevel => {
            let known =
                |text: &str| ["hot_standby", "replica", "logical"].iter().any(|level| level.eq_ignore_ascii_case(text));
            value.as_str().filter(|text| known(text)).and_then(|_| accepted())
        }
        Check::AtLeast(minimum, unit) => {
            parse_int(value, unit).filter(|number| *number >= minimum)?;
            parse_int(value, None).map_or_else(accepted, |number| Some(json!(number)))
        }
    }
}

/// A value as PostgreSQL spells it: booleans are on and off. `None` for null, lists and mappings.
#[must_use]
pub fn spelled(value: &Value) -> Option<String> {
    match value {
        Value::Bool(flag) => Some(if *flag { "on" } else { "off" }.into()),
        Value::String(text) => Some(text.clone()),
        Value::Number(_) => Some(python::text(value)),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// The first version that has a controlled parameter; `None` for any other parameter.
#[must_use]
pub fn first_version(name: &str) -> Option<PgVersion> {
    find(name).map(|parameter| PgVersion(parameter.since))
}

/// The parameters on the postmaster's command line, in Patroni's order. `pg_settings` never shows a file change to one
/// of them as pending a restart.
pub fn on_command_line() -> impl Iterator<Item = &'static str> {
    CONTROLLED.iter().map(|parameter| parameter.name).filter(|name| !KEPT_WAL.contains(name))
}

/// Parameters that the agent reads.
const LOOKED_AT: [&str; 6] = [
    "hba_file",
    "ident_file",
    "unix_socket_directories",
    "stats_temp_directory",
    "synchronous_standby_names",
    "hot_standby_feedback",
];

/// Lower-cases the names that the agent reads. Other names keep their case, which PostgreSQL ignores.
pub(super) fn canonical(name: String) -> String {
    let folded = name.to_ascii_lowercase();
    let known = is_controlled(&folded) || is_recovery(&folded) || LOOKED_AT.contains(&folded.as_str());
    if known { folded } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(dynamic: Value, local: Value) -> (IndexMap<String, String>, Vec<String>) {
        let mut warnings = Vec::new();
        let parameters = merge(dynamic.as_object(), local.as_object(), &mut warnings);
        let spelled = parameters.entries().filter_map(|(n, v)| Some((canonical(n.clone()), spelled(v)?))).collect();
        (spelled, warnings)
    }

    #[test]
    fn without_settings_there_are_defaults() {
        let (parameters, _) = merged(json!({}), json!({}));
        let wanted = [
            ("wal_level", "hot_standby"),
            ("hot_standby", "on"),
            ("max_connections", "100"),
            ("max_wal_senders", "10"),
            ("max_prepared_transactions", "0"),
            ("track_commit_timestamp", "off"),
            ("max_replication_slots", "10"),
            ("max_worker_processes", "8"),
            ("wal_log_hints", "on"),
        ];
        let wanted: Vec<_> = wanted.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        assert_eq!(parameters.into_iter().collect::<Vec<_>>(), wanted);
    }

    /// A value below the minimum falls back to the default, with Patroni's warning.
    #[test]
    fn dynamic_values_stay_within_bounds() {
        for (name, value, wanted) in [
            ("max_connections", json!(25), Some("25")),
            ("max_connections", json!("30"), Some("30")),
            ("max_connections", json!(24), None),
            ("max_wal_senders", json!(3), Some("3")),
            ("max_wal_senders", json!(2), None),
            ("wal_keep_segments", json!(1), Some("1")),
            ("wal_keep_segments", json!(0), None),
            ("wal_keep_size", json!("16MB"), Some("16MB")),
            ("wal_keep_size", json!("1GB"), Some("1GB")),
            ("wal_keep_size", json!("8MB"), None),
            ("wal_keep_size", json!(32), Some("32")),
            ("max_prepared_transactions", json!(0), Some("0")),
            ("max_locks_per_transaction", json!(31), None),
            ("max_replication_slots", json!(3), None),
            ("max_worker_processes", json!(1), None),
            ("max_worker_processes", json!("many"), None),
            ("wal_level", json!("logical"), Some("logical")),
            ("wal_level", json!("minimal"), None),
            ("hot_standby", json!(true), Some("on")),
            ("hot_standby", json!("off"), None),
            ("wal_log_hints", json!("off"), Some("off")),
            ("wal_log_hints", json!("maybe"), None),
            ("track_commit_timestamp", json!(true), Some("on")),
            ("port", json!(5555), None),
            ("cluster_name", json!("x"), None),
            ("listen_addresses", json!("*"), None),
        ] {
            let (parameters, warnings) = merged(json!({name: value}), json!({}));
            let default = find(name).unwrap().default.unwrap_or("None");
            let fallback = if depends_on_version(name) { None } else { find(name).unwrap().default };
            assert_eq!(parameters.get(name).map(String::as_str), wanted.or(fallback), "{name}");
            let text = format!(
                "postgresql parameter {name}={} failed validation, defaulting to {default}",
                python::text(&value)
            );
            assert_eq!(warnings, if wanted.is_some() { vec![] } else { vec![text] }, "{name}");
        }
    }

    #[test]
    fn a_name_is_what_the_file_of_the_server_can_have() {
        for name in ["work_mem", "DateStyle", "pg_stat_statements.track_utility", "_a1._2", "größe.maß", " my.x "] {
            assert_eq!(check_name(name), Ok(()), "{name}");
        }
        for name in
            ["", "a.b.c", "my.bad name", "my.x = 1\nwork_mem", "my.x\n", "a.", ".a", "a.1", "1a.b", "a.b$", "a-b.c"]
        {
            assert!(check_name(name).is_err_and(|reason| !reason.contains('\n')), "{name}");
        }
        let with = |parameters| json!({"postgresql": {"parameters_replica": parameters}}).as_object().cloned().unwrap();
        let stored = with(json!({"a.b.c": 1}));
        assert!(check_new_names(&Map::new(), &stored).is_err());
        assert_eq!(check_new_names(&stored, &with(json!({"a.b.c": 2, "a.b": 1, "a b": null}))), Ok(()));
    }

    #[test]
    fn local_values_win_unless_controlled() {
        let (parameters, warnings) = merged(
            json!({"Work_Mem": "1MB", "max_connections": 50, "archive_mode": "on"}),
            json!({"work_mem": "2MB", "MAX_CONNECTIONS": 500, "archive_mode": null, "fsync": true}),
        );
        assert_eq!(parameters.get("work_mem").map(String::as_str), Some("2MB"));
        assert_eq!(parameters.get("Work_Mem"), None);
        assert_eq!(parameters.get("max_connections").map(String::as_str), Some("50"));
        assert_eq!(parameters.get("archive_mode"), None);
        assert_eq!(parameters.get("fsync").map(String::as_str), Some("on"));
        assert_eq!(warnings, Vec::<String>::new());
    }
}
