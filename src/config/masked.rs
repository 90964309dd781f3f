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

/// Like [`masked`], for any JSON.
#[must_use]
pub fn masked_value(value: &Value) -> Value {
    mask("", value)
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

/// The paths of the keys that hold a mask. Python Patroni stores whatever a tool writes back.
#[must_use]
pub fn places(data: &Map<String, Value>) -> Vec<String> {
    let (mut data, mut found) = (data.clone(), Vec::new());
    replace(("", ""), &mut data, None, &mut found);
    found
}

/// Gives each key that holds a mask its former value, and returns their paths.
///
/// Without a former value, whatever the key controls must fail, because its absence can permit more: a standby cluster
/// without `restore_command` would be promoted, and so would a member without its `pre_promote`. So a command becomes
/// `false`, and a rule of `pg_hba` keeps the mask, with which it admits nobody. Only a plain secret is removed, because
/// everybody knows the mask.
pub fn keep_former(data: &mut Map<String, Value>, former: &Map<String, Value>) -> Vec<String> {
    let mut found = Vec::new();
    replace(("", ""), data, Some(former), &mut found);
    found
}

fn replace(
    (parent, path): (&str, &str),
    data: &mut Map<String, Value>,
    former: Option<&Map<String, Value>>,
    found: &mut Vec<String>,
) {
    data.retain(|key, value| {
        let (name, former) = (name_in(parent, key), former.and_then(|former| former.get(key)));
        if !has_mask(name, value) {
            return true;
        }
        if let Value::Object(map) = value {
            replace((name, &format!("{path}{key}.")), map, former.and_then(Value::as_object), found);
            return true;
        }
        found.push(format!("{path}{key}"));
        let former = former.filter(|former| former.is_array() || !has_mask(name, former));
        if restore(name, value, former).is_ok() || value.is_array() {
            return true;
        }
        let is_command = SCRIPTS.contains(&name) || name.to_lowercase().ends_with("command");
        match former {
            Some(former) => value.clone_from(former),
            None if is_command => *value = "false".into(),
            None => return !secrets::is_sensitive(name),
        }
        true
    });
}

fn has_mask(name: &str, value: &Value) -> bool {
    match value {
        Value::Object(map) => map.iter().any(|(key, it)| has_mask(name_in(name, key), it)),
        Value::Array(items) => items.iter().any(|item| has_mask(name, item)),
        Value::String(text) => secrets::is_masked(if SCRIPTS.contains(&name) { "command" } else { name }, text),
        _ => false,
    }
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
            let mut result = Ok(());
            for item in items.iter_mut().filter(|item| item.to_string().contains(MASK)) {
                match unused.iter().position(|(shown, real)| shown == item || *real == item) {
                    Some(at) => item.clone_from(unused.remove(at).1),
                    None if has_mask(name, item) => result = Err(String::new()),
                    None => {}
                }
            }
            result
        }
        _ => {
            match stored.filter(|stored| mask(name, stored) == *given) {
                Some(stored) => given.clone_from(stored),
                None if has_mask(name, given) => return Err(String::new()),
                None => {}
            }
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
    fn other_asterisks_are_stored() {
        let lines = [
            format!("# {MASK} by Ansible {MASK}"),
            format!("# **{MASK}"),
            format!("password=**{MASK}"),
            format!("local all all peer # password {MASK}"),
        ];
        let parameters = json!({"archive_command": format!("echo '{MASK}' && cp %p a"), "log_line_prefix": MASK});
        let data = Map::from_iter([("postgresql".to_owned(), json!({"pg_hba": lines, "parameters": parameters}))]);
        let mut given = data.clone();
        assert_eq!((unmask(&mut given, &stored()), places(&data).len(), given), (Ok(()), 0, data));
    }

    #[test]
    fn a_mask_that_another_agent_has_stored_is_not_applied() {
        let mut given = masked(&stored());
        given["postgresql"]["parameters"]["archive_command"] = format!("{MASK}; echo %f").into();
        let (mut kept, mut without_past) = (given.clone(), given.clone());
        let found = keep_former(&mut kept, &stored());
        assert_eq!((kept, found.len(), &found), (stored(), 5, &places(&given)));
        assert_eq!(found[..2], ["postgresql.pg_hba", "postgresql.parameters.archive_command"]);

        // Python's cache has the masks too. Nothing may then become more permissive.
        keep_former(&mut without_past, &given);
        let postgresql = &without_past["postgresql"];
        assert_eq!(without_past["standby_cluster"], json!({"restore_command": "false"}));
        assert_eq!([&postgresql["callbacks"]["on_start"], &postgresql["parameters"]["archive_command"]], ["false"; 2]);
        assert_eq!(postgresql["pg_hba"], given["postgresql"]["pg_hba"]);
        assert_eq!(postgresql["parameters"].get("app.jwt_secret"), None);

        // The other lines of a list are applied.
        let edited = format!("host all all all ldap ldapbindpasswd={MASK} ldapport=2");
        given["postgresql"]["pg_hba"] = json!(["host all x all reject", edited, given["postgresql"]["pg_hba"][1]]);
        keep_former(&mut given, &stored());
        assert_eq!(
            given["postgresql"]["pg_hba"],
            json!(["host all x all reject", edited, stored()["postgresql"]["pg_hba"][1]])
        );
    }

    #[test]
    fn a_mask_is_never_stored() {
        for (section, path) in [
            (json!({"pg_hba": [format!("host all all all ldap ldapbindpasswd={MASK} ldapport=2")]}), "pg_hba"),
            (json!({"parameters": {"restore_command": MASK}}), "parameters.restore_command"),
            (json!({"parameters": {"archive_command": format!("nice {MASK}")}}), "parameters.archive_command"),
            (json!({"parameters": {"archive_command": format!("sh -c '{MASK}' 2>&1")}}), "parameters.archive_command"),
            (json!({"parameters": {"archive_command": format!("echo a; {MASK};")}}), "parameters.archive_command"),
        ] {
            let error = unmask(&mut Map::from_iter([("postgresql".to_owned(), section)]), &stored()).unwrap_err();
            assert!(error.starts_with(&format!("postgresql.{path} contains")), "{error}");
        }
    }
}
