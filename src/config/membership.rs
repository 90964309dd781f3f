//! The section `membership`, of a cluster that `patroni init` created. Its directory holds a further configuration
//! layer, which the agent maintains.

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
    let Postgresql { pg_hba: hba, pg_ident: ident, by_role, .. } = postgresql;
    let roles = [&mut by_role.primary, &mut by_role.replica, &mut by_role.standby_leader].into_iter().flatten();
    for (hba, ident) in roles.map(|role| (&mut role.pg_hba, &mut role.pg_ident)).chain([(hba, ident)]) {
        // Without `pg_hba` the operator maintains the file, and these rules alone would lock out all clients.
        if let Some(given) = hba {
            given.splice(0..0, pg_hba.clone());
        }
        if !pg_ident.is_empty() {
            ident.get_or_insert_default().splice(0..0, pg_ident.clone());
        }
    }
    let version = section.number("version").and_then(|version| u64::try_from(version).ok());
    MembershipSettings { dir: section.path("dir"), version: version.unwrap_or_default() }
}
