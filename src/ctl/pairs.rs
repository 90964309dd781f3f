//! Applies `path.to.key=value` arguments to the dynamic configuration.

use super::CtlError;
use crate::config::parameters::spelled;
use crate::config::parameters::{SECTIONS, check_new_names};
use crate::config::yaml;
use crate::postgres::configuration::catalogue;
use serde_json::{Map, Value};

/// Keys of `standby_cluster` that become recovery parameters.
const STANDBY_CLUSTER: [&str; 3] = ["restore_command", "archive_cleanup_command", "recovery_min_apply_delay"];
/// Parameters that list identifiers, where double quotes are part of the value.
const LISTS_OF_NAMES: [&str; 3] = ["search_path", "synchronous_standby_names", "temp_tablespaces"];

/// Applies `path.to.key=value` pairs. Values are YAML, and null removes a key. Parent sections are created as needed
/// and removed when empty. Server parameters are taken literally: see [`parameter`].
///
/// # Errors
/// A pair has no `=`, or a value is invalid YAML.
pub fn apply<'a>(data: &mut Map<String, Value>, pairs: impl IntoIterator<Item = &'a str>) -> Result<(), CtlError> {
    for pair in pairs {
        let wrong = || CtlError::message(format!("Invalid parameter setting {pair}"));
        let (path, text) = pair.split_once('=').ok_or_else(wrong)?;
        let path = keys(path.trim());
        let value = match path.as_slice() {
            ["postgresql", section, name] if SECTIONS.contains(section) => parameter(name, text),
            ["standby_cluster", name] if STANDBY_CLUSTER.contains(name) => parameter(name, text),
            _ => yaml::load(text, pair).map_err(|e| CtlError::message(format!("{e}")))?,
        };
        set(data, &path, value);
    }
    Ok(())
}

fn keys(path: &str) -> Vec<&str> {
    let parameter = path.strip_prefix("postgresql.").and_then(|rest| rest.split_once('.'));
    match parameter {
        Some((section, name)) if SECTIONS.contains(&section) => vec!["postgresql", section, name],
        _ => path.split('.').collect(),
    }
}

/// The value of a server parameter, taken literally instead of as YAML. An empty value or `null` removes it. Quotes
/// around the entire value are removed, as in postgresql.conf. A number, `on` or `off` is stored with its type if that
/// preserves its spelling.
fn parameter(name: &str, text: &str) -> Value {
    let text = text.trim_start();
    if matches!(text.trim_end(), "" | "~" | "null" | "Null" | "NULL") {
        return Value::Null;
    }
    let read = yaml::load(text, name).unwrap_or_default();
    // Spaces and comments are insignificant in numbers, booleans and enumerations.
    let typed = catalogue::kind(name).is_some_and(|kind| kind != "string");
    let literal = if typed { text.trim_end() } else { text };
    let keeps = match &read {
        Value::String(_) => typed || is_quoted(name, text.trim_end()),
        Value::Bool(_) if typed => true,
        scalar => spelled(scalar).is_some_and(|spelling| spelling == literal),
    };
    if keeps { read } else { Value::String(literal.to_owned()) }
}

/// Whether the quotes around a YAML scalar are delimiters and not part of the value.
fn is_quoted(name: &str, text: &str) -> bool {
    let within = |quote| text.len() > 1 && text.starts_with(quote) && text.ends_with(quote);
    within('\'') || within('"') && !LISTS_OF_NAMES.iter().any(|list| list.eq_ignore_ascii_case(name))
}

fn set(data: &mut Map<String, Value>, path: &[&str], value: Value) {
    match path {
        [] => {}
        [key] if value.is_null() => drop(data.shift_remove(*key)),
        [key] => drop(data.insert((*key).to_owned(), value)),
        [key, rest @ ..] => {
            let below = data.entry((*key).to_owned()).or_insert(Value::Null);
            if !below.is_object() {
                *below = Value::Object(Map::new());
            }
            if let Some(map) = below.as_object_mut() {
                set(map, rest, value);
                if map.is_empty() {
                    data.shift_remove(*key);
                }
            }
        }
    }
}

/// Restores the written form of server parameters that YAML parsed as different numbers.
pub fn restore_parameters(data: &mut Map<String, Value>, written: &Map<String, Value>) {
    let (Some(Value::Object(sections)), Some(written)) = (data.get_mut("postgresql"), written.get("postgresql")) else {
        return;
    };
    for (section, parameters) in sections.iter_mut().filter(|(section, _)| SECTIONS.contains(&section.as_str())) {
        for (name, value) in parameters.as_object_mut().into_iter().flatten().filter(|(_, value)| value.is_number()) {
            let text = written.get(section).and_then(|parameters| parameters.get(name)).and_then(Value::as_str);
            // Only YAML accepts 1_000.
            if let Some(text) = text.filter(|text| !text.contains('_')) {
                *value = Value::String(text.to_owned());
            }
        }
    }
}

/// Rejects invalid names of server parameters, and lists and mappings as their values, unless `before` has them.
///
/// # Errors
/// The message names the first such parameter.
pub fn check_parameters(before: &Map<String, Value>, after: &Map<String, Value>) -> Result<(), CtlError> {
    check_new_names(before, after).map_err(CtlError::Message)?;
    let below = |data: &Map<String, Value>, section| {
        data.get("postgresql").and_then(|pg| pg.get(section)).and_then(Value::as_object).cloned().unwrap_or_default()
    };
    for section in SECTIONS {
        let former = below(before, section);
        for (name, value) in below(after, section) {
            if (value.is_array() || value.is_object()) && former.get(&name) != Some(&value) {
                let kind = if value.is_array() { "a list" } else { "a mapping" };
                return Err(CtlError::message(format!(
                    "postgresql.{section}.{name} would be {kind}, which is not a valid parameter value: put it in quotes"
                )));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pairs(before: Value, pairs: &[&str]) -> Result<Value, String> {
        let mut data = before.as_object().cloned().unwrap();
        apply(&mut data, pairs.iter().copied()).map_err(|e| e.to_string())?;
        Ok(Value::Object(data))
    }

    #[test]
    fn pairs_are_applied() {
        for (before, change, after) in [
            (json!({"ttl": 30}), "ttl=20", json!({"ttl": 20})),
            (json!({"ttl": 30}), "ttl=", json!({})),
            (json!({"ttl": 30}), "ttl=null", json!({})),
            (json!({}), "a.b.c=on", json!({"a": {"b": {"c": true}}})),
            (json!({"a": {"b": 1}}), "a.b=null", json!({})),
            (json!({"a": 1}), "a.b=x", json!({"a": {"b": "x"}})),
            (
                json!({}),
                "postgresql.parameters.auto_explain.log_analyze=on",
                json!({"postgresql": {"parameters": {"auto_explain.log_analyze": true}}}),
            ),
            (
                json!({}),
                "postgresql.parameters_replica.pg_stat_statements.max=100",
                json!({"postgresql": {"parameters_replica": {"pg_stat_statements.max": 100}}}),
            ),
            (json!({}), "a=[1, {b: c}]", json!({"a": [1, {"b": "c"}]})),
            (json!({}), "a=b=c", json!({"a": "b=c"})),
            (
                json!({}),
                "standby_cluster.restore_command=[ -f /a/%f ] && cp /a/%f %p",
                json!({"standby_cluster": {"restore_command": "[ -f /a/%f ] && cp /a/%f %p"}}),
            ),
        ] {
            assert_eq!(pairs(before, &[change]), Ok(after), "{change}");
        }
        assert_eq!(pairs(json!({}), &["ttl"]), Err("Invalid parameter setting ttl".into()));
        assert!(pairs(json!({}), &["a=["]).is_err());
    }

    #[test]
    fn the_text_is_the_value_of_a_parameter() {
        for (name, text, value) in [
            ("archive_command", "curl -H X-Key: abc -T %p http://archive/%f", None),
            ("archive_command", "[ -f x ] && cp %p /a/%f", None),
            ("archive_command", "cp %p /a/%f # nightly", None),
            ("archive_command", "true", None),
            ("archive_command", "{ test ! -f /a/%f; }", None),
            ("archive_command", "'/opt/my tools/archive' '%p'", None),
            ("archive_command", "& x", None),
            ("restore_command", "*anchor", None),
            ("log_line_prefix", "%m [%p] ", None),
            ("log_line_prefix", "'%m [%p] '", Some(json!("%m [%p] "))),
            ("log_line_prefix", "\" %m\"", Some(json!(" %m"))),
            ("log_line_prefix", "''", Some(json!(""))),
            ("search_path", "\"$user\", public", None),
            ("search_path", "\"Mine\"", None),
            ("search_path", "'\"$user\", public'", Some(json!("\"$user\", public"))),
            ("recovery_target_name", "0100", None),
            ("recovery_target_time", "12:34:56", None),
            ("recovery_target_time", "2026-01-02 03:04:05+01", None),
            ("cluster.version", "1.10", None),
            ("log_file_mode", "0600", None),
            ("recovery_target_xid", "0x10", None),
            ("work_mem", "8MB", None),
            ("work_mem", " 8MB # more", Some(json!("8MB"))),
            ("max_connections", " 100 ", Some(json!(100))),
            ("checkpoint_completion_target", "0.9", Some(json!(0.9))),
            ("wal_level", " logical ", Some(json!("logical"))),
            ("hot_standby", "on", Some(json!(true))),
            ("fsync", "no", Some(json!(false))),
            ("auto_explain.log_analyze", "off", Some(json!(false))),
            ("auto_explain.log_analyze", "true", None),
            ("work_mem", "", Some(json!(null))),
            ("work_mem", "null", Some(json!(null))),
        ] {
            assert_eq!(parameter(name, text), value.unwrap_or_else(|| json!(text)), "{name}={text}");
        }
    }

    #[test]
    fn a_parameter_is_neither_list_nor_mapping() {
        let with = |value: Value| json!({"postgresql": {"parameters": {"a": value}}}).as_object().cloned().unwrap();
        let (text, list) = (with(json!("x")), with(json!(["x"])));
        assert_eq!(check_parameters(&list, &text), Ok(()));
        assert_eq!(check_parameters(&list, &list), Ok(()), "an existing invalid value must not block other changes");
        let refusal = check_parameters(&text, &list).unwrap_err().to_string();
        assert!(refusal.starts_with("postgresql.parameters.a would be a list"), "{refusal}");
    }
}
