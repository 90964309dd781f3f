//! A fake host for the checks, and the base configuration that the tests modify.

mod messages;
mod properties;
mod report;

use crate::config::validate::*;
use crate::config::{known, yaml};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

/// On this host `here` resolves, port 1 is open on all hosts except localhost, and PostgreSQL 15 is in /pg and in PATH.
#[derive(Default)]
struct Machine {
    files: BTreeMap<&'static str, &'static str>,
    folders: Vec<&'static str>,
}

impl Probe for Machine {
    fn resolve(&self, host: &str, port: u16) -> Result<SocketAddr, String> {
        let host = if host == "here" { "10.0.0.1" } else { host };
        let address = host.parse().map_err(|_| "[Errno -2] Name or service not known".to_owned())?;
        Ok(SocketAddr::new(address, port))
    }

    fn accepts(&self, address: SocketAddr) -> bool {
        address.port() == 1 && !address.ip().is_loopback()
    }

    fn look(&self, path: &Path) -> Found {
        match path.to_str().unwrap() {
            path if self.files.contains_key(path) => Found::File,
            path if path == "/pg" || self.folders.contains(&path) => Found::Directory,
            _ => Found::Nothing,
        }
    }

    fn names(&self, directory: &Path) -> Result<Vec<String>, String> {
        let all = self.files.keys().chain(&self.folders).map(Path::new);
        let inside = all.filter(|path| path.parent() == Some(directory));
        Ok(inside.map(|path| path.file_name().unwrap().to_str().unwrap().to_owned()).collect())
    }

    fn text(&self, file: &Path) -> Result<String, String> {
        Ok(self.files[file.to_str().unwrap()].to_owned())
    }

    fn has_program(&self, name: &str, directory: Option<&str>) -> bool {
        name != "nothing" && directory.is_none_or(|directory| directory == "/pg")
    }

    fn postgres_version(&self, name: &str, _: Option<&str>) -> Result<String, String> {
        Ok(if name == "old" { "postgres (PostgreSQL) 9.6.24" } else { "postgres (PostgreSQL) 15.18 (Debian)" }.into())
    }
}

fn good() -> Value {
    json!({
        "name": "a", "scope": "s",
        "restapi": {"listen": "127.0.0.1:8008", "connect_address": "10.0.0.1:8008"},
        "etcd3": {"host": "here:1"},
        "postgresql": {
            "listen": "127.0.0.1:5432", "connect_address": "10.0.0.1:5432", "data_dir": "/new",
            "authentication": {"superuser": {"username": "u"}, "replication": {"username": "r"}},
        },
    })
}

fn of_text(text: &str, machine: &Machine) -> Report {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    let mut report = validate(Some(file.path()), vec![], machine, false, crate::dcs::STORES).unwrap();
    let name = file.path().display().to_string();
    for line in report.errors.iter_mut().chain(&mut report.warnings) {
        *line = line.replace(&name, "f");
    }
    report
}

/// The report for the valid configuration with these changes; null removes a key.
fn changed(change: &Value, machine: &Machine) -> Report {
    let mut tree = good().as_object().unwrap().clone();
    crate::config::patch(&mut tree, change.as_object().unwrap());
    of_text(&yaml::dump(&Value::Object(tree), false), machine)
}

/// Patroni's part of a line.
fn message(line: &str) -> &str {
    line.rsplit_once(" (f, line ").map_or(line, |(message, _)| message)
}

fn messages(change: &Value) -> Vec<String> {
    changed(change, &Machine::default()).errors.iter().map(|line| message(line).to_owned()).collect()
}
