//! Makes the service wait for the file systems of the data. Below a missing mount, the agent would copy the database.

use super::machine::Machine;
use super::say;
use super::service::{self, Service};
use crate::config::CtlConfig;
use crate::postgres::data_dir::volumes;
use crate::sys::{durable, unit};
use anyhow::{Context as _, Result};
use std::path::{Path, PathBuf};

const FILE: &str = "/etc/systemd/system/patroni.service.d/patroni-mounts.conf";
const HEADER: &str = "# Written by `patroni init` and `patroni join`.\n[Unit]\n";

/// For `--dry-run`.
pub fn step(service: &Service) -> Option<String> {
    (!matches!(service, Service::Manual(_))).then(|| format!("make the service wait for the data's mounts, in {FILE}"))
}

/// Adds this host's directories to the drop-in. Returns whether that changed it.
pub fn require(machine: &Machine<'_>, service: &Service) -> Result<bool> {
    if matches!(service, Service::Manual(_)) {
        return Ok(false);
    }
    let tree = CtlConfig::load(Some(&machine.args.config), [], None, crate::dcs::STORES)?.tree;
    let path = |key: &str| tree.get("postgresql")?.pointer(key)?.as_str().map(PathBuf::from);
    let mut directories =
        machine.as_user(|| Ok(path("/data_dir").map(|dir| volumes::directories(&dir))))?.unwrap_or_default();
    directories.extend(path("/config_dir").into_iter().chain(path("/basebackup/waldir")).chain([machine.dir.clone()]));
    let file = Path::new(FILE);
    let old = std::fs::read_to_string(file).unwrap_or_default();
    let new = extended(&old, &directories);
    if new == old {
        return Ok(false);
    }
    let write = || {
        std::fs::create_dir_all(file.with_file_name("")).and_then(|()| durable::replace(file, new.as_bytes(), 0o644))
    };
    write().with_context(|| format!("cannot write {FILE}"))?;
    service::run("systemctl", &["daemon-reload"])?;
    say(format!("The service waits for the mounts of the directories in {FILE}"));
    Ok(true)
}

/// No line is removed, because a link cannot be followed while its volume is missing.
fn extended(old: &str, directories: &[PathBuf]) -> String {
    let mut content = if old.is_empty() { HEADER.to_owned() } else { old.to_owned() };
    for line in directories.iter().map(|directory| unit::mounts_line(&[directory])) {
        if !content.lines().any(|present| present == line) {
            content = format!("{}\n{line}\n", content.trim_end());
        }
    }
    content
}

/// Undoes [`require`].
pub fn forget(service: &Service) -> Result<()> {
    match service {
        Service::Installed(_) if Path::new(FILE).exists() => {
            durable::remove_file(Path::new(FILE)).context(FILE)?;
            service::run("systemctl", &["daemon-reload"])
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_added_once_and_kept() {
        let first = extended("", &["/a".into(), "/b c".into(), "/a".into()]);
        assert_eq!(first, format!("{HEADER}RequiresMountsFor=/a\nRequiresMountsFor=\"/b c\"\n"));
        assert_eq!(extended(&first, &["/a".into()]), first);
    }
}
