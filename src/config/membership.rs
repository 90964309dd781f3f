//! The section `membership`, of a cluster that `patroni init` created. Its directory holds a further configuration
//! layer, which the agent maintains.

use super::hba::{asks_password_locally, rejects_locally};
pub use super::layers::LAYER_FILE;
use super::layers::Local;
use super::loose::Lines;
use super::reader::Section;
use super::settings::{MembershipSettings, Postgresql};
use std::path::{Path, PathBuf};

/// Where `init` and `join` write the configuration by default, and `patronictl` finds it.
pub const CONFIG_FILE: &str = "/etc/patroni/patroni.yml";

/// `membership.dir` of a configuration file or directory, if that is readable and has one.
#[must_use]
pub fn directory(config: &Path) -> Option<PathBuf> {
    Local::default().with_files(config).ok()?.membership_dir()
}

/// Reads the section, and puts its rules before those of the operator.
pub(super) fn read(section: &Section<'_>, postgresql: &mut Postgresql) -> MembershipSettings {
    let lines = |key: &str| section.get::<Lines>(key).map(|lines| lines.0).unwrap_or_default();
    let (pg_hba, pg_ident) = (lines("pg_hba"), lines("pg_ident"));
    let superuser = postgresql.superuser.username.clone().filter(|_| !pg_hba.is_empty());
    // The agent of an adopted server knows no password.
    let (has_password, database) = (postgresql.superuser.password.is_some(), postgresql.database.clone());
    let Postgresql { pg_hba: hba, pg_ident: ident, by_role, .. } = postgresql;
    let roles = [&mut by_role.primary, &mut by_role.replica, &mut by_role.standby_leader].into_iter().flatten();
    for (hba, ident) in roles.map(|role| (&mut role.pg_hba, &mut role.pg_ident)).chain([(hba, ident)]) {
        // Without `pg_hba` the operator maintains the file, and these rules alone would lock out all clients.
        if let Some(given) = hba {
            if let Some(superuser) = &superuser {
                admit_agent(given, superuser, |line| {
                    !has_password && asks_password_locally(line, superuser, &database)
                });
            }
            given.splice(0..0, pg_hba.clone());
        }
        if !pg_ident.is_empty() {
            ident.get_or_insert_default().splice(0..0, pg_ident.clone());
        }
    }
    let version = section.number("version").and_then(|version| u64::try_from(version).ok());
    MembershipSettings { dir: section.path("dir"), version: version.unwrap_or_default() }
}

/// Adds the rule for the agent's own login. It comes as late as possible, so the operator's methods keep their effect.
fn admit_agent(lines: &mut Vec<String>, superuser: &str, cannot_pass: impl Fn(&str) -> bool) {
    let position = lines.iter().position(|line| rejects_locally(line, superuser) || cannot_pass(line));
    lines.insert(position.unwrap_or(lines.len()), format!("local all \"{}\" peer", superuser.replace('"', "\"\"")));
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_agents_rule_precedes_a_password_that_it_does_not_know() {
        for (password, position) in [(None, 3), (Some("secret"), 4)] {
            let settings = super::super::config_tests::settings_with(serde_json::json!({
                "membership": {"pg_hba": ["# own"]},
                "postgresql": {"pg_hba": ["local shop all md5", "local all app md5", "local all all md5"],
                    "authentication": {"superuser": {"username": "postgres", "password": password}}}}));
            assert_eq!(settings.postgresql.pg_hba.as_ref().unwrap()[position], "local all \"postgres\" peer");
        }
    }

    #[test]
    fn the_agents_rule_precedes_only_its_rejection() {
        for (last, position) in [("local all all md5", 2), ("host all all all reject", 2), ("local all all reject", 1)]
        {
            let mut lines = vec!["local all app reject".to_owned(), last.to_owned()];
            super::admit_agent(&mut lines, "postgres", |_| false);
            assert_eq!(lines[position], "local all \"postgres\" peer");
        }
    }
}
