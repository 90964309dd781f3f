//! Backup copies of the configuration files in the data directory, from which a clone restores them.

use super::conf_file::HEADER;
use super::hba;
use super::places::{base_conf_name, conf_name, postgresql_conf};
use crate::postgres::PgError;
use crate::postgres::files::{self, Step};
use crate::postgres::instance::Instance;
use tracing::warn;

/// Files that are saved as `*.backup` in the data directory.
fn saved_files(instance: &Instance) -> Vec<String> {
    let mut names = vec![conf_name(instance)];
    if instance.settings().postgresql.custom_conf.is_none() {
        names.push(base_conf_name(instance));
    }
    names.extend(hba::own_files(instance).into_iter().map(str::to_owned));
    names
}

/// Copies the configuration files to `*.backup` in the data directory, because a base backup skips symlinks and some
/// tools do not copy the configuration. A failure is only logged.
pub async fn save_backups(instance: &Instance) {
    let data_dir = instance.data_dir();
    let mode = files::data_file_mode(&data_dir);
    let mut steps = Vec::new();
    for name in saved_files(instance) {
        if let Ok(content) = std::fs::read(instance.config_dir().join(&name)) {
            steps.push(Step::Write { path: data_dir.join(format!("{name}.backup")), content, mode });
        }
    }
    if let Err(reason) = files::carry_out(steps).await {
        warn!("unable to create backup copies of configuration files: {reason}");
    }
}

/// Whether this host has its own configuration in a separate directory. At the next start, that file becomes the base
/// configuration instead of the one from the cloned member.
fn has_own_conf(instance: &Instance) -> bool {
    let text = std::fs::read(postgresql_conf(instance)).ok();
    instance.config_dir() != instance.data_dir() && text.is_some_and(|text| !text.starts_with(HEADER.as_bytes()))
}

/// Restores missing configuration files from their `*.backup` after a clone. Creates an empty pg_ident.conf if there is
/// no backup of it.
pub async fn restore_backups(instance: &Instance) -> Result<(), PgError> {
    let data_dir = instance.data_dir();
    let mut steps = Vec::new();
    for name in saved_files(instance) {
        let path = instance.config_dir().join(&name);
        if path.is_file() || name == base_conf_name(instance) && has_own_conf(instance) {
            continue;
        }
        let mode = files::config_file_mode(&data_dir, &path);
        match std::fs::read(data_dir.join(format!("{name}.backup"))) {
            Ok(content) => steps.push(Step::Write { path, content, mode }),
            Err(_) if name == "pg_ident.conf" => steps.push(Step::Touch { path, mode }),
            Err(_) => {}
        }
    }
    files::carry_out(steps).await.map(|_| ())
}
