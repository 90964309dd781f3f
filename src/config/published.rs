//! Finds secrets in the dynamic configuration, which GET /config returns if the REST API has no login.

use super::settings::Postgresql;
use crate::types::quantity::parse_bool;
use crate::types::secrets::mask;
use serde_json::Value;
use std::collections::BTreeSet;

pub const REMEDY: &str = "Set restapi.authentication on every member, so that GET /config masks the secret for callers \
    without the login. Then change the secret.";

const HBA_OPTIONS: [&str; 3] = ["ldapbindpasswd", "radiussecret", "radiussecrets"];

/// One sentence for each key of the section `postgresql` that contains a secret.
#[must_use]
pub fn secrets(postgresql: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for (key, value) in postgresql.as_object().into_iter().flatten() {
        if key.starts_with("pg_hba") {
            let lines = value.to_string();
            found.extend(hba_options(&lines).map(|option| sentence(option, &format!("postgresql.{key}"))));
        } else if key.starts_with("parameters") || key.starts_with("recovery_conf") {
            found.extend(secrets_in(&format!("postgresql.{key}"), value));
        }
    }
    found
}

/// One sentence for each setting with a secret in the mapping at `path`.
#[must_use]
pub fn secrets_in(path: &str, settings: &Value) -> Vec<String> {
    let settings = settings.as_object().into_iter().flatten();
    let secret = settings.filter(|(name, value)| value.as_str().is_some_and(|it| is_secret(name, it)));
    secret.map(|(name, _)| sentence("secret", &format!("{path}.{name}"))).collect()
}

fn sentence(what: &str, path: &str) -> String {
    format!("anyone who reaches the REST API can read the {what} in {path} at GET /config")
}

/// Names the secrets that a member has, whatever its present role. Nothing keeps those of its own file equal on
/// all members. `hba_file` is the content of pg_hba.conf, which counts if the agent does not write that file.
#[must_use]
pub fn held_secrets(postgresql: &Postgresql, hba_file: &str) -> BTreeSet<String> {
    let roles = &postgresql.by_role;
    let common = roles.primary.is_none().then_some((&postgresql.pg_hba, &postgresql.parameters));
    let roles = [&roles.primary, &roles.replica, &roles.standby_leader].into_iter().flatten();
    let mut found = BTreeSet::new();
    for (pg_hba, parameters) in roles.map(|it| (&it.pg_hba, &it.parameters)).chain(common) {
        let configured = pg_hba.as_ref().filter(|lines| !lines.is_empty()).map(|lines| lines.join("\n"));
        let rules = configured.as_deref().unwrap_or(hba_file).lines().filter_map(|line| line.split('#').next());
        found.extend(rules.flat_map(hba_options).map(|option| format!("a pg_hba rule with {option}")));
        // A command often differs between hosts on purpose, and can take its secret from the environment.
        let secret = parameters.iter().filter(|(name, value)| !name.ends_with("command") && is_secret(name, value));
        found.extend(secret.map(|(name, _)| format!("the secret in the parameter {name}")));
    }
    found
}

fn hba_options(text: &str) -> impl Iterator<Item = &'static str> {
    HBA_OPTIONS.into_iter().filter(move |option| text.contains(&format!("{option}=")))
}

fn is_secret(name: &str, value: &str) -> bool {
    if names_secret(name) {
        return !value.is_empty() && parse_bool(value).is_none();
    }
    // A variable or a path only refers to a secret.
    let is_assignment = |word: &str| !word.contains('$') && !word.contains("=/") && mask(word) != word;
    let is_option = |(option, argument): (&str, &str)| {
        let takes_secret = option.starts_with("--") && !option.starts_with("--no-") && names_secret(option);
        let is_reference =
            argument.trim_start_matches(['"', '\'']).starts_with(|first| "$`/~.@%-<>&|;".contains(first));
        takes_secret && !is_reference && !argument.contains("://")
    };
    let words = || value.split_whitespace();
    words().any(is_assignment) || words().zip(words().skip(1)).any(is_option)
}

fn names_secret(name: &str) -> bool {
    !name.contains('=') && ["password", "secret", "token"].iter().any(|ending| name.ends_with(ending))
}

#[cfg(test)]
mod tests {
    use super::held_secrets;
    use crate::config::settings::{PgRole, RoleSettings};
    use crate::test_settings::settings;
    use serde_json::json;

    const LDAP: &str = "host all all all ldap ldapbindpasswd=sesame";

    #[test]
    fn secrets_are_named_but_not_quoted() {
        let found = super::secrets(&json!({"pg_hba_replica": ["host all all all ldap ldapbindpasswd=sesame"],
            "parameters": {"app.jwt_secret": "sesame", "archive_command": "TOKEN=sesame push %p"}}));
        assert!(found.len() == 3 && !found.concat().contains("sesame"), "{found:?}");
        let harmless = json!({"pg_hba": ["host all all all password"], "parameters": {"password_encryption": "md5",
            "check.no_password": "on", "archive_command": "TOKEN=$(cat t) push --ssh-key=/k %p"}});
        assert!(super::secrets(&harmless).is_empty());
    }

    #[test]
    fn a_member_holds_the_same_secrets_in_every_role() {
        let own = |parameters: &[(&str, &str)], rule: &str| RoleSettings {
            parameters: parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
            recovery_conf: indexmap::IndexMap::new(),
            pg_hba: Some(vec![rule.to_owned()]),
            pg_ident: None,
            pg_hosts: None,
        };
        let settings = std::sync::Arc::new(settings(|it| {
            it.postgresql.pg_hba = Some(vec![LDAP.to_owned()]);
            it.postgresql.by_role.replica = Some(own(
                &[("app.jwt_secret", "sesame"), ("archive_command", "PGPASSWORD=sesame push %p")],
                "host all all all md5",
            ));
        }));
        for role in [PgRole::Primary, PgRole::Replica] {
            let found = Vec::from_iter(held_secrets(&settings.in_role(Some(role)).postgresql, ""));
            assert_eq!(found, ["a pg_hba rule with ldapbindpasswd", "the secret in the parameter app.jwt_secret"]);
        }
    }

    #[test]
    fn the_file_counts_only_if_the_agent_does_not_write_it() {
        let count =
            |pg_hba, file: &str| held_secrets(&settings(|it| it.postgresql.pg_hba = pg_hba).postgresql, file).len();
        assert_eq!((count(None, LDAP), count(None, &format!("# {LDAP}"))), (1, 0));
        assert_eq!(count(Some(vec!["host all all all md5".to_owned()]), LDAP), 0);
    }

    #[test]
    fn a_secret_can_be_the_argument_of_an_option() {
        for (options, count) in [
            ("--password sesame", 1),
            ("--api-token  'sesame'", 1),
            ("--password \"$SECRET\"", 0),
            ("--token /etc/token", 0),
            ("--password-file=/etc/password host", 0),
            ("--no-password host", 0),
            ("--password -v", 0),
            ("--token ~/.token", 0),
            ("--ask-password && true", 0),
            ("--use-token s3://bucket", 0),
        ] {
            let section = json!({"restore_command": format!("fetch {options} %f %p"), "port": 5432});
            assert_eq!(super::secrets(&json!({"recovery_conf": section})).len(), count, "{options}");
            assert_eq!(super::secrets_in("standby_cluster", &section).len(), count, "{options}");
        }
    }
}
