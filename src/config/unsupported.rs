//! The keys of Patroni that have no effect here. A test compares them with `docs/reference/differences.md`.

use super::keys::{self, State};
use super::loose::parse_bool;
use super::python;
use serde_json::{Map, Value};

/// The paths of the keys without effect. A section includes all its keys.
#[must_use]
pub fn unsupported() -> Vec<String> {
    let mut found = Vec::new();
    keys::visit(|path, row| {
        if row.state != State::Obeyed {
            found.push(path.join("."));
        }
    });
    found
}

/// One warning per such key that the local configuration sets.
pub(super) fn warnings(local: &Map<String, Value>) -> Vec<String> {
    let set = unsupported().into_iter().filter(|key| is_set(key, local));
    set.map(|key| format!("{key} has no effect")).collect()
}

/// Whether a key is set to a value other than empty or off.
fn is_set(key: &str, tree: &Map<String, Value>) -> bool {
    let mut path = key.split('.');
    let first = path.next().and_then(|name| tree.get(name));
    let Some(value) = path.try_fold(first, |value, name| value.map(|value| value.get(name))).flatten() else {
        return false;
    };
    python::truth(value) && parse_bool(value) != Some(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn of(local: Value) -> Vec<String> {
        warnings(local.as_object().unwrap())
    }

    #[test]
    fn each_key_has_one_line() {
        let local = json!({"restapi": {"thread_pool_size": 5}, "thread_pool_size": 6});
        assert_eq!(of(local), ["thread_pool_size has no effect", "restapi.thread_pool_size has no effect"]);
    }

    #[test]
    fn what_is_off_is_not_named() {
        let local = json!({"etcd3": {"host": "a"}, "thread_pool_size": null, "raft": {}});
        assert_eq!(of(local), Vec::<String>::new());
    }

    /// Rows of the table in the manual: | `key` | why |
    #[test]
    fn the_manual_has_the_same_table() {
        let manual = include_str!("../../docs/reference/differences.md");
        let rows: Vec<(String, String)> = manual
            .lines()
            .filter(|line| line.starts_with("| `"))
            .map(|line| {
                let cells: Vec<&str> = line.split('|').map(str::trim).collect();
                (cells[1].trim_matches('`').to_owned(), cells[2].to_owned())
            })
            .collect();
        let table: Vec<(String, String)> = unsupported().into_iter().map(|key| (key, "no effect".to_owned())).collect();
        assert_eq!(rows, table);
    }
}
