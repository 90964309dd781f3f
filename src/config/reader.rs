//! Reads typed values from the merged tree. An invalid local value is an error that names the key, reason and source.
//! An invalid dynamic value, or one of a lenient key, is a warning and the default is used.

use super::keys::{self, Key, Rule};
use super::layers::Local;
use super::loose::{Count, Flag, Text, parse_bool};
use super::{python, yaml};
use crate::types::address::UrlParts;
use indexmap::IndexMap;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::cell::RefCell;
use std::path::PathBuf;

#[derive(Default)]
pub(super) struct Problems {
    pub errors: RefCell<Vec<String>>,
    pub warnings: RefCell<Vec<String>>,
}

/// A mapping of the tree with its path.
#[derive(Clone)]
pub struct Section<'a> {
    map: Option<&'a Map<String, Value>>,
    /// The corresponding mapping of [`Local::written`].
    written: Option<&'a Map<String, Value>>,
    path: Vec<String>,
    local: &'a Local,
    problems: &'a Problems,
}

impl<'a> Section<'a> {
    pub(super) fn root(map: &'a Map<String, Value>, local: &'a Local, problems: &'a Problems) -> Self {
        Self { map: Some(map), written: None, path: Vec::new(), local, problems }
    }

    /// Reads a standalone section and discards its problems.
    pub(super) fn alone<T>(
        name: &str,
        map: &Map<String, Value>,
        written: &Map<String, Value>,
        read: impl FnOnce(&Section<'_>) -> T,
    ) -> T {
        let (local, problems) = (Local::default(), Problems::default());
        let path = vec![name.to_owned()];
        read(&Section { map: Some(map), written: Some(written), path, local: &local, problems: &problems })
    }

    /// The mapping, and the written form of the values that YAML changed.
    pub(super) fn maps(&self) -> (Map<String, Value>, Map<String, Value>) {
        let map = self.map.cloned().unwrap_or_default();
        let misread =
            |(key, written): &(&String, &Value)| map.get(*key).is_some_and(|value| is_misread(written, value));
        let written = self.written.into_iter().flatten().filter(misread);
        let written = written.map(|(key, value)| (key.clone(), value.clone())).collect();
        (map, written)
    }

    /// The last component of the section's path.
    #[must_use]
    pub fn name(&self) -> &str {
        self.path.last().map_or("", String::as_str)
    }

    /// Sets the source of strings for the values that YAML parsed as different numbers.
    pub(super) fn with_written(self, written: &'a Map<String, Value>) -> Self {
        Self { written: Some(written), ..self }
    }

    /// The value under a key; null counts as absent.
    pub fn raw(&self, key: &str) -> Option<&'a Value> {
        self.map?.get(key).filter(|value| !value.is_null())
    }

    /// The value with its numbers as written, for callers that need strings.
    pub fn written(&self, key: &str) -> Option<&'a Value> {
        let value = self.raw(key)?;
        let Some(written) = self.written.and_then(|map| map.get(key)).filter(|written| is_misread(written, value))
        else {
            return Some(value);
        };
        let path = self.path_of(key);
        if keys::find(&path).is_some_and(|row| row.shared) {
            self.warn(misread(&path));
            return Some(value);
        }
        Some(written)
    }

    /// Warns, recursively, about numbers whose digits differ from what was written. The DCS and the log receive the
    /// parsed numbers.
    pub fn name_misread(&self) {
        let is_of_server = self.path.last().is_some_and(|section| section.starts_with("parameters"));
        for (key, value) in self.entries() {
            if value.is_object() {
                self.section(key).name_misread();
                continue;
            }
            let written = self.written.and_then(|map| map.get(key)).filter(|written| is_misread(written, value));
            // PostgreSQL reads 0600 as YAML does.
            if written.is_some_and(|written| !is_of_server || written.as_str().is_some_and(|text| text.contains(':'))) {
                self.warn(misread(&self.path_of(key)));
            }
        }
    }

    /// Whether the key is present but null or false in Python's sense.
    pub fn is_blank(&self, key: &str) -> bool {
        self.map.and_then(|map| map.get(key)).is_some_and(|value| !python::truth(value))
    }

    #[must_use]
    pub fn present(&self) -> bool {
        self.map.is_some()
    }

    pub fn entries(&self) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
        self.map.into_iter().flatten()
    }

    /// A typed value; `None` if it is absent or invalid.
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        let value = self.raw(key)?;
        // A non-string type may accept only the parsed number (1_000).
        match T::deserialize(self.written(key)?).or_else(|_| T::deserialize(value)) {
            Ok(typed) => Some(typed),
            // The REST API is not protected by a password that is `True` or `False`, so that one is refused below.
            Err(_) if key == "password" && value.is_boolean() && self.path_of(key).starts_with("postgresql.") => {
                let text = python::text(value);
                self.replace(key, "YAML reads it as a boolean: put it in quotes", "it is converted as in Patroni");
                T::deserialize(Value::String(text)).ok()
            }
            // serde's message would contain the password.
            Err(_) if key.contains("password") => {
                self.problem(key, "it is not a string: put it in quotes");
                None
            }
            Err(_) if self.means_unset(key) => None,
            Err(error) => {
                self.problem(key, &error.to_string());
                None
            }
        }
    }

    /// Templates write `''`, `false`, `[]` or `{}` for an unset key, and Patroni treats them as unset.
    fn means_unset(&self, key: &str) -> bool {
        // A name such as `no` is not meant as unset, and an empty `verify` must not disable verification.
        let needs_value = |row: &Key| row.shared || row.default == Some("true");
        self.is_blank(key) && !keys::find(&self.path_of(key)).is_some_and(needs_value)
    }

    pub fn required<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        let value = self.get(key);
        if value.is_none() && (self.raw(key).is_none() || self.means_unset(key)) {
            self.missing(key);
        }
        value
    }

    /// The section under a key. A value that is not a mapping is reported as a problem.
    pub fn section(&self, key: &str) -> Self {
        let value = self.raw(key);
        let map = value.and_then(Value::as_object);
        if map.is_none() && value.is_some_and(python::truth) {
            self.problem(key, "is not a dictionary");
        }
        let written = self.written.and_then(|written| written.get(key)).and_then(Value::as_object);
        Self { map, written, path: self.path_to(key), local: self.local, problems: self.problems }
    }

    /// A string; an empty one counts as absent.
    pub fn text(&self, key: &str) -> Option<String> {
        self.get::<Text>(key).map(|text| text.0).filter(|text| !text.is_empty())
    }

    /// A path; an empty one counts as absent.
    pub fn path(&self, key: &str) -> Option<PathBuf> {
        self.text(key).map(PathBuf::from)
    }

    /// A boolean; absent is false.
    pub fn flag(&self, key: &str) -> bool {
        self.get::<Flag>(key).is_some_and(|flag| flag.0)
    }

    /// A boolean that Patroni tests for truth, so that any other value that is not empty counts as true.
    pub fn truth(&self, key: &str) -> bool {
        let Some(value) = self.raw(key) else { return false };
        parse_bool(value).unwrap_or_else(|| {
            if python::truth(value) {
                self.replace(key, &format!("{} is not a boolean", python::repr(value)), "it counts as true");
            }
            python::truth(value)
        })
    }

    /// A string that should be `HOST[:PORT]`. The scheme and path of a URL are dropped with a warning.
    pub fn address(&self, key: &str) -> Option<String> {
        let text = self.text(key)?;
        let Some(UrlParts { address, .. }) = UrlParts::of(&text) else { return Some(text) };
        self.replace(key, "expected <HOST>:<PORT>, but got a URL", &format!("{address} is used"));
        Some(address.to_owned())
    }

    /// A typed value, or the default of the key's row.
    pub fn value_or_default<T: DeserializeOwned + Default>(&self, key: &str) -> T {
        self.get(key).or_else(|| self.default(key)).unwrap_or_default()
    }

    /// The string, or the default of the key's row.
    pub fn text_or_default(&self, key: &str) -> String {
        self.text(key).or_else(|| self.default::<Text>(key).map(|text| text.0)).unwrap_or_default()
    }

    /// The path, or the default of the key's row.
    pub fn path_or_default(&self, key: &str) -> PathBuf {
        PathBuf::from(self.text_or_default(key))
    }

    /// An integer within the bounds of the key's row, or the row's default if absent. A value out of range is a
    /// problem; a lenient key gets the nearest bound instead.
    pub fn number(&self, key: &str) -> Option<i64> {
        let Some(Count(number)) = self.get(key) else { return self.default::<Count>(key).map(|number| number.0) };
        let (min, max) = match self.row(key).map(|row| row.rule) {
            Some(Rule::Number { min, max, .. }) => (min.unwrap_or(i64::MIN), max.unwrap_or(i64::MAX)),
            _ => (i64::MIN, i64::MAX),
        };
        if (min..=max).contains(&number) {
            return Some(number);
        }
        let reason = format!("{number} is not between {min} and {max}");
        if self.is_lenient(key) {
            let nearest = number.clamp(min, max);
            self.replace(key, &reason, &format!("{nearest} is used"));
            return Some(nearest);
        }
        self.problem(key, &reason);
        None
    }

    /// The key's row. Every key read with a default or bounds has one.
    fn row(&self, key: &str) -> Option<&'static Key> {
        let row = keys::find(&self.path_of(key));
        debug_assert!(row.is_some(), "{} has no row", self.path_of(key));
        row
    }

    fn default<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        let text = self.row(key)?.default?;
        yaml::load(text, key).ok().and_then(|value| T::deserialize(value).ok())
    }

    /// All entries as strings; empty ones count as absent.
    pub fn texts(&self) -> IndexMap<String, String> {
        self.entries().filter_map(|(key, _)| Some((key.clone(), self.text(key)?))).collect()
    }

    pub fn missing(&self, key: &str) {
        self.problems.errors.borrow_mut().push(format!("{} is missing", self.path_of(key)));
    }

    /// Reports an invalid value: an error if it is local and the key is not lenient, otherwise a warning.
    pub fn problem(&self, key: &str, reason: &str) {
        match self.local.origin(&self.path_to(key)).filter(|_| !self.is_lenient(key)) {
            Some(origin) => {
                self.problems.errors.borrow_mut().push(format!("{}: {reason} (in {origin})", self.path_of(key)));
            }
            None => self.ignore(key, reason),
        }
    }

    /// Warns that the value of a key is not used.
    pub fn ignore(&self, key: &str, reason: &str) {
        self.replace(key, reason, "it is ignored");
    }

    /// Warns that the value of a key is not used. `instead` describes the fallback.
    pub fn replace(&self, key: &str, reason: &str, instead: &str) {
        let origin = self.local.origin(&self.path_to(key)).unwrap_or_else(|| "the dynamic configuration".to_owned());
        self.warn(format!("{}: {reason} (in {origin}); {instead}", self.path_of(key)));
    }

    /// Reports a TLS file for a connection without TLS. That is an error, unless the section turns TLS off explicitly.
    pub fn unused_tls_file(&self, key: &str, reason: &str) {
        let is_http = |key| self.raw(key).and_then(Value::as_str).is_some_and(|word| word.eq_ignore_ascii_case("http"));
        if is_http("protocol") || is_http("scheme") || self.raw("use_ssl").and_then(parse_bool) == Some(false) {
            self.ignore(key, reason);
        } else {
            self.problem(key, reason);
        }
    }

    fn is_lenient(&self, key: &str) -> bool {
        [self.path.join("."), self.path_of(key)].iter().any(|path| keys::find(path).is_some_and(|row| row.lenient))
    }

    /// Reports an error for the entire section.
    pub fn fail(&self, reason: &str) {
        self.problems.errors.borrow_mut().push(format!("{}: {reason}", self.path.join(".")));
    }

    /// Adds a warning once, however often the value is read.
    pub fn warn(&self, text: String) {
        let mut warnings = self.problems.warnings.borrow_mut();
        if !warnings.contains(&text) {
            warnings.push(text);
        }
    }

    fn path_of(&self, key: &str) -> String {
        self.path_to(key).join(".")
    }

    fn path_to(&self, key: &str) -> Vec<String> {
        self.path.iter().cloned().chain([key.to_owned()]).collect()
    }
}

/// Whether the two differ only in that `value` has a number where `written` has its source text.
fn is_misread(written: &Value, value: &Value) -> bool {
    written != value && same_meaning(written, value)
}

fn same_meaning(written: &Value, value: &Value) -> bool {
    match (written, value) {
        (Value::String(text), Value::Number(_)) => yaml::load(text, "").is_ok_and(|number| number == *value),
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| same_meaning(one, other))
        }
        (Value::Object(one), Value::Object(other)) => {
            let same = |(key, value)| one.get(key).is_some_and(|one| same_meaning(one, value));
            one.len() == other.len() && other.iter().all(same)
        }
        _ => written == value,
    }
}

fn misread(path: &str) -> String {
    format!("{path} is not quoted, so YAML reads it as a number with different digits: put the value in quotes")
}
