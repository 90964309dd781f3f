//! The location of each local key: file, line and column, or the environment variable.

use super::environment::Setting;
use super::yaml;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

/// The location of one key or list item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    source: Arc<str>,
    /// Line and column, from 1; `None` in a variable.
    at: Option<(usize, usize)>,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.at {
            Some((line, column)) => write!(f, "{}, line {line}, column {column}", self.source),
            None => f.write_str(&self.source),
        }
    }
}

/// The locations of all keys. A later layer overrides an earlier one.
#[derive(Clone, Debug, Default)]
pub struct Places {
    known: HashMap<Vec<String>, Origin>,
    /// Duplicate keys within a mapping: path, first location and last location.
    twice: Vec<(Vec<String>, Origin, Origin)>,
}

impl Places {
    pub(super) fn add_text(&mut self, source: &str, found: Vec<yaml::KeyLocation>) {
        let source: Arc<str> = source.into();
        let mut own: HashMap<Vec<String>, Origin> = HashMap::with_capacity(found.len());
        for entry in found {
            let place = Origin { source: source.clone(), at: Some((entry.line, entry.column)) };
            if let Some(first) = own.insert(entry.path.clone(), place.clone()) {
                self.twice.push((entry.path, first, place));
            }
        }
        self.known.extend(own);
    }

    pub(super) fn add_variable(&mut self, setting: &Setting) {
        let source: Arc<str> = format!("environment variable {}", setting.variable).into();
        for length in 1..=setting.path.len() {
            let path: Vec<String> = setting.path.iter().take(length).cloned().collect();
            let place = Origin { source: source.clone(), at: None };
            if length == setting.path.len() {
                self.known.insert(path, place);
            } else {
                self.known.entry(path).or_insert(place);
            }
        }
    }

    /// The location of this key, or of the nearest enclosing section that has one.
    #[must_use]
    pub fn nearest(&self, path: &[String]) -> Option<&Origin> {
        (1..=path.len()).rev().find_map(|length| self.known.get(path.get(..length)?))
    }

    /// Duplicate keys within a mapping: path, first location and last location. The last value is used.
    pub fn twice(&self) -> impl Iterator<Item = (String, &Origin, &Origin)> {
        self.twice.iter().map(|(path, first, last)| (path.join("."), first, last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn path(text: &str) -> Vec<String> {
        text.split('.').map(str::to_owned).collect()
    }

    #[test]
    fn keys_and_items_have_places() {
        let text = "a: 1\nb:\n  c: &x {d: 1, e: [u, {v: 1}]}\n  f: *x\n\"g\": [1,\n2]\nb.c: 3\n";
        let (_, found) = yaml::load_with_places(text, "t").unwrap();
        let mut places = Places::default();
        places.add_text("t", found);
        for (key, line, column) in [
            ("a", 1, 1),
            ("b", 2, 1),
            ("b.c", 3, 3),
            ("b.c.d", 3, 10),
            ("b.c.e.0", 3, 20),
            ("b.c.e.1.v", 3, 24),
            ("b.f", 4, 3),
            ("b.f.d", 4, 3),
            ("g.1", 6, 1),
            ("b.c.missing", 3, 3),
        ] {
            let place = places.nearest(&path(key)).unwrap();
            assert_eq!(place.to_string(), format!("t, line {line}, column {column}"), "{key}");
        }
        assert_eq!(places.nearest(&path("zzz")), None);
        assert_eq!(places.twice().count(), 0);
    }

    #[test]
    fn the_last_layer_counts_and_doubles_are_seen() {
        let mut places = Places::default();
        for (name, text) in [("one", "a: 1\nb: {c: 1}\na: 2\n"), ("two", "b: {c: 2}\n")] {
            places.add_text(name, yaml::load_with_places(text, name).unwrap().1);
        }
        places.add_variable(&Setting { variable: "PATRONI_X".into(), path: path("x.y"), value: json!(1) });
        places.add_variable(&Setting { variable: "PATRONI_B".into(), path: path("b.z"), value: json!(1) });
        let shown = |key: &str| places.nearest(&path(key)).unwrap().to_string();
        assert_eq!(shown("a"), "one, line 3, column 1");
        assert_eq!(shown("b.c"), "two, line 1, column 5");
        assert_eq!(shown("x.y"), "environment variable PATRONI_X");
        assert_eq!(shown("b"), "two, line 1, column 1");
        let twice: Vec<_> = places.twice().map(|(key, a, b)| format!("{key}: {a}; {b}")).collect();
        assert_eq!(twice, ["a: one, line 1, column 1; one, line 3, column 1"]);
    }
}
