//! The server parameters that follow from the section `backup`.

use super::backup::{Backup, Origin, Policy, command, discards, names};
use super::{Section, Settings};
use indexmap::IndexMap;
use serde_json::{Map, Value};
use std::path::PathBuf;
use std::sync::Arc;

/// Sets `settings.backup`, and points archiving and recovery at the repository.
pub(super) fn apply(local: &Section<'_>, dynamic: &Map<String, Value>, settings: &mut Settings) {
    let dir = local.path("dir").unwrap_or_else(|| default_dir(settings));
    let files = local.section("secrets_files");
    settings.backup = Backup {
        program: local.path("program").unwrap_or_else(|| "pgbackrest".into()),
        dir: std::path::absolute(&dir).unwrap_or(dir),
        secrets_file: local.path("secrets_file"),
        secrets_files: files.entries().filter_map(|(name, _)| Some((name.clone(), files.path(name)?))).collect(),
        ..Backup::default()
    };
    if let Some(Err(problem)) = Origin::of(settings.bootstrap.as_ref()) {
        local.warn(format!("A bootstrap would fail: {problem}"));
    }
    let Some(mut policy) = Policy::of_dynamic(dynamic, &settings.scope) else { return };
    policy.add_group(settings.citus.as_ref().map(|citus| citus.group));
    let conflict = conflict_with_origin(settings, &policy);
    // Both commands then fail, so the WAL is kept until the stanza has been corrected.
    let program = if conflict.is_some() { "/bin/false".as_ref() } else { settings.backup.program.as_path() };
    let start = command(program, &settings.backup.config_file(), &policy.stanza);
    policy.problems.extend(conflict);
    // The repository of a standby cluster does not get the WAL of its source.
    let restores = settings.global.standby_cluster.is_none();
    let (postgresql, mut is_taken) = (&mut settings.postgresql, false);
    let roles = [&mut postgresql.by_role.primary, &mut postgresql.by_role.replica].into_iter().flatten();
    let of_roles = roles.map(|role| (&mut role.parameters, &mut role.recovery_conf));
    for (parameters, recovery) in of_roles.chain([(&mut postgresql.parameters, &mut postgresql.recovery_conf)]) {
        if archives_elsewhere(parameters) && !policy.replace_archive_command {
            is_taken = true;
            continue;
        }
        remove(parameters, "archive_library");
        let timeout = remove(parameters, "archive_timeout").unwrap_or_else(|| "60".to_owned());
        set(parameters, "archive_timeout", timeout);
        set(parameters, "archive_mode", "on".to_owned());
        set(parameters, "archive_command", format!("{start} archive-push %p"));
        if restores {
            set(recovery, "restore_command", format!("{start} archive-get %f \"%p\""));
        }
    }
    if is_taken {
        let text = "archive_command or archive_library is set; remove it, or set backup.replace_archive_command";
        policy.problems.push(text.to_owned());
    }
    policy.problems.iter().for_each(|problem| local.warn(format!("No backups are taken: {problem}")));
    if let Err(problem) = &policy.scratch_parameters {
        local.warn(format!("No backup can be restored or verified: {problem}"));
    }
    settings.backup.policy = Some(policy);
    add_repositories(local, dynamic, settings);
}

fn conflict_with_origin(settings: &Settings, policy: &Policy) -> Option<String> {
    Origin::of(settings.bootstrap.as_ref())?.ok()?.require_other_stanza(policy).err()
}

fn add_repositories(local: &Section<'_>, dynamic: &Map<String, Value>, settings: &mut Settings) {
    let written = Policy::section(dynamic, None).and_then(|first| first.get("repositories")?.as_object());
    for name in written.into_iter().flat_map(Map::keys) {
        let policy = Policy::of_repository(dynamic, Some(name), &settings.scope);
        match names::parse(name).and_then(|_| policy.ok_or_else(|| "it needs the key repo".to_owned())) {
            Ok(mut policy) => {
                policy.add_group(settings.citus.as_ref().map(|citus| citus.group));
                policy.problems.extend(conflict_with_origin(settings, &policy));
                policy.problems.iter().for_each(|problem| local.warn(format!("{name} gets no backups: {problem}")));
                settings.backup.repositories.insert(name.clone(), policy);
            }
            Err(reason) => local.warn(format!("backup.repositories.{} is ignored: {reason}", name.escape_debug())),
        }
    }
}

impl Settings {
    /// These settings with another repository in the place of the first, for the code that works on one repository.
    #[must_use]
    pub fn for_repository(self: &Arc<Self>, name: Option<&str>) -> Arc<Self> {
        match name {
            None => Arc::clone(self),
            Some(name) => Arc::new(Self { backup: self.backup.named(name), ..Self::clone(self) }),
        }
    }
}

fn default_dir(settings: &Settings) -> PathBuf {
    let data_dir: PathBuf = settings.postgresql.data_dir.components().collect();
    let name = data_dir.file_name().unwrap_or_default().to_string_lossy();
    match &settings.membership.dir {
        Some(dir) => dir.join("pgbackrest"),
        None => data_dir.with_file_name(format!(".{name}.patroni.pgbackrest")),
    }
}

fn archives_elsewhere(parameters: &IndexMap<String, String>) -> bool {
    let is_archiver = |name: &str| ["archive_command", "archive_library"].contains(&name.to_lowercase().as_str());
    parameters.iter().any(|(name, value)| is_archiver(name) && !discards(value))
}

fn remove(parameters: &mut IndexMap<String, String>, name: &str) -> Option<String> {
    let index = parameters.keys().position(|known| known.eq_ignore_ascii_case(name))?;
    parameters.shift_remove_index(index).map(|(_, value)| value)
}

fn set(parameters: &mut IndexMap<String, String>, name: &str, value: String) {
    remove(parameters, name);
    parameters.insert(name.to_owned(), value);
}
