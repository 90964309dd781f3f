//! Makes `psql` without options connect to the member's server instead of the empty one that Debian's package creates.
//! Debian's wrapper of the client programs takes its default from `user_clusters`.

use super::machine::{Machine, is_root};
use super::say;
use crate::cluster::membership::Ports;
use crate::config::membership::CONFIG_FILE;
use crate::membership::State;
use crate::postgres::configuration::conf_file;
use crate::sys::durable;
use anyhow::{Context as _, Result};
use std::fs;
use std::path::{Path, PathBuf};

pub const POSTGRES_PORT: u16 = 5432;
const MAP: &str = "/etc/postgresql-common/user_clusters";
const MARK: &str = "# the server of patroni";
/// Objects that initdb creates have lower OIDs.
const FIRST_USER_OID: u32 = 16384;

fn below(dir: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn number(path: &Path) -> Option<u32> {
    path.file_name()?.to_str()?.parse().ok()
}

/// The value of a parameter in each of Debian's clusters.
fn debian_settings(parameter: &str) -> impl Iterator<Item = Option<String>> {
    let files = below("/etc/postgresql").flat_map(below).map(|cluster| cluster.join("postgresql.conf"));
    files.filter_map(|file| fs::read_to_string(file).ok()).map(move |text| {
        conf_file::parse(&text).into_iter().rfind(|(name, _)| name == parameter).map(|(_, value)| value)
    })
}

/// The ports of Debian's clusters, which may be stopped now but start at boot.
pub fn debian_ports() -> Vec<u16> {
    debian_settings("port").map(|port| port.and_then(|port| port.parse().ok()).unwrap_or(POSTGRES_PORT)).collect()
}

/// Whether no database, table or tablespace has been created in this data directory.
fn is_unused(data_dir: &Path) -> bool {
    let base = data_dir.join("base");
    let mut files = below(&base).chain(below(&base).flat_map(below)).chain(below(data_dir.join("pg_tblspc")));
    base.is_dir() && files.all(|file| number(&file).is_none_or(|oid| oid < FIRST_USER_OID))
}

fn may_change(machine: &Machine<'_>) -> bool {
    is_root() && machine.args.config == Path::new(CONFIG_FILE)
}

fn without_own_line(map: &str) -> String {
    map.lines().filter(|line| !line.ends_with(MARK)).flat_map(|line| [line, "\n"]).collect()
}

/// The port of the member, unless a client without options connects to it anyway.
fn hidden_port(ports: &Ports) -> Option<u16> {
    let default = if let [only] = debian_ports().as_slice() { *only } else { POSTGRES_PORT };
    ports.postgres.filter(|port| *port != default)
}

/// The new text of the file. `None` if scripts may rely on the present default, such as a nightly `pg_dump`.
fn new_map(machine: &Machine<'_>, port: u16) -> Option<String> {
    let map = fs::read_to_string(MAP).ok().filter(|_| may_change(machine))?;
    let others = without_own_line(&map);
    let has_rules = others.lines().map(str::trim).any(|line| !line.is_empty() && !line.starts_with('#'));
    let unused: Vec<bool> =
        debian_settings("data_directory").map(|dir| dir.is_some_and(|dir| is_unused(Path::new(&dir)))).collect();
    let is_free = map.contains(MARK) || !unused.is_empty() && !unused.contains(&false);
    let clients = below("/usr/lib/postgresql").filter(|dir| dir.join("bin/psql").exists());
    let version = clients.filter_map(|dir| number(&dir)).max()?;
    (is_free && !has_rules).then(|| format!("{others}* * {version} /var/run/postgresql:{port} * {MARK}\n"))
}

/// For `--dry-run`.
pub fn step(machine: &Machine<'_>, ports: &Ports) -> Option<String> {
    new_map(machine, hidden_port(ports)?).map(|_| format!("make this server the default of psql in {MAP}"))
}

/// Makes the member's server the default, or says how to reach it. Returns whether the default changed.
pub fn select(machine: &Machine<'_>, state: &State) -> bool {
    let Some(port) = state.entry().ok().and_then(|entry| hidden_port(&entry.ports)) else { return false };
    let before = fs::read(MAP).ok();
    say(match new_map(machine, port).map(|map| durable::replace(Path::new(MAP), map.as_bytes(), 0o644)) {
        Some(Ok(())) => format!("`psql` now connects to this server by default, on port {port} ({MAP})"),
        Some(Err(error)) => format!("WARNING: cannot write {MAP}: {error:#}. Connect with `psql -p {port}`"),
        None => format!("WARNING: `psql` without options does not connect to {}; use `psql -p {port}`", state.scope),
    });
    fs::read(MAP).ok() != before
}

/// The units of PostgreSQL's RPM packages would take the port at boot, or start an adopted server as a primary.
pub fn warn_of_red_hat_units() {
    for link in below("/etc/systemd/system/multi-user.target.wants") {
        let unit = link.file_stem().unwrap_or_default().to_string_lossy();
        if unit.strip_prefix("postgresql-").is_some_and(|major| major.parse::<u32>().is_ok()) {
            say(format!(
                "WARNING: {unit}.service starts a server at boot. Unless that server has another port and data \
                 directory than this member, run `systemctl disable {unit}`"
            ));
        }
    }
}

/// Undoes [`select`].
pub fn restore(machine: &Machine<'_>) -> Result<()> {
    let Some(map) = fs::read_to_string(MAP).ok().filter(|map| may_change(machine) && map.contains(MARK)) else {
        return Ok(());
    };
    durable::replace(Path::new(MAP), without_own_line(&map).as_bytes(), 0o644).context(MAP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_with_any_user_data_is_in_use() {
        for (added, expected) in
            [("base/5/1259_fsm", true), ("base/5/16384", false), ("base/16390", false), ("pg_tblspc/16400", false)]
        {
            let dir = tempfile::tempdir().unwrap();
            assert!(!is_unused(dir.path()), "its disk may not be mounted");
            ["base/5/1259", added].iter().for_each(|name| fs::create_dir_all(dir.path().join(name)).unwrap());
            assert_eq!(is_unused(dir.path()), expected, "{added}");
        }
    }
}
