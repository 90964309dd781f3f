//! The dynamic configuration for a reader without a login, and its way back.

use super::python;
use crate::types::quantity::parse_bool;
use crate::types::secrets::{self, MASK, SCRIPTS};
use serde_json::{Map, Value};

/// The configuration with every value masked that can hold a secret.
#[must_use]
pub fn masked(data: &Map<String, Value>) -> Map<String, Value> {
    data.iter().map(|(key, value)| (key.clone(), mask(key, value))).collect()
}

/// The name by which an entry of the mapping `parent` is judged.
fn name_in<'a>(parent: &'a str, key: &'a str) -> &'a str {
    if SCRIPTS.contains(&parent) { parent } else { key }
}

fn mask(name: &str, value: &Value) -> Value {
    match value {
        Value::Object(map) => map.iter().map(|(key, it)| (key.clone(), mask(name_in(name, key), it))).collect(),
        Value::Array(items) => items.iter().map(|item| mask(name, item)).collect(),
        Value::String(text) if parse_bool(text).is_none() => {
            secrets::shown(if SCRIPTS.contains(&name) { "command" } else { name }, text).into()
        }
        Value::Number(_) if secrets::is_sensitive(name) && parse_bool(&python::text(value)).is_none() => MASK.into(),
        _ => value.clone(),
    }
}

/// Puts the stored values back where `given` has what [`masked`] has shown for them.
///
/// # Errors
/// A masked value has been changed or moved to another key, so that its secret is unknown.
pub fn unmask(given: &mut Map<String, Value>, stored: &Map<String, Value>) -> Result<(), String> {
    for (key, value) in given {
        restore(key, value, stored.get(key)).map_err(|path| {
            format!(
                "{key}{path} contains {MASK}, with which GET /config hides a secret from callers without a login. \
                 Give the real value; `patronictl show-config` prints it"
            )
        })?;
    }
    Ok(())
}

/// The error is the path below `name`.
fn restore(name: &str, given: &mut Value, stored: Option<&Value>) -> Result<(), String> {
    if !given.to_string().contains(MASK) || stored == Some(given) {
        return Ok(());
    }
    match given {
        Value::Object(map) => map.iter_mut().try_for_each(|(key, value)| {
            let stored = stored.and_then(|stored| stored.get(key));
            restore(name_in(name, key), value, stored).map_err(|path| format!(".{key}{path}"))
        }),
        // Lines can be added and moved. Those that look alike keep their order.
        Value::Array(items) => {
            let stored = stored.and_then(Value::as_array).into_iter().flatten();
            let mut unused: Vec<(Value, &Value)> = stored.map(|it| (mask(name, it), it)).collect();
            for item in items.iter_mut().filter(|item| item.to_string().contains(MASK)) {
                let at = unused.iter().position(|(shown, real)| shown == item || *real == item).ok_or("")?;
                item.clone_from(unused.remove(at).1);
            }
            Ok(())
        }
        _ => {
            given.clone_from(stored.filter(|stored| mask(name, stored) == *given).ok_or("")?);
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn stored() -> Map<String, Value> {
        let ldap = |secret: &str| format!("host all all all ldap ldapbindpasswd={secret} ldapport=1");
        let parameters = json!({"archive_command": "sshpass -p sesame scp %p h:", "app.jwt_secret": 73_519_482,
            "password_encryption": "md5", "check.no_password": "on", "work_mem": 4096});
        let postgresql = json!({"pg_hba": ["local all all peer", ldap("sesame1"), ldap("\"sesame 2\"")],
            "parameters": parameters, "callbacks": {"on_start": "notify -u me:sesame"}});
        let data = json!({"ttl": 30, "postgresql": postgresql, "standby_cluster": {"restore_command": "x sesame"}});
        data.as_object().cloned().unwrap()
    }

    #[test]
    fn no_secret_is_shown() {
        let shown = Value::Object(masked(&stored()));
        assert!(!shown.to_string().contains("sesame") && !shown.to_string().contains("73519482"), "{shown}");
        let parameters = json!({"archive_command": MASK, "app.jwt_secret": MASK, "password_encryption": "md5",
            "check.no_password": "on", "work_mem": 4096});
        assert_eq!(shown["postgresql"]["parameters"], parameters);
        assert_eq!(shown["postgresql"]["pg_hba"][1], format!("host all all all ldap ldapbindpasswd={MASK} ldapport=1"));
    }

    #[test]
    fn what_is_written_back_keeps_its_secrets() {
        let change = |data: &mut Map<String, Value>| {
            data["postgresql"]["pg_hba"].as_array_mut().unwrap().insert(0, "host all all all reject".into());
            data["postgresql"]["parameters"]["work_mem"] = 1.into();
        };
        let (mut given, mut expected) = (masked(&stored()), stored());
        [&mut given, &mut expected].into_iter().for_each(change);
        assert_eq!((unmask(&mut given, &stored()), given), (Ok(()), expected));
    }

    #[test]
    fn a_mask_is_never_stored() {
        for (section, path) in [
            (json!({"pg_hba": [format!("host all all all ldap ldapbindpasswd={MASK} ldapport=2")]}), "pg_hba"),
            (json!({"parameters": {"restore_command": MASK}}), "parameters.restore_command"),
            (json!({"parameters": {"archive_command": format!("nice {MASK}")}}), "parameters.archive_command"),
        ] {
            let error = unmask(&mut Map::from_iter([("postgresql".to_owned(), section)]), &stored()).unwrap_err();
            assert!(error.starts_with(&format!("postgresql.{path} contains")), "{error}");
        }
    }
}
