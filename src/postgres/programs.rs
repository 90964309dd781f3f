//! Finds the binaries of a major version. After an upgrade, `bin_dir` still names those of the old one.

use super::PgError;
use super::instance::{Instance, Programs};
use crate::types::PgVersion;
use std::path::{Path, PathBuf};
use tracing::info;

/// Where Debian, Red Hat, SUSE and Alpine install each version.
const PACKAGED: [&str; 4] = [
    "/usr/lib/postgresql/{version}/bin",
    "/usr/pgsql-{version}/bin",
    "/usr/lib/postgresql{version}/bin",
    "/usr/libexec/postgresql{version}",
];

/// Makes [`Instance::bin`] return the binaries of this major version, if the configured ones are of another and these
/// can be found. Runs no binary if that was done before.
pub(super) async fn select(instance: &Instance, major: u32) {
    let configured = instance.settings().postgresql.bin_dir.clone();
    if instance.programs.borrow().as_ref().is_some_and(|known| known.major == major && known.configured == configured) {
        return;
    }
    let version = instance.version_of(instance.bin_in(configured.as_deref(), "postgres")).await.map(PgVersion::number);
    let directory = if version == Some(major) { None } else { search(instance, major, version.is_some()).await.ok() };
    match &directory {
        Some(directory) => info!("Using the binaries of PostgreSQL {major} in {}", directory.display()),
        // They may be installed later.
        None if version.is_some_and(|version| version != major) => return drop(instance.programs.take()),
        None => {}
    }
    instance.programs.replace(Some(Programs { configured, major, directory }));
}

/// The directory with the binaries of this major version.
pub(super) async fn directory(instance: &Instance, major: u32) -> Result<PathBuf, PgError> {
    let current = instance.bin("postgres");
    let in_path = || crate::sys::find_program(&current.to_string_lossy()).and_then(|path| path.canonicalize().ok());
    let program = if current.is_absolute() { Some(current.clone()) } else { in_path() };
    if let Some(program) = program
        && instance.version_of(program.clone()).await.is_some_and(|version| version.number() == major)
        && let Some(directory) = program.parent()
    {
        return Ok(directory.to_owned());
    }
    search(instance, major, true).await
}

/// Without `tries_packages`, a `bin_dir` that is simply wrong is not replaced by an unrelated installation.
async fn search(instance: &Instance, major: u32, tries_packages: bool) -> Result<PathBuf, PgError> {
    let settings = instance.settings();
    let packaged = PACKAGED.into_iter().filter(|_| tries_packages);
    let fill = |template: &str| PathBuf::from(template.replace("{version}", &major.to_string()));
    let mut candidates: Vec<PathBuf> = settings.postgresql.bin_dir_template.as_deref().map(fill).into_iter().collect();
    candidates.extend(settings.postgresql.bin_dir.iter().flat_map(|configured| siblings(configured, major)));
    candidates.extend(packaged.map(fill));
    for candidate in &candidates {
        let program = instance.bin_in(Some(candidate), "postgres");
        if program.is_file() && instance.version_of(program).await.is_some_and(|version| version.number() == major) {
            return Ok(candidate.clone());
        }
    }
    let tried: Vec<_> = candidates.iter().map(|candidate| candidate.to_string_lossy()).collect();
    Err(PgError::Program(format!(
        "PostgreSQL {major} is not in {}; install it, or set postgresql.bin_dir_template",
        tried.join(", ")
    )))
}

/// The directory with `major` in place of each number that can be a major version.
fn siblings(directory: &Path, major: u32) -> Vec<PathBuf> {
    let text = directory.to_string_lossy();
    let parts: Vec<&[u8]> = text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()).collect();
    let parts: Vec<_> = parts.into_iter().map(String::from_utf8_lossy).collect();
    let (major, mut found) = (major.to_string(), Vec::new());
    for number in parts.iter().filter(|part| part.len() == 2 && part.parse::<u8>().is_ok()) {
        let sibling: String = parts.iter().map(|part| if part == number { major.as_str() } else { part }).collect();
        if !found.contains(&PathBuf::from(&sibling)) {
            found.push(sibling.into());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::postgres::test_settings::settings;
    use std::os::unix::fs::PermissionsExt;
    use std::sync::Arc;

    #[test]
    fn version_numbers_in_a_path_are_replaced() {
        let of = |path: &str| siblings(Path::new(path), 18);
        assert_eq!(of("/opt/pg17/lib/17/bin"), [Path::new("/opt/pg18/lib/18/bin")]);
        assert_eq!(of("/disk01/pgsql-15/bin"), [Path::new("/disk18/pgsql-15/bin"), Path::new("/disk01/pgsql-18/bin")]);
        assert!(of("/usr/local/pgsql2017/bin").is_empty());
    }

    #[tokio::test]
    async fn the_binaries_follow_the_version_even_after_the_old_ones_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        for (name, major) in [("pg41", 41), ("pg42", 42), ("other-43", 43)] {
            let program = dir.path().join(name).join("postgres");
            std::fs::create_dir(program.parent().unwrap()).unwrap();
            std::fs::write(&program, format!("#!/bin/sh\necho 'postgres (PostgreSQL) {major}.1'\n")).unwrap();
            std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        }
        let mut given = settings(dir.path());
        given.postgresql.bin_dir = Some(dir.path().join("pg41"));
        given.postgresql.bin_dir_template = Some(format!("{}/other-{{version}}", dir.path().display()));
        let instance = Instance::new(Arc::new(given), Clock::system());
        for (major, name) in [(42, "pg42"), (41, "pg41"), (43, "other-43"), (44, "pg41")] {
            select(&instance, major).await;
            assert_eq!(instance.bin("initdb"), dir.path().join(name).join("initdb"), "{major}");
        }
        assert!(directory(&instance, 44).await.unwrap_err().to_string().contains("set postgresql.bin_dir_template"));
        std::fs::remove_dir_all(dir.path().join("pg41")).unwrap();
        select(&instance, 42).await;
        assert_eq!(instance.bin("initdb"), dir.path().join("pg42/initdb"));
    }
}
