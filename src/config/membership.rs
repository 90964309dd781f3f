//! The section `membership`, of a cluster that `patroni init` created. Its directory holds a further configuration
//! layer, which the agent maintains.

pub use super::layers::LAYER_FILE;
use super::layers::Local;
use super::loose::Lines;
use super::reader::Section;
use super::settings::{MembershipSettings, Postgresql, Settings};
use crate::types::quantity::parse_int;
use indexmap::IndexMap;
use std::path::{Path, PathBuf};

/// Where `init` and `join` write the configuration by default, and `patronictl` finds it.
pub const CONFIG_FILE: &str = "/etc/patroni/patroni.yml";

const DELAY: &str = "recovery_min_apply_delay";

/// `membership.dir` of a configuration file or directory, if that is readable and has one.
#[must_use]
pub fn directory(config: &Path) -> Option<PathBuf> {
    Local::default().with_files(config).ok()?.membership_dir()
}

/// Whether a configuration has this section, even if it can no longer be parsed.
#[must_use]
pub fn is_in(config: &Path) -> bool {
    let has_line = |text: String| text.lines().any(|line| line.trim_start().starts_with("membership"));
    match Local::default().with_files(config) {
        Ok(local) => local.membership_dir().is_some(),
        Err(_) => std::fs::read_to_string(config).is_ok_and(has_line),
    }
}

/// Reads the section, and puts its rules before those of the operator.
pub(super) fn read(section: &Section<'_>, postgresql: &mut Postgresql) -> MembershipSettings {
    let lines = |key: &str| section.get::<Lines>(key).map(|lines| lines.0).unwrap_or_default();
    let (pg_hba, pg_ident) = (lines("pg_hba"), lines("pg_ident"));
    let superuser = postgresql.superuser.username.clone().filter(|_| !pg_hba.is_empty());
    let Postgresql { pg_hba: hba, pg_ident: ident, by_role, .. } = postgresql;
    let roles = [&mut by_role.primary, &mut by_role.replica, &mut by_role.standby_leader].into_iter().flatten();
    for (hba, ident) in roles.map(|role| (&mut role.pg_hba, &mut role.pg_ident)).chain([(hba, ident)]) {
        // Without `pg_hba` the operator maintains the file, and these rules alone would lock out all clients.
        if let Some(given) = hba {
            if let Some(superuser) = &superuser {
                admit_agent(given, superuser);
            }
            given.splice(0..0, pg_hba.clone());
        }
        if !pg_ident.is_empty() {
            ident.get_or_insert_default().splice(0..0, pg_ident.clone());
        }
    }
    let version = section.number("version").and_then(|version| u64::try_from(version).ok());
    MembershipSettings { dir: section.path("dir"), version: version.unwrap_or_default(), is_reporting: false }
}

/// The replay delay in seconds, if the member has the role `reporting`.
pub fn reporting_delay(section: &Section<'_>) -> Option<u64> {
    let delay = section.number("delay").and_then(|seconds| u64::try_from(seconds).ok());
    section.text("role").is_some_and(|role| role == "reporting").then(|| delay.unwrap_or_default())
}

/// Gives a member the tags and the delay of the role `reporting`. Its own file can only make the delay longer.
pub fn make_reporting(settings: &mut Settings, delay_seconds: u64) {
    settings.membership.is_reporting = true;
    for tag in ["nofailover", "nosync", "noloadbalance"] {
        settings.tags.insert(tag.to_owned(), true.into());
    }
    let Postgresql { recovery_conf, by_role, .. } = &mut settings.postgresql;
    for recovery in std::iter::once(recovery_conf).chain(by_role.replica.as_mut().map(|own| &mut own.recovery_conf)) {
        if delay_ms(recovery) < delay_seconds.saturating_mul(1000) {
            recovery.retain(|name, _| !name.eq_ignore_ascii_case(DELAY));
            recovery.insert(DELAY.to_owned(), format!("{delay_seconds}s"));
        }
    }
}

fn delay_ms(recovery: &IndexMap<String, String>) -> u64 {
    let (_, text) = recovery.iter().find(|(name, _)| name.eq_ignore_ascii_case(DELAY)).unzip();
    text.and_then(|text| u64::try_from(parse_int(text, Some("ms"))?).ok()).unwrap_or_default()
}

impl Postgresql {
    /// Whether the server has `recovery_min_apply_delay` as a standby.
    #[must_use]
    pub fn is_delayed(&self) -> bool {
        !self.delay().is_zero()
    }

    /// Its `recovery_min_apply_delay` as a standby.
    #[must_use]
    pub fn delay(&self) -> std::time::Duration {
        let recovery = self.by_role.replica.as_ref().map_or(&self.recovery_conf, |own| &own.recovery_conf);
        std::time::Duration::from_millis(delay_ms(recovery))
    }
}

/// Adds the rule for the agent's own login. It comes as late as possible, so the operator's methods keep their effect.
fn admit_agent(lines: &mut Vec<String>, superuser: &str) {
    let position = lines.iter().position(|line| super::hba::rejects_locally(line, superuser));
    lines.insert(position.unwrap_or(lines.len()), format!("local all \"{}\" peer", superuser.replace('"', "\"\"")));
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_agents_rule_precedes_only_its_rejection() {
        for (last, position) in [("local all all md5", 2), ("host all all all reject", 2), ("local all all reject", 1)]
        {
            let mut lines = vec!["local all app reject".to_owned(), last.to_owned()];
            super::admit_agent(&mut lines, "postgres");
            assert_eq!(lines[position], "local all \"postgres\" peer");
        }
    }

    #[test]
    fn a_members_file_is_recognized_despite_a_syntax_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, is_in) in [("membership: {dir: /d}", true), ("membership:\n dir: [", true), ("scope: [", false)] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(super::is_in(file.path()), is_in, "{text}");
        }
    }
}
