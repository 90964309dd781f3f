//! Parses pgBackRest's output.

use crate::cluster::backup::Backup;
use crate::types::{Timeline, Wall};
use serde_json::Value;
use std::collections::BTreeMap;

const WRONG_PASSPHRASE: &str = "the repository cannot be decrypted. Supply its passphrase as repo1-cipher-pass in a \
    secrets file, or choose another repository or stanza";

/// One generation of a stanza, with its backups. A major upgrade begins a new one, and so does its rollback.
#[derive(Default)]
pub struct Stanza {
    pub system_id: String,
    pub major: u32,
    /// The directory of its WAL.
    pub(super) archive: String,
    /// Each with the name of its first segment.
    pub(super) backups: Vec<(Backup, String)>,
    /// The size of a WAL segment, if a backup has that annotation.
    pub(super) annotated_size: Option<u64>,
    /// The backups that were taken without a retention of the operator's: their labels, and whether the default applied.
    pub(super) under_default: BTreeMap<String, bool>,
}

/// The annotations of a backup. pgBackRest itself does not show the size of a segment.
pub(super) const SEGMENT_SIZE: &str = "patroni-wal-segment-size";
pub(super) const DEFAULT_RETENTION: &str = "patroni-default-retention";

/// One line for the operator. The dump of an HTTP request is left out, because it can name the access key.
pub(super) fn explain(message: &str) -> String {
    if (message.contains("CryptoError") || message.contains("FormatError")) && message.contains(".info") {
        return WRONG_PASSPHRASE.to_owned();
    }
    let start = message.split("***").next().unwrap_or_default();
    let words: Vec<&str> = start.split_whitespace().take(80).collect();
    let advice = match start {
        _ if start.contains("with 403") || start.contains("with 401") => " check the keys and their permissions",
        _ if start.contains("with 404") => " check that the bucket exists",
        _ if start.contains("unexpected control version") => " Install a newer pgBackRest",
        _ if start.contains("No space left") => "; if the repository is full, lower the retention",
        _ if start.contains("CryptoError") => "; the file is damaged, or the passphrase is wrong",
        _ if start.contains("requires option") => "; give secrets in a secrets file, and other options with --option",
        _ => "",
    };
    words.join(" ") + advice
}

pub(super) fn time(seconds: &Value) -> Option<Wall> {
    Wall::from_second(seconds.as_i64()?).ok()
}

pub(super) fn parse_stanza(info: &Value, database: &Value, name: &str) -> Option<Stanza> {
    let (id, version) = (database.get("id")?, database.get("version")?.as_str()?);
    let own = info.get("backup")?.as_array()?.iter().filter(|backup| backup.pointer("/database/id") == Some(id));
    let size_of = |backup: &Value| backup.get("annotation")?.get(SEGMENT_SIZE)?.as_str()?.parse::<u64>().ok();
    let is_valid = |size: &u64| size.is_power_of_two() && (1 << 20..=1 << 30).contains(size);
    let default_of = |backup: &Value| {
        Some((backup.get("label")?.as_str()?.to_owned(), backup.get("annotation")?.get(DEFAULT_RETENTION)? == "y"))
    };
    Some(Stanza {
        annotated_size: own.clone().find_map(size_of).filter(is_valid),
        under_default: own.clone().filter_map(default_of).collect(),
        system_id: database.get("system-id")?.as_u64()?.to_string(),
        major: version.split('.').next()?.parse().ok()?,
        archive: format!("archive/{name}/{version}-{id}"),
        backups: own.filter_map(parse_backup).collect(),
    })
}

/// `None` for an offline backup, which has no WAL.
fn parse_backup(info: &Value) -> Option<(Backup, String)> {
    let text = |path| info.pointer(path)?.as_str();
    let first_segment = text("/archive/start")?;
    let backup = Backup {
        label: text("/label")?.to_owned(),
        is_full: text("/type")? == "full",
        started_at: time(info.pointer("/timestamp/start")?)?,
        ended_at: time(info.pointer("/timestamp/stop")?)?,
        timeline: Timeline(u32::from_str_radix(first_segment.get(..8)?, 16).ok()?),
        start_lsn: text("/lsn/start")?.parse().ok()?,
        stop_lsn: text("/lsn/stop")?.parse().ok()?,
        size: info.pointer("/info/size")?.as_u64()?,
        stored: info.pointer("/info/repository/delta")?.as_u64()?,
        has_bad_pages: info.get("error").and_then(Value::as_bool) == Some(true),
    };
    Some((backup, first_segment.to_owned()))
}
