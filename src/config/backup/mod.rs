//! The sections `backup` and `pgbackrest`.

pub mod names;
mod origin;
mod policy;
mod scratch;
mod secrets;
mod secrets_id;

pub use origin::{Origin, detached};
pub use policy::{Location, Policy, Retention};
pub use scratch::ScratchParameters;
pub use secrets::Secrets;
pub use secrets_id::keep_secrets_ids;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The `archive_command` of a cluster without backups. It lets `archive_mode` stay on, which needs a restart to change.
pub const DISCARD: &str = "/bin/true";

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Backup {
    pub program: PathBuf,
    pub dir: PathBuf,
    pub secrets_file: Option<PathBuf>,
    /// `None`: backups are not enabled.
    pub policy: Option<Policy>,
    /// The repository that the fields above describe. `None`: the first, which `archive_command` writes to.
    pub name: Option<String>,
    /// The further repositories, and this member's own secrets for them.
    pub repositories: BTreeMap<String, Policy>,
    pub secrets_files: BTreeMap<String, PathBuf>,
}

impl Backup {
    #[must_use]
    pub fn config_file(&self) -> PathBuf {
        self.dir.join("pgbackrest.conf")
    }

    /// A further repository shares no configuration, secret or lock with the first. It need not be configured yet.
    #[must_use]
    pub fn named(&self, name: &str) -> Self {
        Self {
            program: self.program.clone(),
            dir: self.dir.join("repositories").join(name),
            secrets_file: self.secrets_files.get(name).cloned(),
            policy: self.repositories.get(name).cloned(),
            name: Some(name.to_owned()),
            ..Self::default()
        }
    }
}

/// The start of an `archive_command` or `restore_command`.
#[must_use]
pub fn command(program: &Path, config_file: &Path, stanza: &str) -> String {
    format!("{} --config={} --stanza={stanza}", command_word(program), command_word(config_file))
}

/// Quotes a path for the shell, and for PostgreSQL's placeholders.
#[must_use]
pub fn command_word(path: &Path) -> String {
    shlex::try_quote(&path.to_string_lossy()).unwrap_or_default().replace('%', "%%")
}

/// Whether this `archive_command` stores nothing.
#[must_use]
pub fn discards(command: &str) -> bool {
    ["", ":", "true", DISCARD, "/usr/bin/true", "exit 0", "cd .", "(disabled)"].contains(&command.trim())
}

/// Adds the arguments of `--option` to a section. An empty value removes an option.
pub fn add_options(
    section: &mut serde_json::Map<String, serde_json::Value>,
    arguments: &[String],
) -> Result<(), String> {
    let mut options = section.shift_remove("options").and_then(|it| it.as_object().cloned()).unwrap_or_default();
    for argument in arguments {
        match argument.trim_start_matches('-').split_once('=').ok_or("--option needs NAME=VALUE")? {
            (name, "") => options.shift_remove(name),
            (name, value) => options.insert(name.to_owned(), value.into()),
        };
    }
    section.extend((!options.is_empty()).then(|| ("options".to_owned(), options.into())));
    Ok(())
}
