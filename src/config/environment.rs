//! The `PATRONI_*` variables: their names, the keys they set and how their values are parsed.

use super::keys::{self, Form, Key, citus, consul, etcd, exhibitor, kubernetes, zookeeper};
use super::loose::{parse_bool, parse_int};
use super::yaml;
use serde_json::{Map, Value};

pub const PREFIX: &str = "PATRONI_";
/// Holds a complete configuration as YAML.
pub const CONFIGURATION: &str = "PATRONI_CONFIGURATION";

/// The process environment. Variables that are not valid UTF-8 are skipped, except those that could set a key: these
/// keep U+FFFD in their value so that a warning can name them.
pub fn text_variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        let is_named = name.starts_with(PREFIX) && name != CONFIGURATION;
        let text = value
            .into_string()
            .or_else(|value| if is_named { Ok(value.to_string_lossy().into_owned()) } else { Err(()) });
        Some((name, text.ok()?))
    })
}

/// Marks invalid UTF-8.
const NO_TEXT: char = char::REPLACEMENT_CHARACTER;

/// A parsed variable.
#[derive(Clone, PartialEq)]
pub struct Setting {
    pub variable: String,
    /// The path of the key.
    pub path: Vec<String>,
    pub value: Value,
}

impl Setting {
    /// A tree that contains only this setting.
    #[must_use]
    pub fn tree(&self) -> Map<String, Value> {
        let nested = self
            .path
            .iter()
            .rev()
            .fold(self.value.clone(), |value, key| Value::Object(std::iter::once((key.clone(), value)).collect()));
        match nested {
            Value::Object(map) => map,
            _ => Map::new(),
        }
    }
}

/// Sections whose variables do not begin with the section's name.
const PREFIXES: [(&str, &str); 6] = [
    ("restapi.authentication", "restapi"),
    ("ctl.authentication", "ctl"),
    ("postgresql.bin_name", "postgresql_bin"),
    ("postgresql.authentication.superuser", "superuser"),
    ("postgresql.authentication.replication", "replication"),
    ("postgresql.authentication.rewind", "rewind"),
];

/// Sections whose variables Patroni reads for any other name, too: `PATRONI_<NAME>_<KEY>`.
const FOR_ANY_NAME: [&[Key]; 6] =
    [consul::KEYS, etcd::KEYS, exhibitor::KEYS, kubernetes::KEYS, zookeeper::KEYS, citus::KEYS];

/// Aliases: legacy names, and one that appears only in Patroni's manual. If both are set, the second name wins.
const OTHER_NAMES: [(&str, &str); 4] = [
    ("LOGLEVEL", "LOG_LEVEL"),
    ("LOGFORMAT", "LOG_FORMAT"),
    ("LOG_DATEFMT", "LOG_DATEFORMAT"),
    ("POSTGRESQL_BIN_IS_READY", "POSTGRESQL_BIN_PG_ISREADY"),
];

/// The variable of the key with this path.
#[must_use]
pub fn variable(path: &[&str]) -> String {
    let (key, section) = path.split_last().unwrap_or((&"", &[]));
    let section = section.join(".");
    let prefix = PREFIXES.iter().find(|(other, _)| *other == section).map_or(section.as_str(), |(_, prefix)| prefix);
    let separator = if prefix.is_empty() { "" } else { "_" };
    format!("{PREFIX}{}", format!("{prefix}{separator}{key}").to_uppercase())
}

/// Whether the agent reads this variable. Such variables may hold passwords, so child processes must not inherit them.
#[must_use]
pub fn is_read(variable: &str) -> bool {
    variable == CONFIGURATION || place(variable).is_some() || other_name(variable).is_some()
}

/// Returns the settings and a warning for each invalid variable. An empty variable counts as unset.
pub fn read<I>(variables: I) -> (Vec<Setting>, Vec<String>)
where
    I: IntoIterator<Item = (String, String)>,
{
    let mut variables: Vec<(String, String)> =
        variables.into_iter().filter(|(name, value)| name.starts_with(PREFIX) && !value.is_empty()).collect();
    variables.sort();
    let mut settings = Vec::new();
    let mut warnings = Vec::new();
    for (variable, text) in &variables {
        let name = match other_name(variable) {
            Some(new) if variables.iter().any(|(other, _)| *other == new) => continue,
            Some(new) => new,
            None => variable.clone(),
        };
        let Some((path, form)) = place(&name) else { continue };
        if text.contains(NO_TEXT) {
            warnings.push(format!("environment variable {variable} is ignored: it is not UTF-8"));
            continue;
        }
        match parse(text, form) {
            Ok(Some(value)) => settings.push(Setting { variable: variable.clone(), path, value }),
            Ok(None) => {}
            Err(reason) => warnings.push(format!("environment variable {variable} is ignored: {reason}")),
        }
    }
    (settings, warnings)
}

fn other_name(variable: &str) -> Option<String> {
    let name = variable.strip_prefix(PREFIX)?;
    OTHER_NAMES.iter().find(|(other, _)| *other == name).map(|(_, new)| format!("{PREFIX}{new}"))
}

/// The path of the key that a variable sets, and how its value is parsed.
fn place(variable: &str) -> Option<(Vec<String>, Form)> {
    let name = variable.strip_prefix(PREFIX)?;
    let mut found = None;
    keys::visit(|path, row| {
        if let Some(form) = row.variable
            && is_end(name, row.name)
            && self::variable(path) == variable
        {
            found = Some((path.iter().map(|key| (*key).to_owned()).collect(), form));
        }
    });
    found.or_else(|| of_any_name(name))
}

/// Whether the variable name ends with the key, ignoring case.
fn is_end(name: &str, key: &str) -> bool {
    let end = name.len().checked_sub(key.len()).and_then(|start| name.get(start..));
    end.is_some_and(|end| end.eq_ignore_ascii_case(key))
}

fn of_any_name(name: &str) -> Option<(Vec<String>, Form)> {
    let (section, key) = name.split_once('_')?;
    let has_keys_of_its_own = matches!(section, "" | "CITUS" | "SUPERUSER" | "REPLICATION" | "REWIND");
    if has_keys_of_its_own || matches!(key, "USERNAME" | "PASSWORD") {
        return None;
    }
    let row = FOR_ANY_NAME.iter().copied().flatten().find(|row| row.name.to_uppercase() == key)?;
    // `group` is an integer only in the `citus` section.
    let form = if key == "GROUP" { Form::Text } else { row.variable? };
    Some((vec![section.to_lowercase(), key.to_lowercase()], form))
}

fn parse(text: &str, form: Form) -> Result<Option<Value>, String> {
    let string = || Value::String(text.to_owned());
    match form {
        Form::Text => Ok(Some(string())),
        Form::Flag => parse_bool(&string()).map(|flag| Some(Value::Bool(flag))).ok_or("it is not a boolean".into()),
        Form::Integer => {
            parse_int(&string(), None).map(|number| Some(number.into())).ok_or("it is not an integer".into())
        }
        Form::List => list(text).map(Some),
        Form::Dict => {
            let braced = if text.trim_start().starts_with('{') { text.to_owned() } else { format!("{{{text}}}") };
            yaml_value(&braced).map(|value| value.is_object().then_some(value))
        }
        Form::LogFormat if names_a_field(text) => Ok(Some(string())),
        Form::LogFormat => list(text).map(Some),
    }
}

/// Whether the string contains a field such as `%(message)`.
fn names_a_field(text: &str) -> bool {
    text.match_indices("%(").any(|(at, _)| {
        let rest = text.get(at + 2..).unwrap_or("");
        rest.find(')').is_some_and(|end| {
            end > 0 && rest.chars().take_while(|c| *c != ')').all(|c| c.is_alphanumeric() || c == '_')
        })
    })
}

fn list(text: &str) -> Result<Value, String> {
    // The bracket of a quoted IPv6 address does not begin a list.
    let is_quoted = text.contains("'[") || text.contains("\"[");
    if text.trim_start().starts_with(['-', '[']) || text.contains('[') && !is_quoted {
        yaml_value(text)
    } else {
        yaml_value(&format!("[{text}]"))
    }
}

fn yaml_value(text: &str) -> Result<Value, String> {
    yaml::load(text, "its value").map_err(|error| error.to_string())
}
