//! `patroni connect --install`.

use super::machine::is_root;
use super::service::{is_enabled_and_active, run, unit_text};
use super::{block_on, say};
use crate::clients::connect::{ConnectArguments, DEFAULT_PORT};
use crate::sys::{durable, unit};
use anyhow::{Context as _, Error, Result, anyhow, bail};
use clap::ValueEnum;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const UNIT: &str = include_str!("../../../deploy/systemd/patroni-connect.service");
const EXAMPLE: &str = " db1,db2,db3 --ca-file /etc/patroni-connect/ca.crt\n";

/// Installs and starts the service. A second run with other options replaces it.
pub fn install(given: &ConnectArguments) -> Result<()> {
    given.check().map_err(|error| anyhow!("{error:#}"))?;
    if !is_root() || !Path::new("/run/systemd/system").is_dir() {
        bail!("--install needs root and systemd; use sudo, or omit it to run in the foreground");
    }
    let name = match given.listen.port() {
        DEFAULT_PORT => "patroni-connect".to_owned(),
        port => format!("patroni-connect-{port}"),
    };
    // The service has a user of its own, which cannot read a home directory. The application reads this copy too.
    let ca_file = given.ca_file.as_ref().map(|_| PathBuf::from(format!("/etc/{name}/ca.crt")));
    let mut installed = given.clone();
    installed.ca_file = ca_file;
    let unit = service(&installed, &std::env::current_exe()?)?;
    if let Some((from, to)) = given.ca_file.as_ref().zip(installed.ca_file.as_ref()) {
        update(to, &fs::read(from).with_context(|| format!("cannot read {}", from.display()))?)?;
    }
    let has_changed = update(Path::new(&format!("/etc/systemd/system/{name}.service")), unit.as_bytes())?;
    if has_changed || !is_enabled_and_active(&name) {
        run("systemctl", &["daemon-reload"])?;
        run("systemctl", &["enable", &name])?;
        run("systemctl", &["restart", &name]).map_err(|error| anyhow!("{error:#}; see `journalctl -u {name}`"))?;
        say(format!("Started {name}.service"));
    }
    match block_on(async { installed.instructions().await.map_err(Error::msg) }) {
        Ok(lines) => lines.iter().for_each(say),
        Err(problem) => say(format!(
            "WARNING: the cluster cannot be reached: {problem:#}. The service keeps trying, and then prints the \
             connection strings to `journalctl -u {name}`."
        )),
    }
    Ok(())
}

/// Returns whether the file had another content.
fn update(file: &Path, content: &[u8]) -> Result<bool> {
    if fs::read(file).is_ok_and(|present| present == content) {
        return Ok(false);
    }
    let write = || {
        if let Some(directory) = file.parent().filter(|directory| !directory.exists()) {
            fs::create_dir_all(directory)?;
            fs::set_permissions(directory, fs::Permissions::from_mode(0o755))?;
        }
        durable::replace(file, content, 0o644)
    };
    write().with_context(|| format!("cannot write {}", file.display()))?;
    say(format!("Wrote {}", file.display()));
    Ok(true)
}

/// The text of the unit.
fn service(it: &ConnectArguments, program: &Path) -> Result<String> {
    let networks: Vec<String> = it.allowlist.iter().map(ToString::to_string).collect();
    let options = [
        ("ca-file", it.ca_file.as_ref().map(|file| file.display().to_string())),
        ("scope", it.scope.clone()),
        ("listen", Some(it.listen.to_string())),
        ("allowlist", Some(networks.join(",")).filter(|list| !list.is_empty())),
        ("http", it.http.map(|address| address.to_string())),
        ("max-lag", it.max_lag.map(|bytes| bytes.to_string())),
        ("wait-timeout", Some(it.wait_timeout.to_string())),
        ("max-connections", Some(it.max_connections.to_string())),
        ("server-name", it.server_name.clone()),
        ("driver", it.driver.to_possible_value().map(|driver| driver.get_name().to_owned())),
        ("dbname", it.dbname.clone()),
        ("username", it.username.clone()),
    ];
    let options = options.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", value?)));
    let words = std::iter::once(it.members.join(",")).chain(options).chain(it.spread.then(|| "--spread".to_owned()));
    let word = |text: String| unit::argument(&text).with_context(|| format!("{text:?} cannot be written in a unit"));
    let (mut line, mut credentials) = (words.map(word).collect::<Result<Vec<_>, _>>()?.join(" "), String::new());
    // systemd reads these files as root, and gives the service a copy.
    for (name, file) in [("cert", &it.cert_file), ("key", &it.key_file)] {
        let Some(file) = file else { continue };
        let path = file.to_str().filter(|path| path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)));
        let path = path.with_context(|| format!("--{name}-file needs a path of letters, digits, '.', '_' and '-'"))?;
        line += &format!(" --{name}-file=${{CREDENTIALS_DIRECTORY}}/{name}");
        credentials += &format!("LoadCredential={name}:{path}\n");
    }
    Ok(unit_text(UNIT, program)?.replace(EXAMPLE, &format!(" {line}\n{credentials}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[test]
    fn the_unit_has_the_options_as_text() {
        let words = ["connect", "db1,db2", "--install", "--max-lag=1kB", "--cert-file=/c.pem", "-d", "a $b %n\""];
        let unit = service(&ConnectArguments::parse_from(words), Path::new("/bin/patroni")).unwrap();
        let expected = "\nExecStart=/bin/patroni connect db1:8008,db2:8008 --listen=127.0.0.1:5000 --max-lag=1024 \
            --wait-timeout=30 --max-connections=10000 --driver=libpq \"--dbname=a $$b %%n\\\"\" \
            --cert-file=${CREDENTIALS_DIRECTORY}/cert\nLoadCredential=cert:/c.pem\n";
        assert!(unit.starts_with("[Unit]") && unit.contains(expected), "{unit}");
        let broken = ConnectArguments::parse_from(["connect", "db1", "-U", "a\nUser=root"]);
        assert!(service(&broken, Path::new("/bin/patroni")).is_err());
    }
}
