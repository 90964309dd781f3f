//! Checks that go beyond the type, with Patroni's messages.

use super::probe::{Found, Surroundings};
use crate::config::keys::Check;
use crate::config::loose::parse_bool;
use crate::types::address::{bare, split_port};
use serde_json::Value;
use std::path::Path;

/// Hosts that no other member can reach.
const NOT_FOR_OTHERS: [&str; 5] = ["127.0.0.1", "0.0.0.0", "*", "::1", "localhost"];
/// The addresses that `*` expands to.
const EVERYWHERE: [&str; 2] = ["0.0.0.0", "::"];
/// The required binaries; pg_rewind is optional.
const PROGRAMS: [&str; 6] = ["pg_ctl", "initdb", "pg_controldata", "pg_basebackup", "postgres", "pg_isready"];

/// A message about the PostgreSQL binaries.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Complaint(pub String);

/// Applies a check to a value of the right type. Returns as notes the findings that are errors in Patroni but only
/// warnings here.
pub(super) fn apply(check: Check, value: &Value, around: &Surroundings<'_>) -> Result<Vec<String>, String> {
    let text = value.as_str();
    let no_notes = |()| Vec::new();
    match check {
        Check::LogFormat => log_format(value).map(no_notes),
        Check::ConnectAddress => connect_address(text.unwrap_or("")).map(no_notes),
        Check::Listen => listen(text.unwrap_or(""), false, around).map(no_notes),
        Check::ListenHosts => listen(text.unwrap_or(""), true, around).map(no_notes),
        Check::Store => store(text.ok_or("is not a string")?, around),
        Check::ConsulHost => consul_host(text.unwrap_or(""), around),
        Check::StoreList => {
            let items = value.as_array().map(Vec::as_slice).unwrap_or_default();
            collect(items.iter().map(|item| item.as_str().ok_or("is not a list of strings")), around)
        }
        Check::StoreWords => collect(text.unwrap_or("").split(',').map(|word| Ok(word.trim())), around),
        Check::Ports if crate::config::standby_cluster::are_ports(&crate::config::python::text(value)) => {
            Ok(Vec::new())
        }
        Check::Ports => Err("contains a wrong value".to_owned()),
        Check::Ipv4 if text.is_some_and(is_ipv4) => Ok(Vec::new()),
        Check::Ipv4 => Err("Is not a valid ipv4 address".to_owned()),
        Check::Ipv6 if text.is_some_and(|t| t.parse::<std::net::Ipv6Addr>().is_ok()) => Ok(Vec::new()),
        Check::Ipv6 => Err("Is not a valid ipv6 address".to_owned()),
        Check::DataDir => data_dir(text.unwrap_or(""), around).map(no_notes),
        Check::Program => program(text.unwrap_or(""), around).map(no_notes),
        Check::WatchdogMode => watchdog_mode(value).map(no_notes),
        Check::SynchronousMode => {
            let quorum = text.is_some_and(|text| text.eq_ignore_ascii_case("quorum"));
            if quorum || parse_bool(value).is_some() {
                Ok(Vec::new())
            } else {
                Err("invalid value for synchronous_mode".to_owned())
            }
        }
    }
}

fn log_format(value: &Value) -> Result<(), String> {
    let Value::Array(fields) = value else {
        return if value.is_string() { Ok(()) } else { Err("Should be a string or a list".to_owned()) };
    };
    let is_field = |field: &Value| match field {
        Value::String(_) => true,
        Value::Object(map) => map.len() == 1 && map.values().all(Value::is_string),
        _ => false,
    };
    match fields.as_slice() {
        [] => Err("should contain at least one item".to_owned()),
        fields if fields.iter().all(is_field) => Ok(()),
        _ => Err("each item should be a string or a dictionary with string values".to_owned()),
    }
}

fn watchdog_mode(value: &Value) -> Result<(), String> {
    match value {
        Value::Bool(false) => Ok(()),
        Value::String(mode) if matches!(mode.as_str(), "off" | "automatic" | "required") => Ok(()),
        Value::Bool(true) | Value::String(_) => Err("Wrong value".to_owned()),
        _ => Err("expected type is not a string".to_owned()),
    }
}

/// Splits hosts and port as Patroni does: a missing port is 1, brackets are removed only if a host contains colons, and
/// the port may be any integer.
fn split(address: &str) -> Result<(String, i64), String> {
    let wrong = || "contains a wrong value".to_owned();
    let (hosts, port) = split_port(address);
    if !hosts.contains(':') {
        return Ok((hosts.to_owned(), port.unwrap_or("1").trim().parse().map_err(|_| wrong())?));
    }
    // A bracketed address requires a port.
    let port = port.and_then(|port| port.trim().parse().ok()).ok_or_else(wrong)?;
    Ok((hosts.split(',').map(bare).collect::<Vec<_>>().join(","), port))
}

fn connect_address(address: &str) -> Result<(), String> {
    let (host, _) = split(address)?;
    if NOT_FOR_OTHERS.contains(&host.as_str()) {
        let hosts: Vec<String> = NOT_FOR_OTHERS.iter().map(|host| format!("\"{host}\"")).collect();
        return Err(format!("must not contain {}", hosts.join(", ")));
    }
    Ok(())
}

/// Resolves the addresses of `hosts:port` lazily, so that a caller can stop at the first unknown name.
fn addresses<'a>(
    address: &str,
    several: bool,
    around: &'a Surroundings<'_>,
) -> Result<(impl Iterator<Item = Result<std::net::SocketAddr, String>> + use<'a>, u16), String> {
    let (hosts, port) = split(address)?;
    let port = u16::try_from(port).map_err(|_| "port must be 0-65535".to_owned())?;
    let mut hosts: Vec<String> = if several { hosts.split(',').map(str::to_owned).collect() } else { vec![hosts] };
    if hosts.iter().any(|host| host == "*") {
        if hosts.len() > 1 {
            return Err("expecting '*' alone".to_owned());
        }
        hosts = EVERYWHERE.map(str::to_owned).to_vec();
    }
    Ok((hosts.into_iter().map(move |host| around.probe.resolve(&host, port)), port))
}

fn listen(address: &str, several: bool, around: &Surroundings<'_>) -> Result<(), String> {
    let (places, port) = addresses(address, several, around)?;
    for place in places {
        let taken = around.probe.accepts(place?);
        if taken && !around.ignore_listen_port {
            return Err(format!("Port {port} is already in use."));
        }
    }
    Ok(())
}

/// An unreachable DCS is only a note: it need not be running when the configuration is written.
fn store(address: &str, around: &Surroundings<'_>) -> Result<Vec<String>, String> {
    let (places, _) = addresses(address, false, around)?;
    let mut notes = Vec::new();
    for place in places {
        match place {
            Ok(place) if around.probe.accepts(place) => {}
            Ok(_) => notes.push(format!("{address} is not reachable")),
            Err(reason) => notes.push(format!("{address} is not reachable: {reason}")),
        }
    }
    Ok(notes)
}

/// Probes the address that the client would use.
fn consul_host(address: &str, around: &Surroundings<'_>) -> Result<Vec<String>, String> {
    if around.consul.get("url").is_some() {
        return Ok(Vec::new());
    }
    split(address)?;
    let (host, written) = split_port(address);
    match around.consul["port"].as_u64().filter(|port| (1..=65535).contains(port)) {
        Some(port) => store(&format!("{host}:{port}"), around),
        None => store(&format!("{host}:{}", written.unwrap_or("8500")), around),
    }
}

fn collect<'a>(
    addresses: impl Iterator<Item = Result<&'a str, &'static str>>,
    around: &Surroundings<'_>,
) -> Result<Vec<String>, String> {
    let mut notes = Vec::new();
    for address in addresses {
        notes.extend(store(address?, around)?);
    }
    Ok(notes)
}

/// Follows C's `inet_aton`: one to four decimal, octal or hexadecimal numbers; the last one fills the remaining bytes.
fn is_ipv4(text: &str) -> bool {
    let text = text.split_whitespace().next().filter(|word| text.starts_with(word)).unwrap_or("");
    let parts: Vec<&str> = text.split('.').collect();
    let number = |part: &str| match part.strip_prefix("0x").or_else(|| part.strip_prefix("0X")) {
        Some(hex) => u64::from_str_radix(hex, 16).ok(),
        None if part.starts_with('+') => None,
        None if part.len() > 1 && part.starts_with('0') => u64::from_str_radix(part, 8).ok(),
        None => part.parse().ok(),
    };
    let Some((last, first)) = parts.split_last() else { return false };
    let bits = 32_u32.saturating_sub(8 * u32::try_from(first.len()).unwrap_or(4));
    first.len() < 4
        && first.iter().all(|part| number(part).is_some_and(|n| n < 256))
        && number(last).is_some_and(|n| n < 1 << bits)
}

fn data_dir(dir: &str, around: &Surroundings<'_>) -> Result<(), String> {
    if dir.is_empty() {
        return Err("is an empty string".to_owned());
    }
    let probe = around.probe;
    let path = Path::new(dir);
    match probe.look(path) {
        Found::Nothing => return Ok(()),
        Found::File => return Err("is not a directory".to_owned()),
        Found::Directory => {}
    }
    let has_control_file = probe.look(&path.join("global/pg_control")) == Found::File;
    if !has_control_file && probe.names(path)?.iter().all(|name| name.starts_with('.') || name == "lost+found") {
        return Ok(());
    }
    let file = path.join("PG_VERSION");
    if probe.look(&file) == Found::Nothing {
        return Err("doesn't look like a valid data directory".to_owned());
    }
    let version = probe.text(&file)?.trim().to_owned();
    let number: f64 =
        version.parse().map_err(|_| format!("PG_VERSION contains '{version}', which is not a valid version"))?;
    let wal_dir = if number >= 10.0 { "pg_wal" } else { "pg_xlog" };
    if probe.look(&path.join(wal_dir)) != Found::Directory {
        return Err(format!("data dir for the cluster is not empty, but doesn't contain \"{wal_dir}\" directory"));
    }
    let version_line = probe.postgres_version(around.bin_name("postgres"), around.bin_dir())?;
    let installed = major_version(&version_line)
        .ok_or_else(|| format!("unexpected output of 'postgres --version': '{}'", version_line.trim()))?;
    if installed == version {
        return Ok(());
    }
    Err(format!(
        "data_dir directory postgresql version ({version}) doesn't match with 'postgres --version' output ({installed})"
    ))
}

/// The major version ("15", "9.6") in what `postgres --version` prints: `postgres (PostgreSQL) 15.18 (Debian ...)`.
#[must_use]
pub fn major_version(version_line: &str) -> Option<String> {
    let version = version_line.split(' ').nth(2)?;
    let numbers: String = version.chars().take_while(|c| c.is_ascii_digit() || *c == '.').collect();
    let mut parts = numbers.split('.');
    let first: u32 = parts.next()?.parse().ok()?;
    if first >= 10 { Some(first.to_string()) } else { Some(format!("{first}.{}", parts.next()?)) }
}

fn program(name: &str, around: &Surroundings<'_>) -> Result<(), String> {
    if name.is_empty() {
        return Err("is an empty string".to_owned());
    }
    let dir = around.bin_dir();
    if around.probe.has_program(name, dir) { Ok(()) } else { Err(lacks(name, dir)) }
}

fn lacks(name: &str, dir: Option<&str>) -> String {
    format!("does not contain '{name}' in '{}'", dir.unwrap_or("$PATH"))
}

/// Reports the binaries that are missing from `dir`, or from `PATH` if `dir` is empty.
pub(super) fn programs(dir: &str, around: &Surroundings<'_>) -> Vec<Complaint> {
    if !dir.is_empty() {
        match around.probe.look(Path::new(dir)) {
            Found::Nothing => return vec![Complaint(format!("Directory '{dir}' does not exist."))],
            Found::File => return vec![Complaint(format!("'{dir}' is not a directory."))],
            Found::Directory => {}
        }
    }
    let dir = Some(dir).filter(|dir| !dir.is_empty());
    let names = PROGRAMS.iter().map(|program| around.bin_name(program));
    names.filter(|name| !around.probe.has_program(name, dir)).map(|name| Complaint(lacks(name, dir))).collect()
}
