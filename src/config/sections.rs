//! `restapi`, `ctl`, `log`, `citus` and `watchdog` as typed settings.

use super::keys::{self, Rule};
use super::loose::{Bytes, Flag, Text, parse_bool};
use super::python;
use super::reader::Section;
use super::settings::{BasicAuth, Citus, Ctl, Log, RestApi, Secret, VerifyClient, Watchdog, WatchdogMode};
use crate::types::address::{netloc, split_host_port};
use serde_json::{Map, Value};

/// Each of them is renamed when the log goes on to a new file.
const MOST_FILES: i64 = 10_000;

/// Reads `restapi` (CFG-20).
pub(super) fn restapi(section: &Section<'_>) -> RestApi {
    let listen = section.required::<Text>("listen").map(|text| text.0).unwrap_or_default();
    let port = split_host_port(&listen, 0).map(|(_, port)| port);
    if !listen.is_empty() && port.is_none_or(|port| port == 0) {
        section.problem("listen", &format!("expected <HOST>:<PORT>, but got \"{listen}\""));
    }
    let port = port.unwrap_or(0);
    let connect_address = section.text("connect_address").unwrap_or_else(|| listen.clone());
    let address = netloc(&connect_address, port).unwrap_or_else(|| {
        section.problem("connect_address", &format!("expected <HOST>:<PORT>, but got \"{connect_address}\""));
        connect_address
    });
    RestApi {
        listen,
        connect_address: address,
        authentication: authentication(section),
        certfile: section.path("certfile"),
        keyfile: section.path("keyfile"),
        keyfile_password: section.text("keyfile_password").map(Secret::new),
        cafile: section.path("cafile"),
        ciphers: section.text("ciphers"),
        verify_client: verify_client(section),
        allowlist: allowlist(section),
        allowlist_include_members: section.flag("allowlist_include_members"),
        http_extra_headers: section.section("http_extra_headers").texts(),
        https_extra_headers: section.section("https_extra_headers").texts(),
        request_queue_size: amount(section, "request_queue_size"),
        server_tokens: section.text_or_default("server_tokens"),
        ui: section.value_or_default::<Flag>("ui").0,
    }
}

/// One entry may stand for itself: in Patroni what is no list admits everybody.
fn allowlist(section: &Section<'_>) -> Option<Vec<String>> {
    match section.raw("allowlist")? {
        Value::Array(items) => Some(items.iter().map(python::text).collect()),
        Value::String(entries) => {
            let entries = entries.split(',').map(str::trim).filter(|entry| !entry.is_empty());
            Some(entries.map(str::to_owned).collect())
        }
        _ => {
            section.problem("allowlist", "is not a list");
            None
        }
    }
}

fn verify_client(section: &Section<'_>) -> VerifyClient {
    match section.text("verify_client").unwrap_or_default().to_lowercase().as_str() {
        "required" => VerifyClient::Required,
        "optional" => VerifyClient::Optional,
        "" | "none" => VerifyClient::None,
        other => {
            section.problem("verify_client", &format!("'{other}' is none of none, optional, required"));
            VerifyClient::None
        }
    }
}

/// Reads `ctl` (CFG-21): without credentials or CA of its own it has those of `restapi`.
pub(super) fn ctl(section: &Section<'_>, restapi: &Section<'_>) -> Ctl {
    Ctl {
        authentication: authentication(section).or_else(|| authentication(restapi)),
        insecure: section.flag("insecure"),
        cacert: section.path("cacert").or_else(|| restapi.path("cafile")),
        certfile: section.path("certfile"),
        keyfile: section.path("keyfile"),
        keyfile_password: section.text("keyfile_password").map(Secret::new),
    }
}

fn authentication(section: &Section<'_>) -> Option<BasicAuth> {
    let pair = section.section("authentication");
    if !pair.present() {
        if section.is_blank("authentication") {
            // Whoever wrote the key does not want an open API.
            section.problem("authentication", "expected username and password below it");
            return None;
        }
        return old_authentication(section);
    }
    let username = pair.required::<Text>("username")?.0;
    let password = pair.required::<Text>("password")?.0;
    Some(BasicAuth { username, password: Secret::new(password) })
}

/// `auth: username:password`, from before there was `authentication` (CFG-29).
fn old_authentication(section: &Section<'_>) -> Option<BasicAuth> {
    let text = section.text("auth")?;
    let Some((username, password)) = text.split_once(':') else {
        section.problem("auth", "expected <username>:<password>");
        return None;
    };
    Some(BasicAuth { username: username.to_owned(), password: Secret::new(password) })
}

/// Reads `log` (LOG-*).
pub(super) fn log(section: &Section<'_>) -> Log {
    let dateformat = section.raw("dateformat").and_then(|value| {
        if !value.is_string() {
            section.warn(format!("Expected log dateformat to be a string, but got \"{}\"", python::type_name(value)));
        }
        value.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
    });
    let loggers = section.section("loggers");
    section.section("static_fields").name_misread();
    Log {
        json: json_type(section),
        level: level(section, "level").unwrap_or_else(|| section.text_or_default("level")),
        traceback_level: level(section, "traceback_level")
            .unwrap_or_else(|| section.text_or_default("traceback_level")),
        format: section.raw("format").cloned().unwrap_or_else(|| keys::default("log.format")),
        dateformat,
        static_fields: section
            .section("static_fields")
            .entries()
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect::<Map<_, _>>(),
        // In Python a queue of size zero or less has no limit.
        max_queue_size: section
            .number("max_queue_size")
            .and_then(|lines| usize::try_from(lines).ok())
            .filter(|lines| *lines > 0)
            .unwrap_or(usize::MAX),
        dir: section.path("dir"),
        file_num: file_num(section),
        file_size: u64::try_from(section.value_or_default::<Bytes>("file_size").0).unwrap_or(0),
        mode: section.number("mode").and_then(|mode| u32::try_from(mode).ok()),
        loggers: loggers.entries().filter_map(|(name, _)| Some((name.clone(), level(&loggers, name)?))).collect(),
        deduplicate_heartbeat_logs: section.flag("deduplicate_heartbeat_logs"),
    }
}

fn file_num(section: &Section<'_>) -> u32 {
    let number = section.number("file_num").unwrap_or_default();
    if !(0..=MOST_FILES).contains(&number) {
        section.problem("file_num", &format!("{number} is not between 0 and {MOST_FILES}"));
    }
    u32::try_from(number).unwrap_or_default()
}

fn json_type(section: &Section<'_>) -> bool {
    let kind = section.text_or_default("type");
    if !["plain", "json"].contains(&kind.as_str()) {
        section.problem("type", &format!("'{kind}' is none of plain, json"));
    }
    kind == "json"
}

fn level(section: &Section<'_>, key: &str) -> Option<String> {
    let name = section.text(key)?.to_uppercase();
    let Some(Rule::OneOf { words, .. }) = keys::find("log.level").map(|row| row.rule) else { return Some(name) };
    if words.contains(&name.as_str()) {
        return Some(name);
    }
    section.problem(key, &format!("'{name}' is none of {}", words.join(", ")));
    None
}

/// Patroni passes a section over that is not complete; here a warning says so.
pub(super) fn citus(section: &Section<'_>) -> Option<Citus> {
    if !section.present() {
        return None;
    }
    let group = section.number("group").and_then(|group| u32::try_from(group).ok());
    let citus = group.zip(section.text("database")).map(|(group, database)| Citus { group, database });
    if citus.is_none() {
        section.warn("citus needs a group (a number from 0 on) and a database: without both it has no effect".into());
    }
    citus
}

/// Reads `watchdog` (WD-*).
pub(super) fn watchdog(section: &Section<'_>) -> Watchdog {
    let mode = match section.raw("mode") {
        None => WatchdogMode::Automatic,
        Some(value) => match python::text(value).to_lowercase().as_str() {
            "off" | "disable" | "disabled" => WatchdogMode::Off,
            "auto" | "automatic" => WatchdogMode::Automatic,
            "require" | "required" => WatchdogMode::Required,
            text => {
                // Patroni goes on without a watchdog.
                if parse_bool(value) != Some(false) {
                    section.problem("mode", &format!("'{text}' is none of off, automatic, required"));
                }
                WatchdogMode::Off
            }
        },
    };
    Watchdog {
        mode,
        device: section.path_or_default("device"),
        driver: section.text_or_default("driver"),
        safety_margin: section.number("safety_margin").unwrap_or_default(),
    }
}

/// A number of things, with the bounds and the default of the key's row.
fn amount(section: &Section<'_>, key: &str) -> u32 {
    section.number(key).and_then(|number| u32::try_from(number).ok()).unwrap_or_default()
}
