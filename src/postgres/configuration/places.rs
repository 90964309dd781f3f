//! The paths of an instance's configuration files.

use crate::postgres::instance::Instance;
use crate::types::PgVersion;
use std::path::PathBuf;

/// The path of postgresql.conf. `config_base_name` can change the file name.
#[must_use]
pub fn postgresql_conf(instance: &Instance) -> PathBuf {
    instance.config_dir().join(conf_name(instance))
}

/// The file name of postgresql.conf.
#[must_use]
pub fn conf_name(instance: &Instance) -> String {
    format!("{}.conf", instance.settings().postgresql.config_base_name)
}

/// The name that the original configuration is renamed to: postgresql.base.conf.
#[must_use]
pub fn base_conf_name(instance: &Instance) -> String {
    format!("{}.base.conf", instance.settings().postgresql.config_base_name)
}

/// Whether `standby.signal`, `recovery.signal` or `recovery.conf` exists, so that a start would enter recovery.
#[must_use]
pub fn has_recovery_file(instance: &Instance, version: PgVersion) -> bool {
    let names: &[&str] =
        if version.at_least(120_000) { &["standby.signal", "recovery.signal"] } else { &["recovery.conf"] };
    names.iter().any(|name| instance.has_file(name))
}
