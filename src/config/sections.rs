//! `restapi`, `ctl`, `log`, `citus` and `watchdog` as typed settings.

use super::keys::{self, Rule};
use super::loose::{Bytes, Flag, Text, parse_bool, parse_int};
use super::python;
use super::reader::Section;
use super::settings::{BasicAuth, Citus, Ctl, Log, RestApi, Secret, VerifyClient, Watchdog, WatchdogMode};
use crate::types::address::{netloc, split_host_port};
use indexmap::{IndexMap, IndexSet};
use serde_json::{Map, Value};
use std::time::Duration;

pub(super) fn restapi(section: &Section<'_>) -> RestApi {
    let listen = section.required::<Text>("listen").map(|text| text.0).unwrap_or_default();
    let port = split_host_port(&listen, 0).map(|(_, port)| port);
    if !listen.is_empty() && port.is_none_or(|port| port == 0) {
        section.problem("listen", &format!("expected <HOST>:<PORT>, but got \"{listen}\""));
    }
    let port = port.unwrap_or(0);
    let connect_address = section.address("connect_address").unwrap_or_else(|| listen.clone());
    let address = netloc(&connect_address, port).unwrap_or_else(|| {
        section.problem("connect_address", &format!("expected <HOST>:<PORT>, but got \"{connect_address}\""));
        connect_address
    });
    let authentication = authentication(section);
    let alternate_password = section.text("alternate_password").filter(|text| !text.is_empty()).map(Secret::new);
    if alternate_password.is_some() && authentication.is_none() {
        section.problem("alternate_password", "requires restapi.authentication");
    }
    RestApi {
        listen,
        connect_address: address,
        authentication,
        alternate_password,
        certfile: section.path("certfile"),
        keyfile: section.path("keyfile"),
        keyfile_password: section.text("keyfile_password").map(Secret::new),
        cafile: section.path("cafile"),
        ciphers: section.text("ciphers"),
        verify_client: verify_client(section),
        allowlist: allowlist(section),
        allowlist_include_members: section.flag("allowlist_include_members"),
        http_extra_headers: headers(&section.section("http_extra_headers")),
        https_extra_headers: headers(&section.section("https_extra_headers")),
        request_queue_size: amount(section, "request_queue_size"),
        handshake_timeout: timeout(section, "handshake_timeout"),
        request_timeout: timeout(section, "request_timeout"),
        max_request_body_size: amount(section, "max_request_body_size"),
        server_tokens: section.text_or_default("server_tokens"),
        ui: section.value_or_default::<Flag>("ui").0,
    }
}

fn timeout(section: &Section<'_>, key: &str) -> Duration {
    Duration::from_secs(section.number(key).unwrap_or(1).clamp(1, i32::MAX.into()).unsigned_abs())
}

/// Accepts booleans, as in `Access-Control-Allow-Credentials`.
fn headers(section: &Section<'_>) -> IndexMap<String, String> {
    let text = |name: &String, value: &Value| match value {
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Array(_) | Value::Object(_) => {
            section.ignore(name, "it is not a string");
            None
        }
        _ => section.text(name),
    };
    section.entries().filter_map(|(name, value)| Some((name.clone(), text(name, value)?))).collect()
}

/// Also accepts a string. In Patroni, a value that is not a list admits every client.
fn allowlist(section: &Section<'_>) -> Option<Vec<String>> {
    match section.raw("allowlist")? {
        Value::Array(items) => Some(items.iter().map(python::text).collect()),
        Value::String(entries) => {
            let entries = entries.split(',').map(str::trim).filter(|entry| !entry.is_empty());
            Some(entries.map(str::to_owned).collect())
        }
        _ if section.is_blank("allowlist") => None,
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
            section.problem("verify_client", &format!("'{other}' is not one of none, optional, required"));
            VerifyClient::None
        }
    }
}

/// The credentials and the CA default to those of `restapi`.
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
            // An empty section is a mistake, not a request for an open API.
            section.problem("authentication", "expected username and password below it");
            return None;
        }
        return old_authentication(section);
    }
    let username = pair.required::<Text>("username")?.0;
    let password = pair.required::<Text>("password")?.0;
    Some(BasicAuth { username, password: Secret::new(password) })
}

/// The legacy form `auth: username:password`.
fn old_authentication(section: &Section<'_>) -> Option<BasicAuth> {
    let text = section.text("auth")?;
    let Some((username, password)) = text.split_once(':') else {
        section.problem("auth", "expected <username>:<password>");
        return None;
    };
    Some(BasicAuth { username: username.to_owned(), password: Secret::new(password) })
}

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
        file_num: u32::try_from(section.number("file_num").unwrap_or_default().max(0)).unwrap_or(u32::MAX),
        file_size: u64::try_from(section.value_or_default::<Bytes>("file_size").0).unwrap_or(0),
        mode: log_mode(section),
        loggers: loggers.entries().filter_map(|(name, _)| Some((name.clone(), level(&loggers, name)?))).collect(),
        deduplicate_heartbeat_logs: section.flag("deduplicate_heartbeat_logs"),
    }
}

/// An invalid mode, such as decimal 640, must not make the log readable by more users than intended.
fn log_mode(section: &Section<'_>) -> Option<u32> {
    let value = section.raw("mode").filter(|value| *value != "")?;
    let mode = parse_int(value, None).and_then(|mode| u32::try_from(mode).ok()).filter(|mode| *mode <= 0o777);
    if mode.is_none() {
        section.replace("mode", &format!("{} is not an octal mode such as 0640", python::repr(value)), "0600 is used");
    }
    mode.or(Some(0o600))
}

fn json_type(section: &Section<'_>) -> bool {
    let kind = section.text_or_default("type");
    if !["plain", "json"].contains(&kind.as_str()) {
        section.problem("type", &format!("'{kind}' is not one of plain, json"));
    }
    kind == "json"
}

fn level(section: &Section<'_>, key: &str) -> Option<String> {
    let name = section.text(key)?.to_uppercase();
    // Python also accepts numeric levels. NOTSET logs everything; for a single logger it means the common level.
    let name = match if name == "NOTSET" { Ok(0) } else { name.parse::<u32>() } {
        Ok(0) if section.name() == "loggers" => return None,
        Ok(..=10) => "DEBUG".to_owned(),
        Ok(11..=20) => "INFO".to_owned(),
        Ok(21..=30) => "WARNING".to_owned(),
        Ok(31..=40) => "ERROR".to_owned(),
        Ok(_) => "CRITICAL".to_owned(),
        Err(_) => name,
    };
    let Some(Rule::OneOf { words, .. }) = keys::find("log.level").map(|row| row.rule) else { return Some(name) };
    if words.contains(&name.as_str()) {
        return Some(name);
    }
    section.problem(key, &format!("'{name}' is not one of {}", words.join(", ")));
    None
}

/// `None` without the section, or if all its values are empty, as a template leaves them.
///
/// # Errors
/// The section is incomplete. The group selects the keys in the DCS, so a member that ignored it would elect a leader of
/// its own.
pub(super) fn citus(section: &Section<'_>) -> Result<Option<Citus>, &'static str> {
    if section.entries().all(|(_, value)| value.is_null() || value == "") {
        return Ok(None);
    }
    let group =
        section.raw("group").and_then(|group| parse_int(group, None)).and_then(|group| u32::try_from(group).ok());
    let listed = section.get::<Vec<Text>>("databases").unwrap_or_default();
    let databases: IndexSet<String> = listed.into_iter().map(|name| name.0).collect();
    let databases = match section.text("database") {
        Some(name) if databases.is_empty() => vec![name],
        Some(_) => return Err("set either database or databases, not both"),
        None => Vec::from_iter(databases),
    };
    match group.filter(|_| !databases.is_empty() && !databases.iter().any(String::is_empty)) {
        Some(group) => Ok(Some(Citus { group, databases })),
        None => Err("set a group (0 or greater) and a database or a list of databases, or remove the section"),
    }
}

pub(super) fn watchdog(section: &Section<'_>) -> Watchdog {
    let mode = match section.raw("mode") {
        None => WatchdogMode::Automatic,
        Some(value) => match python::text(value).to_lowercase().as_str() {
            "off" | "disable" | "disabled" => WatchdogMode::Off,
            "auto" | "automatic" => WatchdogMode::Automatic,
            "require" | "required" => WatchdogMode::Required,
            text => {
                // Patroni would continue without a watchdog.
                if parse_bool(value) != Some(false) {
                    section.problem("mode", &format!("'{text}' is not one of off, automatic, required"));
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

/// A count, with the bounds and default of the key's row.
fn amount(section: &Section<'_>, key: &str) -> u32 {
    section.number(key).and_then(|number| u32::try_from(number).ok()).unwrap_or_default()
}
