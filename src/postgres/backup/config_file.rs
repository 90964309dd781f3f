//! Writes `pgbackrest.conf`, and keeps the secrets that `patronictl backup enable` has distributed.

use super::{failure, on_disk};
use crate::config::Settings;
use crate::config::backup::{Policy, Secrets};
use crate::postgres::upgrade::layout::entries;
use crate::postgres::{PgError, files};
use crate::sys::durable;
use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Earlier sets stay, because an earlier repository may need their passphrase.
fn secrets_path(settings: &Settings, id: &str) -> PathBuf {
    settings.backup.dir.join(format!("secrets-{}.json", id.replace('/', "_")))
}

pub async fn stored_secrets(settings: &Settings, id: &str) -> Option<Secrets> {
    let path = secrets_path(settings, id);
    serde_json::from_slice(&on_disk("read the secrets", move || std::fs::read(path)).await.ok()?).ok()
}

pub async fn store_secrets(settings: &Settings, id: &str, secrets: &Secrets) -> Result<(), PgError> {
    write_private(secrets_path(settings, id), serde_json::to_string(secrets).unwrap_or_default()).await
}

/// On a removed host: removes every file into which the agent has written a secret. The operator's own files stay.
pub async fn erase(settings: &Settings) -> Result<(), PgError> {
    let dir = settings.backup.dir.clone();
    let erase = move || {
        let listed = |dir: &Path| if dir.exists() { entries(dir) } else { Ok(Vec::new()) };
        let has_secrets = |name: &str| {
            ["pgbackrest.conf", "check.conf"].contains(&name) || name.starts_with("secrets-") && name.ends_with(".json")
        };
        let others: Vec<PathBuf> = listed(&dir.join("repositories"))?.iter().map(std::fs::DirEntry::path).collect();
        for dir in others.iter().chain([&dir]).filter(|dir| dir.is_dir()) {
            let mut files = listed(dir)?.into_iter().filter(|file| has_secrets(&file.file_name().to_string_lossy()));
            files.try_for_each(|file| durable::remove_file(&file.path()))?;
        }
        Ok(())
    };
    on_disk("erase the secrets of the backups", erase).await
}

async fn distributed(settings: &Settings, policy: Option<&Policy>) -> Secrets {
    match policy.and_then(|policy| policy.secrets_id.as_ref()) {
        Some(id) => stored_secrets(settings, id).await.unwrap_or_default(),
        None => Secrets::default(),
    }
}

async fn local_secrets(settings: &Settings) -> Result<Secrets, PgError> {
    let file = settings.backup.secrets_file.clone();
    // The environment has the secrets of the first repository.
    let read = if settings.backup.name.is_some() { Secrets::of_file } else { Secrets::collect };
    let collect = move || read(file.as_deref()).map_err(std::io::Error::other);
    on_disk(&format!("read {}", local_key(settings)), collect).await
}

fn local_key(settings: &Settings) -> String {
    let name = settings.backup.name.as_ref();
    name.map_or("pgbackrest.secrets_file".to_owned(), |name| format!("pgbackrest.secrets_files.{name}"))
}

/// Fails if this member's own secrets differ from those that `backup enable` distributes. Its own ones take precedence,
/// so the operator would store a passphrase, or rely on a new key, that this member does not use.
pub(super) async fn require_agreement(settings: &Settings, policy: &Policy) -> Result<(), PgError> {
    let (local, before) =
        (local_secrets(settings).await?, distributed(settings, settings.backup.policy.as_ref()).await);
    for (name, value) in &distributed(settings, Some(policy)).await.0 {
        let matters = if name == Secrets::PASSPHRASE { policy.encrypt } else { before.0.get(name) != Some(value) };
        if matters && local.0.get(name).is_some_and(|own| own != value) {
            return failure(format!(
                "{} or the agent's environment has another {name}, which takes precedence. Give \
                 the same value with --secrets-file, or remove it there",
                local_key(settings)
            ));
        }
    }
    Ok(())
}

/// Writes the file for this member.
pub async fn write(settings: &Settings, policy: &Policy, path: PathBuf) -> Result<(), PgError> {
    if let Some(problem) = policy.problems.first() {
        return failure(problem);
    }
    let mut secrets = distributed(settings, Some(policy)).await;
    secrets.0.extend(local_secrets(settings).await?.0);
    policy.check_secrets(&secrets).or_else(failure)?;
    if policy.encrypt && !secrets.0.contains_key(Secrets::PASSPHRASE) {
        return failure(format!(
            "this member lacks the passphrase of the repository. Start a member that has it, or put repo1-cipher-pass \
             into {}",
            local_key(settings)
        ));
    }
    let data_dir = &settings.postgresql.data_dir;
    let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.clone());
    write_private(path, render(policy, &secrets, &settings.backup.dir, &data_dir)).await
}

pub async fn write_private(path: PathBuf, text: String) -> Result<(), PgError> {
    let what = format!("write {} (see pgbackrest.dir)", path.display());
    let write = move || {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(&path))?;
        files::write_changed(&path, text.as_bytes(), 0o600).map(drop).map_err(std::io::Error::other)
    };
    on_disk(&what, write).await
}

/// The operator's options override the defaults, but not what the agent's reading of the output depends on.
#[must_use]
pub fn render(policy: &Policy, secrets: &Secrets, dir: &Path, data_dir: &Path) -> String {
    let mut options = BTreeMap::new();
    let mut set = |name: &str, value: &dyn std::fmt::Display| options.insert(name.to_owned(), value.to_string());
    set("compress-type", &"zst");
    set("lock-path", &dir.join("lock").display());
    set("log-level-file", &"off");
    set("process-max", &std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 4).clamp(1, 4)));
    set("repo1-bundle", &"y");
    set("spool-path", &dir.join("spool").display());
    set("start-fast", &"y");
    if !policy.options.contains_key("repo1-retention-full") {
        set("repo1-retention-full", &policy.retention.as_secs().div_ceil(86_400));
        set("repo1-retention-full-type", &"time");
    }
    if let Some(location) = policy.location() {
        set("repo1-type", &location.kind);
        set("repo1-path", &format!("/{}", location.path));
        match location.kind {
            "posix" => None,
            "azure" => set("repo1-azure-container", &location.bucket),
            kind => set(&format!("repo1-{kind}-bucket"), &location.bucket),
        };
        if location.kind == "s3" {
            let region = policy.options.get("repo1-s3-region").map_or("us-east-1", String::as_str);
            set("repo1-s3-region", &region);
            set("repo1-s3-endpoint", &format!("s3.{region}.amazonaws.com"));
        }
    }
    let is_used = |name: &str| Secrets::is_secret(name) && (policy.encrypt || name != Secrets::PASSPHRASE);
    for (name, value) in policy.options.iter().chain(secrets.0.iter().filter(|(name, _)| is_used(name))) {
        set(name, &value.replace(char::is_control, ""));
    }
    set("repo1-cipher-type", &if policy.encrypt { "aes-256-cbc" } else { "none" });
    set("expire-auto", &"n");
    set("log-level-console", &"off");
    set("log-level-stderr", &"warn");
    set("log-timestamp", &"n");
    let lines: String = options.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
    let data_dir: PathBuf = data_dir.components().collect();
    format!(
        "# The agent rewrites this file.\n[global]\n{lines}\n[{}]\npg1-path={}\n",
        policy.stanza,
        data_dir.display()
    )
}
