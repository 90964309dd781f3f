//! Finds the changes of the dynamic configuration that would not have the intended effect.

use crate::config::keys::{self, Layer, ROOT};
use crate::config::python::{repr, truth};
use crate::config::{self, DynamicConfig, parameters};
use crate::ha::permanent_slots;
use crate::postgres::configuration::catalogue::{self, Verdict};
use crate::postgres::configuration::contexts::needs_restart;
use crate::types::PgVersion;
use serde_json::{Map, Value};

const UNITS: [&str; 11] = ["B", "kB", "MB", "GB", "TB", "us", "ms", "s", "min", "h", "d"];

/// The server parameters that differ, with their new values. A removed one is null.
#[must_use]
pub fn changed_parameters(before: &Map<String, Value>, after: &Map<String, Value>) -> Vec<(String, Value)> {
    let section = |data: &Map<String, Value>, name| {
        data.get("postgresql").and_then(|pg| pg.get(name)?.as_object().cloned()).unwrap_or_default()
    };
    let of_section = |name| {
        let (old, mut new) = (section(before, name), section(after, name));
        for key in old.keys() {
            new.entry(key).or_insert(Value::Null);
        }
        // `-p archive_mode=on` gives a boolean, and the stored value can be a string.
        new.into_iter()
            .filter(move |(key, value)| old.get(key).and_then(parameters::spelled) != parameters::spelled(value))
    };
    parameters::SECTIONS.into_iter().flat_map(of_section).collect()
}

/// The changed parameters that take effect only after a restart.
#[must_use]
pub fn restarts(changed: &[(String, Value)], version: Option<PgVersion>) -> Vec<&str> {
    let names = changed.iter().filter(|(name, value)| of_parameter(name, value, version).is_none());
    names
        .map(|(name, _)| name.as_str())
        .filter(|name| needs_restart(name, version.unwrap_or(catalogue::NEWEST)))
        .collect()
}

/// The problems that `after` has and `before` has not, each with a suggestion where there is one.
#[must_use]
pub fn problems(before: &Map<String, Value>, after: &Map<String, Value>, version: Option<PgVersion>) -> Vec<String> {
    let known = of_keys(before);
    let mut found: Vec<String> = of_keys(after).into_iter().filter(|problem| !known.contains(problem)).collect();
    found.extend(
        changed_parameters(before, after).iter().filter_map(|(name, value)| of_parameter(name, value, version)),
    );
    found
}

/// What a change ends that another command has begun, each with its key. A file from Git knows nothing of these.
#[must_use]
pub fn losses(before: &Map<String, Value>, after: &Map<String, Value>) -> Vec<(&'static str, String)> {
    use config::backup::Policy;
    let mut found = Vec::new();
    if Policy::section(before, None).is_some() && Policy::section(after, None).is_none() {
        let text = "this removes the repository in the section backup, which stops the backups and the WAL archiving. \
                    Keep the section, or run patronictl backup disable";
        found.push(("backup", text.to_owned()));
    } else {
        found.extend(Policy::names(before).difference(&Policy::names(after)).map(|name| {
            let remedy = format!("Keep its section, or run patronictl backup disable --name {name}");
            ("backup", format!("this stops the backups to the repository {name}. {remedy}"))
        }));
    }
    if archives(before) && !archives(after) && Policy::section(after, None).is_none() {
        let text = "this stops the WAL archiving. Keep archive_mode and its command, or turn them off with -p first";
        found.push(("archive_mode", text.to_owned()));
    }
    let is_paused = |data| DynamicConfig::of_dynamic(data).0.pause;
    if is_paused(before) && !is_paused(after) {
        found.push(("pause", "this ends the maintenance mode. Keep pause, or run patronictl resume first".to_owned()));
    }
    found
}

/// Whether the dynamic configuration has a command or a library that keeps the WAL, and turns `archive_mode` on.
fn archives(dynamic: &Map<String, Value>) -> bool {
    let value =
        |name: &str| parameters::spelled(&crate::cluster::defaults::stored(dynamic, "postgresql.parameters")[name]);
    let keeps = |name| value(name).is_some_and(|command| !config::backup::discards(&command));
    let is_on = |mode: String| crate::types::quantity::parse_bool(&mode) != Some(false);
    value("archive_mode").is_some_and(is_on) && (keeps("archive_command") || keeps("archive_library"))
}

/// A mistake would fail every restore. One that is stored already does not prevent other changes.
pub fn check_scratch_parameters(before: &Map<String, Value>, after: &Map<String, Value>) -> Result<(), String> {
    let error = |data| config::backup::Policy::of_dynamic(data, "")?.scratch_parameters.err();
    match error(after) {
        Some(new) if Some(&new) != error(before).as_ref() => Err(new),
        _ => Ok(()),
    }
}

fn of_keys(data: &Map<String, Value>) -> Vec<String> {
    let with_hint = |complaint: String| {
        let key = complaint.split(['=', ':']).next().filter(|_| complaint.contains("a boolean"));
        let choices =
            ["true", "false", "on", "off"].into_iter().chain((key == Some("synchronous_mode")).then_some("quorum"));
        let value = key.and_then(|key| match key.split_once('.') {
            Some((section, key)) => data.get(section)?.get(key),
            None => data.get(key),
        });
        let meant = value.and_then(|value| nearest(value.as_str()?, choices));
        complaint + &hint(meant)
    };
    let mut found: Vec<String> = config::complaints(data).into_iter().map(with_hint).collect();
    for key in data.keys().filter(|key| keys::dynamic::KEYS.iter().flat_map(keys::Key::names).all(|name| name != *key))
    {
        if key == "bootstrap" {
            found.push(
                "bootstrap has no effect in the dynamic configuration; give only the keys below bootstrap.dcs".into(),
            );
        } else if ROOT.iter().any(|row| row.name == key) {
            found.push(local_only(key));
        } else if catalogue::kind(key).is_some() {
            found.push(format!("{key} has no effect at the top level; did you mean postgresql.parameters.{key}?"));
        }
    }
    let is_given = |name| data.get("postgresql").is_some_and(|section| section.get(name).is_some());
    let local = keys::postgresql::KEYS.iter().filter(|row| row.layer == Layer::Local && is_given(row.name));
    found.extend(local.map(|row| local_only(&format!("postgresql.{}", row.name))));
    let (global, _) = DynamicConfig::of_dynamic(data);
    let has_values = |section: &Value| section.as_object().map_or(truth(section), |map| map.values().any(truth));
    if global.standby_cluster.is_none() && data.get("standby_cluster").is_some_and(has_values) {
        found.push("standby_cluster has no host, port or restore_command, so this would be a primary cluster".into());
    }
    found.extend(global.slots.iter().flat_map(|(name, value)| of_slot(name, value)));
    for matcher in &global.ignore_slots {
        found.extend(of_slot_fields("ignore_slots", matcher, ["name", "type", "database", "plugin"]));
    }
    found
}

fn local_only(key: &str) -> String {
    format!("{key} has no effect in the dynamic configuration; set it in each member's file")
}

fn of_slot(name: &str, value: &Value) -> Vec<String> {
    let path = format!("slots.{name}");
    let mut found = of_slot_fields(&path, value, ["type", "database", "plugin", "cluster_type"]);
    if !permanent_slots::is_valid_name(name) {
        found.push(format!("{path} would not be created; use up to 63 lower case letters, digits and underscores"));
    } else if permanent_slots::kind(value).is_none() {
        found.push(format!(
            "{path} would not be created; give type: physical, or type: logical with database and plugin"
        ));
    }
    found
}

/// Other programs add fields of their own, so an unknown one is a problem only if it resembles a known one.
fn of_slot_fields(path: &str, slot: &Value, known: [&str; 4]) -> Vec<String> {
    let of_field = |(field, value): (&String, &Value)| {
        let words = match field.as_str() {
            field if !known.contains(&field) => {
                let meant = nearest(field, known.into_iter())?;
                return Some(format!("unknown key {path}.{field} is ignored{}", hint(Some(meant))));
            }
            "type" => ["physical", "logical"],
            "cluster_type" => ["primary", "standby"],
            _ => return None,
        };
        let text = value.as_str().unwrap_or_default();
        let meant = hint(nearest(text, words.into_iter()));
        (truth(value) && !words.contains(&text))
            .then(|| format!("{path}.{field}={} is not {}{meant}", repr(value), words.join(" or ")))
    };
    slot.as_object().into_iter().flatten().filter_map(of_field).collect()
}

/// Without a version, a name or a value that any version takes is accepted.
pub fn of_parameter(name: &str, value: &Value, version: Option<PgVersion>) -> Option<String> {
    let text = parameters::spelled(value)?;
    if parameters::is_controlled(name) {
        return parameters::complaint(name, value);
    }
    let judged = version.unwrap_or(catalogue::NEWEST);
    if name.contains('.') || !catalogue::covers(judged) {
        return None;
    }
    match catalogue::judge(name, &text, judged) {
        Verdict::Keep => None,
        Verdict::Change(bound, _) => Some(format!("{name}={text} is out of range, so {bound} would be used")),
        Verdict::Remove(_) => Some(format!(
            "{name}={text} is not a valid value and would be ignored{}",
            hint(corrected(name, &text, judged))
        )),
        // The agent translates these names between versions.
        Verdict::Unknown if parameters::is_recovery(name) => None,
        Verdict::Unknown if catalogue::kind(name).is_some() => version
            .map(|version| format!("{name} does not exist in PostgreSQL {} and would be ignored", version.number())),
        Verdict::Unknown => {
            let meant = nearest(name, catalogue::names(judged));
            Some(format!("{name} is not a parameter of PostgreSQL and would be ignored{}", hint(meant)))
        }
    }
}

/// A valid value that differs only by the case or the last letter of its unit, by a comma, or by a typing error.
fn corrected(name: &str, text: &str, version: PgVersion) -> Option<String> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let spellings = [unit.to_owned(), format!("{unit}B")];
    let known = spellings.iter().flat_map(|it| UNITS.into_iter().filter(|known| known.eq_ignore_ascii_case(it)));
    let is_thousands = number.split(',').skip(1).all(|digits| digits.trim().len() == 3);
    let number = number.trim().replace(',', if is_thousands { "" } else { "." });
    let numbers = unit.is_empty().then_some("").into_iter().chain(known).map(|unit| format!("{number}{unit}"));
    let word = nearest(text, catalogue::choices(name, version).into_iter()).map(str::to_owned);
    numbers.chain(word).find(|candidate| catalogue::judge(name, candidate, version) == Verdict::Keep)
}

fn nearest<'k>(word: &str, known: impl Iterator<Item = &'k str>) -> Option<&'k str> {
    let word = word.to_ascii_lowercase();
    let (distance, name) = known.map(|name| (strsim::osa_distance(&word, &name.to_ascii_lowercase()), name)).min()?;
    (distance <= 1 + word.len() / 6).then_some(name)
}

fn hint(meant: Option<impl std::fmt::Display>) -> String {
    meant.map(|meant| format!("; did you mean {meant}?")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctl::pairs;

    const VERSION: Option<PgVersion> = Some(PgVersion(150_018));

    fn with(pair: &str) -> Map<String, Value> {
        let mut data = Map::new();
        pairs::apply(&mut data, [pair.replace("pg:", "postgresql.parameters.").as_str()]).unwrap();
        data
    }

    #[test]
    fn each_problem_is_named_with_a_suggestion() {
        for (pair, expected) in [
            ("pg:work_mem=16mb", "work_mem=16mb is not a valid value and would be ignored; did you mean 16MB?"),
            ("pg:shared_buffers=2G", "did you mean 2GB?"),
            ("pg:random_page_cost=1,1", "did you mean 1.1?"),
            ("pg:autovacuum_vacuum_threshold=10,000", "did you mean 10000?"),
            (
                "pg:wrok_mem=8MB",
                "wrok_mem is not a parameter of PostgreSQL and would be ignored; did you mean work_mem?",
            ),
            ("pg:log_statement=nome", "did you mean none?"),
            ("pg:work_mem=1", "work_mem=1 is out of range, so 64 would be used"),
            ("pg:io_method=sync", "io_method does not exist in PostgreSQL 15 and would be ignored"),
            ("pg:max_connections=5", "max_connections=5 failed validation, defaulting to 100"),
            ("synchronous_mode=ture", "did you mean true?"),
            ("bootstrap.dcs.ttl=40", "give only the keys below bootstrap.dcs"),
            ("work_mem=8MB", "did you mean postgresql.parameters.work_mem?"),
            ("tags.nofailover=true", "set it in each member's file"),
            ("postgresql.data_dir=/srv", "set it in each member's file"),
            ("postgresql.use_slots=flase", "did you mean false?"),
            ("postgresql.use_pg_rewind=ture", "did you mean true?"),
            ("postgresql.remove_data_directory_on_diverged_timelines=flase", "did you mean false?"),
            ("postgresql.use_unix_socket=ture", "did you mean true?"),
            ("postgresql.pg_hba={host: all}", "it is ignored"),
            ("postgresql.callbacks.on_strat=x", "did you mean on_start?"),
            ("postgresql.recovery_conf.recovery_min_apply_delay=1H", "did you mean 1h?"),
            ("standby_cluster={host: a, prot: 5433}", "did you mean port?"),
            ("standby_cluster.primary_slot_name=a", "so this would be a primary cluster"),
            ("slots.My-Slot.type=physical", "use up to 63 lower case letters, digits and underscores"),
            ("slots.a.type=logical", "type: logical with database and plugin"),
            ("slots.a.tpye=physical", "did you mean type?"),
            ("slots.a.cluster_type=primry", "did you mean primary?"),
            ("ignore_slots=[{name: a, type: logcal}]", "did you mean logical?"),
        ] {
            let found = problems(&Map::new(), &with(pair), VERSION);
            assert!(found.len() == 1 && found[0].ends_with(expected), "{pair}: {found:?}");
            assert_eq!(problems(&with(pair), &with(pair), VERSION), [""; 0], "it is not new");
        }
        for pair in [
            "pg:Work_Mem=16 MB",
            "pg:auto_explain.log_analyze=x",
            "pg:wal_level=logical",
            "ttl=40",
            "note=own",
            "postgresql={use_slots: off, use_pg_rewind: 'yes', pg_hba: [local all all trust]}",
            "postgresql.recovery_conf={restore_command: cp %f %p, trigger_file: /a, recovery_min_apply_delay: 1h}",
            "standby_cluster={host: '', port: ''}",
            "standby_cluster={host: a, primary_slot_name: b}",
            "slots={a: {}, b: {database: d, plugin: p, owner: o}, c: {type: physical, cluster_type: primary}}",
            "ignore_slots=[{name: a, type: logical}]",
        ] {
            assert_eq!(problems(&Map::new(), &with(pair), VERSION), [""; 0], "{pair}");
        }
    }

    #[test]
    fn a_restart_is_needed_for_a_changed_or_a_removed_value() {
        let restart =
            |before: &str, after: &str| restarts(&changed_parameters(&with(before), &with(after)), VERSION).join(",");
        assert_eq!(restart("pg:shared_buffers=1GB", "pg:work_mem=8MB"), "shared_buffers");
        assert_eq!(restart("ttl=30", "pg:max_connections=200"), "max_connections");
        assert_eq!(restart("pg:max_connections=200", "pg:max_connections=200"), "");
        assert_eq!(restart("pg:max_connections='200'", "pg:max_connections=200"), "");
        assert_eq!(restart("pg:archive_mode='on'", "pg:archive_mode=on"), "");
        assert_eq!(restart("pg:archive_mode='on'", "pg:archive_mode=off"), "archive_mode");
    }
}
