//! Finds secrets in the dynamic configuration, which GET /config returns without a login.

use crate::types::quantity::parse_bool;
use crate::types::secrets::mask;
use serde_json::Value;

pub const REMEDY: &str = "Copy that whole key into the configuration file of every member, where it takes precedence, \
    and reload. Then remove the rule or parameter with `patronictl edit-config`, and change the secret.";

/// One sentence for each key of the section `postgresql` that contains a secret.
#[must_use]
pub fn secrets(postgresql: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for (key, value) in postgresql.as_object().into_iter().flatten() {
        if key.starts_with("pg_hba") {
            let lines = value.to_string();
            let options = ["ldapbindpasswd", "radiussecret", "radiussecrets"].into_iter();
            found.extend(options.filter(|it| lines.contains(&format!("{it}="))).map(|it| (it, key.clone())));
        } else if key.starts_with("parameters") {
            let parameters = value.as_object().into_iter().flatten();
            let secret = parameters.filter(|(name, value)| value.as_str().is_some_and(|it| is_secret(name, it)));
            found.extend(secret.map(|(name, _)| ("secret", format!("{key}.{name}"))));
        }
    }
    let sentence =
        |(what, key)| format!("anyone who reaches the REST API can read the {what} in postgresql.{key} at GET /config");
    found.into_iter().map(sentence).collect()
}

fn is_secret(name: &str, value: &str) -> bool {
    if ["password", "secret", "token"].iter().any(|ending| name.ends_with(ending)) {
        return !value.is_empty() && parse_bool(value).is_none();
    }
    // A variable or a path only refers to a secret.
    value.split(' ').any(|word| !word.contains('$') && !word.contains("=/") && mask(word) != word)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn secrets_are_named_but_not_quoted() {
        let found = super::secrets(&json!({"pg_hba_replica": ["host all all all ldap ldapbindpasswd=sesame"],
            "parameters": {"app.jwt_secret": "sesame", "archive_command": "TOKEN=sesame push %p"}}));
        assert!(found.len() == 3 && !found.concat().contains("sesame"), "{found:?}");
        let harmless = json!({"pg_hba": ["host all all all password"], "parameters": {"password_encryption": "md5",
            "check.no_password": "on", "archive_command": "TOKEN=$(cat t) push --ssh-key=/k %p"}});
        assert!(super::secrets(&harmless).is_empty());
    }
}
