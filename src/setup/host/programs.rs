//! Finds the PostgreSQL binaries.

use super::machine::Machine;
use crate::config::validate::{Probe as _, major_version};
use crate::setup::system::System;
use crate::sys;
use anyhow::{Context as _, Error, Result, anyhow, bail};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// From 13 on, a standby follows another primary without a restart.
pub const OLDEST: u32 = 13;
const NEEDED: [&str; 6] = ["postgres", "initdb", "pg_ctl", "pg_basebackup", "pg_controldata", "pg_rewind"];

pub struct Installation {
    pub bin_dir: PathBuf,
    pub major: u32,
}

fn examine(bin_dir: &Path) -> Result<Installation> {
    if let Some(missing) = NEEDED.iter().find(|name| !System.has_program(name, bin_dir.to_str())) {
        bail!("{} has no {missing} that the agent's user can run", bin_dir.display());
    }
    let version = System.postgres_version("postgres", bin_dir.to_str()).map_err(Error::msg)?;
    let major = major_version(&version).and_then(|major| major.parse().ok()).filter(|major| *major >= OLDEST);
    let major = major.context(format!("{} is not PostgreSQL {OLDEST} or later", version.trim()))?;
    Ok(Installation { bin_dir: bin_dir.to_owned(), major })
}

/// That in PATH, then those of Debian's and Red Hat's packages, the newest first.
fn installed() -> Vec<Installation> {
    let below = |dir: &str| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let red_hat = below("/usr").filter(|dir| dir.to_string_lossy().starts_with("/usr/pgsql-"));
    let packaged = below("/usr/lib/postgresql").chain(red_hat).filter_map(|dir| examine(&dir.join("bin")).ok());
    let mut all: Vec<Installation> = packaged.collect();
    all.sort_by_key(|it| std::cmp::Reverse(it.major));
    let in_path = sys::find_program("initdb").and_then(|initdb| examine(initdb.canonicalize().ok()?.parent()?).ok());
    in_path.into_iter().chain(all).collect()
}

/// The installation for a new cluster, or for one that runs this major version.
pub fn find(machine: &Machine<'_>, wanted: Option<u32>) -> Result<Installation> {
    let all = machine.as_user(|| match &machine.args.bin_dir {
        Some(bin_dir) => examine(bin_dir).map(|given| vec![given]),
        None => Ok(installed()),
    })?;
    let found: Vec<String> = all.iter().map(|it| it.major.to_string()).collect();
    let found = if found.is_empty() { "none".to_owned() } else { found.join(", ") };
    all.into_iter().find(|it| wanted.is_none_or(|major| major == it.major)).with_context(|| match wanted {
        Some(major) => {
            format!("the cluster runs PostgreSQL {major}, but this host has {found}; install it, or use --bin-dir")
        }
        None => format!("PostgreSQL {OLDEST} or later was not found; install the server package, or use --bin-dir"),
    })
}

/// initdb would report a missing locale only after the agent has started.
pub fn check_locale(locale: &str, remedy: &str) -> Result<()> {
    let mut command = tokio::process::Command::new(sys::system_program("locale"));
    command.env("LC_ALL", locale);
    match super::block_on(async { sys::output(&mut command, Duration::from_secs(10)).await.map_err(Error::from) }) {
        Ok(output) if !output.stderr.is_empty() => Err(anyhow!("the locale {locale} is not installed; {remedy}")),
        _ => Ok(()),
    }
}

/// The libraries in a value of `shared_preload_libraries` that an installation lacks. `pg_config` may not be installed,
/// so the default directories are tried, and none is reported for another layout.
pub fn missing_libraries<'a>(bin_dir: &Path, list: &'a str) -> Vec<&'a str> {
    let candidates = ["lib", "lib/postgresql", "lib64", "lib64/pgsql"].map(|dir| bin_dir.join("..").join(dir));
    let Some(lib_dir) = candidates.iter().find(|dir| dir.join("plpgsql.so").exists()) else { return Vec::new() };
    let is_missing = |name: &&str| {
        let path = lib_dir.join(name.trim_start_matches("$libdir/"));
        !name.is_empty() && !path.is_file() && !path.with_added_extension("so").is_file()
    };
    list.split(',').map(|name| name.trim().trim_matches('"')).filter(is_missing).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_library_that_is_known_to_be_missing_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let (bin, lib) = (dir.path().join("bin"), dir.path().join("lib"));
        [&bin, &lib].iter().for_each(|dir| std::fs::create_dir(dir).unwrap());
        let list = r#"plpgsql, "$libdir/plpgsql.so",pg_cron"#;
        assert_eq!(missing_libraries(&bin, list), [""; 0]);
        std::fs::write(lib.join("plpgsql.so"), "").unwrap();
        assert_eq!(missing_libraries(&bin, list), ["pg_cron"]);
        assert_eq!(missing_libraries(&bin, ""), [""; 0]);
    }
}
