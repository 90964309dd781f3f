//! Keys that a reload cannot change: the member's identity, its data directory and its DCS. Other members and the
//! running server depend on them.

use super::keys::{self, Change, Key, ROOT, State, citus, membership, postgresql};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// Sections whose fixed keys are restored. (The REST API's queue size takes effect when the listener is reopened.)
const SECTIONS: [(&str, &[Key]); 4] =
    [("", ROOT), ("membership", membership::KEYS), ("postgresql", postgresql::KEYS), ("citus", citus::KEYS)];

/// The paths of the fixed keys outside the DCS sections.
fn fixed() -> impl Iterator<Item = Vec<String>> {
    SECTIONS.into_iter().flat_map(|(section, rows)| {
        let fixed = rows.iter().filter(|row| row.change == Change::Agent);
        fixed.map(move |row| {
            [section, row.name].iter().filter(|part| !part.is_empty()).map(|part| (*part).to_owned()).collect()
        })
    })
}

/// All keys of a DCS section are fixed except credentials. `raft.password` is fixed too, because all members share it.
fn is_fixed_in(store: &Key, key: &str) -> bool {
    let row = store.rule.rows().iter().find(|row| row.names().any(|name| name == key));
    row.is_none_or(|row| row.change != Change::Reload)
}

fn usable_stores() -> impl Iterator<Item = &'static Key> {
    keys::stores().filter(|store| store.state == State::Obeyed)
}

/// Whether this key (`section.key`) is fixed.
#[must_use]
pub fn is_fixed(path: &str) -> bool {
    let of_store = |(section, key)| usable_stores().any(|store| store.name == section && is_fixed_in(store, key));
    fixed().any(|fixed| fixed.join(".") == path) || path.split_once('.').is_some_and(of_store)
}

/// Restores the previous values of fixed keys in `fresh`. Returns one warning per restored key.
pub(super) fn keep(former: &Map<String, Value>, fresh: &mut Map<String, Value>) -> Vec<String> {
    let paths: Vec<Vec<String>> = fixed().chain(stores(former, fresh)).collect();
    let changed = paths.iter().filter(|path| put_back(path, former, fresh));
    changed.map(|path| format!("{} has changed: restart the agent to apply it", path.join("."))).collect()
}

/// The paths of the fixed keys in the DCS sections.
fn stores(former: &Map<String, Value>, fresh: &Map<String, Value>) -> Vec<Vec<String>> {
    let keys = |tree: &Map<String, Value>, store: &str| {
        let section = tree.get(store).and_then(Value::as_object)?;
        Some(section.keys().cloned().collect::<BTreeSet<String>>())
    };
    let mut paths = Vec::new();
    for store in usable_stores() {
        match (keys(former, store.name), keys(fresh, store.name)) {
            (Some(old), Some(new)) => {
                let fixed = old.union(&new).filter(|key| is_fixed_in(store, key));
                paths.extend(fixed.map(|key| vec![store.name.to_owned(), key.clone()]));
            }
            _ => paths.push(vec![store.name.to_owned()]),
        }
    }
    paths
}

/// Returns whether the value had changed.
fn put_back(path: &[String], former: &Map<String, Value>, fresh: &mut Map<String, Value>) -> bool {
    let Some((key, deeper)) = path.split_first() else { return false };
    let old = former.get(key).filter(|value| !value.is_null());
    if !deeper.is_empty() {
        let (nothing, Some(Value::Object(fresh))) = (Map::new(), fresh.get_mut(key)) else { return false };
        return put_back(deeper, old.and_then(Value::as_object).unwrap_or(&nothing), fresh);
    }
    if fresh.get(key).filter(|value| !value.is_null()) == old {
        return false;
    }
    match old {
        Some(value) => fresh.insert(key.clone(), value.clone()),
        None => fresh.shift_remove(key),
    };
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn identity_and_location_keys_keep_their_values() {
        let map = |value: Value| value.as_object().unwrap().clone();
        let former = json!({"scope": "a", "name": "n", "namespace": null, "etcd3": {"host": "x"}, "tags": {},
            "citus": {"group": 1}, "postgresql": {"data_dir": "/d", "listen": "a"}});
        let mut fresh =
            map(json!({"scope": "a", "name": "m", "namespace": "s", "etcd3": {"hosts": "x"}, "tags": {"t": 1},
            "postgresql": {"data_dir": "/e", "config_dir": "/c", "listen": "b"}}));
        let lines = keep(&map(former.clone()), &mut fresh);
        let named: Vec<&str> = lines.iter().map(|line| line.split(' ').next().unwrap()).collect();
        let wanted =
            ["name", "namespace", "citus", "postgresql.data_dir", "postgresql.config_dir", "etcd3.host", "etcd3.hosts"];
        assert_eq!(named, wanted);
        let wanted = json!({"scope": "a", "name": "n", "etcd3": {"host": "x"}, "tags": {"t": 1},
            "postgresql": {"data_dir": "/d", "listen": "b"}, "citus": {"group": 1}});
        assert_eq!(Value::Object(fresh.clone()), wanted);
        assert_eq!(keep(&map(former), &mut fresh), Vec::<String>::new());
    }

    #[test]
    fn login_and_certificates_for_the_store_may_change_and_its_address_may_not() {
        let map = |value: Value| value.as_object().unwrap().clone();
        let former = map(json!({"etcd3": {"hosts": "x", "username": "u", "password": "p", "cert": "/c"}}));
        let mut fresh = map(json!({"etcd3": {"hosts": "y", "password": "q", "cacert": "/a"}}));
        let lines = keep(&former, &mut fresh);
        assert_eq!(lines, ["etcd3.hosts has changed: restart the agent to apply it"]);
        assert_eq!(Value::Object(fresh), json!({"etcd3": {"password": "q", "cacert": "/a", "hosts": "x"}}));
        let mut gone = map(json!({"consul": {"host": "y"}}));
        let changed = |name: &str| format!("{name} has changed: restart the agent to apply it");
        assert_eq!(keep(&former, &mut gone), [changed("consul"), changed("etcd3")]);
        assert_eq!(gone, former);
    }
}
