//! The dynamic settings that the HA rules read: defaults, bounds and the timing rule.

use super::keys::Rule;
use super::keys::dynamic::{KEYS, SHORT_LEASES, STRICT_PLACEHOLDER, with_short_leases};
use super::layers::Local;
use super::loose::{parse_bool, parse_int};
use super::python;
use super::reader::{Problems, Section};
use super::settings::{CrossSite, DynamicConfig, SynchronousMode, Timing};
use super::standby_cluster::StandbyCluster;
use serde_json::{Map, Value};
use std::time::Duration;

const MIN_LOOP_WAIT: i64 = 1;
/// Names of the permanent slots key. The first non-empty one is used.
const PERMANENT_SLOTS: [&str; 3] = ["permanent_replication_slots", "permanent_slots", "slots"];

/// The key from which the permanent slots of this dynamic configuration are read.
#[must_use]
pub fn permanent_slots_key(dynamic: &Map<String, Value>) -> &'static str {
    PERMANENT_SLOTS.into_iter().find(|key| dynamic.get(*key).is_some_and(super::python::truth)).unwrap_or("slots")
}

/// `postgresql` is the merged section, because the pg_rewind options may also be local. `strict_placeholder` is the
/// local value, used unless the dynamic configuration sets one.
pub(super) fn read(
    dynamic: &Map<String, Value>,
    postgresql: &Section<'_>,
    strict_placeholder: Option<bool>,
    warnings: &mut Vec<String>,
) -> DynamicConfig {
    let mut reader = Reader { dynamic, warnings, short_leases: false };
    reader.short_leases = reader.switch(SHORT_LEASES);
    let wanted = timing(&mut reader);
    // The timing within Patroni's bounds. It applies until all members support short leases.
    let Timing { ttl, loop_wait, retry_timeout } =
        timing(&mut Reader { dynamic, warnings: &mut Vec::new(), short_leases: false });
    let stop_timeout = reader.integer("primary_stop_timeout");
    let use_slots = reader.use_slots().is_none_or(|value| parse_bool(value).unwrap_or(false));
    let synchronous_cross_site = reader.cross_site();
    let synchronous_mode_strict = reader.switch("synchronous_mode_strict");
    let strict_placeholder = match dynamic.get(STRICT_PLACEHOLDER.name) {
        None | Some(Value::Null) => strict_placeholder,
        Some(_) => Some(reader.switch(STRICT_PLACEHOLDER.name)),
    };
    DynamicConfig {
        ttl,
        loop_wait,
        retry_timeout,
        short_leases: reader.short_leases.then_some(wanted),
        maximum_lag_on_failover: reader.integer("maximum_lag_on_failover").unsigned_abs(),
        maximum_lag_on_syncnode: u64::try_from(reader.integer("maximum_lag_on_syncnode"))
            .ok()
            .filter(|bytes| *bytes > 0),
        max_timelines_history: u32::try_from(reader.integer("max_timelines_history")).unwrap_or(0),
        primary_start_timeout: seconds(reader.integer("primary_start_timeout")),
        maximum_wal_on_crash_recovery: Some(reader.integer("maximum_wal_on_crash_recovery").unsigned_abs())
            .filter(|bytes| *bytes > 0),
        primary_stop_timeout: (stop_timeout > 0).then(|| seconds(stop_timeout)),
        primary_stop_client_timeout: Some(reader.integer("primary_stop_client_timeout"))
            .filter(|it| *it >= 0)
            .map(seconds),
        primary_stall_timeout: Some(reader.integer("primary_stall_timeout")).filter(|it| *it >= 0).map(seconds),
        check_timeline: reader.switch("check_timeline"),
        pause: reader.switch("pause"),
        failsafe_mode: reader.switch("failsafe_mode"),
        strict_failover: reader.protection("strict_failover"),
        synchronous_mode: reader.synchronous_mode(),
        synchronous_mode_strict,
        // `*` would accept a standby of any site.
        strict_placeholder: strict_placeholder.unwrap_or(synchronous_mode_strict)
            || synchronous_cross_site.is_exclusive(),
        strict_is_unset: dynamic.get("synchronous_mode_strict").is_none_or(Value::is_null),
        placeholder_is_unset: strict_placeholder.is_none(),
        synchronous_cross_site,
        primary_race_backoff: seconds(reader.integer("primary_race_backoff")),
        synchronous_node_count: u32::try_from(reader.integer("synchronous_node_count")).unwrap_or(1),
        manage_synchronized_standby_slots: reader.switch("manage_synchronized_standby_slots"),
        member_slots_ttl: seconds(reader.integer("member_slots_ttl")),
        use_slots,
        use_pg_rewind: postgresql.truth("use_pg_rewind"),
        // Patroni takes any other string as true, so that a misspelt "false" deletes data.
        remove_data_directory_on_rewind_failure: postgresql.flag("remove_data_directory_on_rewind_failure"),
        remove_data_directory_on_diverged_timelines: postgresql.flag("remove_data_directory_on_diverged_timelines"),
        remove_data_directory_on_missing_wal: postgresql.flag("remove_data_directory_on_missing_wal"),
        standby_cluster: reader.standby_cluster(),
        slots: reader.slots(),
        ignore_slots: reader.ignore_slots(),
        keep_logical_slots: reader.protection("keep_logical_slots"),
        durable_subscriptions: reader.switch("durable_subscriptions"),
    }
}

/// The values for an empty dynamic configuration.
impl Default for DynamicConfig {
    fn default() -> Self {
        Self::of_dynamic(&Map::new()).0
    }
}

impl DynamicConfig {
    /// The values and warnings from the dynamic configuration alone, for callers without a member's settings.
    #[must_use]
    pub fn of_dynamic(dynamic: &Map<String, Value>) -> (Self, Vec<String>) {
        let (local, problems) = (Local::default(), Problems::default());
        let mut warnings = Vec::new();
        let global = {
            let postgresql = Section::root(dynamic, &local, &problems).section("postgresql");
            read(dynamic, &postgresql, None, &mut warnings)
        };
        warnings.extend(problems.warnings.into_inner());
        (global, warnings)
    }
}

fn seconds(number: i64) -> Duration {
    Duration::from_secs(u64::try_from(number).unwrap_or(0))
}

/// Adjusts `ttl`, `loop_wait` and `retry_timeout` to their bounds and to the timing rule.
fn timing(reader: &mut Reader<'_>) -> Timing {
    let loop_wait = reader.integer("loop_wait");
    let retry_timeout = reader.integer("retry_timeout");
    let ttl = reader.integer("ttl");
    let two_retries = retry_timeout.saturating_mul(2);
    let (loop_wait, retry_timeout) = if two_retries.saturating_add(MIN_LOOP_WAIT) > ttl {
        let shorter = (ttl - MIN_LOOP_WAIT) / 2;
        reader.warnings.push(format!(
            "Violated the rule \"loop_wait + 2*retry_timeout <= ttl\", where ttl={ttl}. Adjusting loop_wait from \
             {loop_wait} to {MIN_LOOP_WAIT} and retry_timeout from {retry_timeout} to {shorter}"
        ));
        (MIN_LOOP_WAIT, shorter)
    } else if two_retries.saturating_add(loop_wait) > ttl {
        let shorter = ttl - two_retries;
        reader.warnings.push(format!(
            "Violated the rule \"loop_wait + 2*retry_timeout <= ttl\", where ttl={ttl} and \
             retry_timeout={retry_timeout}. Adjusting loop_wait from {loop_wait} to {shorter}"
        ));
        (shorter, retry_timeout)
    } else {
        (loop_wait, retry_timeout)
    };
    Timing { ttl: seconds(ttl), loop_wait: seconds(loop_wait), retry_timeout: seconds(retry_timeout) }
}

struct Reader<'a> {
    dynamic: &'a Map<String, Value>,
    warnings: &'a mut Vec<String>,
    short_leases: bool,
}

impl<'a> Reader<'a> {
    /// Reads the first of the key's names that is present. An invalid number gives the default; a number that is too
    /// low gives the minimum.
    fn integer(&mut self, name: &str) -> i64 {
        let Some(row) = KEYS.iter().find(|row| row.name == name) else {
            debug_assert!(false, "{name} has no row");
            return 0;
        };
        let default = row.default.and_then(|text| text.parse().ok()).unwrap_or_default();
        let rule = if self.short_leases { with_short_leases(row) } else { row.rule };
        let Rule::Number { min, unit, .. } = rule else { return default };
        let least = min.unwrap_or(i64::MIN);
        let found = row.names().find_map(|key| Some((key, self.dynamic.get(key)?)));
        let Some((key, value)) = found.filter(|(_, value)| !value.is_null()) else { return default };
        match parse_int(value, unit).filter(|number| number.abs() <= i64::from(u32::MAX) * 1_048_576) {
            None => {
                let text = python::repr(value);
                self.warnings.push(format!("{key}={text} is not a valid number, defaulting to {default}"));
                default
            }
            Some(number) if number < least => {
                self.warnings.push(format!("{key}={number} can't be smaller than {least}, adjusting..."));
                least
            }
            Some(number) => number,
        }
    }

    fn switch(&mut self, key: &str) -> bool {
        let Some(value) = self.dynamic.get(key).filter(|value| !value.is_null()) else { return false };
        parse_bool(value).unwrap_or_else(|| {
            self.warnings.push(format!("{key}={} is not a boolean, defaulting to off", python::repr(value)));
            false
        })
    }

    /// A switch whose default depends on the cluster. An invalid value counts as on, so that a typo loses no data.
    fn protection(&mut self, key: &str) -> Option<bool> {
        let value = self.dynamic.get(key).filter(|value| !value.is_null())?;
        parse_bool(value).or_else(|| {
            self.warnings.push(format!("{key}={} is not a boolean, defaulting to on", python::repr(value)));
            Some(true)
        })
    }

    fn synchronous_mode(&mut self) -> SynchronousMode {
        let quorum = self.dynamic.get("synchronous_mode").and_then(Value::as_str);
        if quorum.is_some_and(|text| text.eq_ignore_ascii_case("quorum")) {
            SynchronousMode::Quorum
        } else if self.switch("synchronous_mode") {
            SynchronousMode::On
        } else {
            SynchronousMode::Off
        }
    }

    fn cross_site(&mut self) -> CrossSite {
        let Some(value) = self.dynamic.get("synchronous_cross_site").filter(|value| !value.is_null()) else {
            return CrossSite::Any;
        };
        serde_json::from_value(python::text(value).trim().to_ascii_lowercase().into()).unwrap_or_else(|_| {
            self.warnings.push(format!(
                "synchronous_cross_site={} is not one of any, local_only, remote_only, prefer_local, prefer_remote, \
                 balanced, defaulting to any",
                python::repr(value)
            ));
            CrossSite::Any
        })
    }

    fn mapping(&self, key: &str) -> Option<&Map<String, Value>> {
        self.dynamic.get(key).and_then(Value::as_object)
    }

    fn use_slots(&self) -> Option<&'a Value> {
        self.dynamic.get("postgresql")?.get("use_slots")
    }

    fn standby_cluster(&mut self) -> Option<StandbyCluster> {
        StandbyCluster::read(self.dynamic.get("standby_cluster")?, self.warnings)
    }

    fn slots(&self) -> Map<String, Value> {
        PERMANENT_SLOTS
            .iter()
            .find_map(|key| self.mapping(key).filter(|slots| !slots.is_empty()))
            .cloned()
            .unwrap_or_default()
    }

    /// If a setting that selects slots is invalid, returns a matcher for every slot, so that a typo cannot drop a slot.
    fn ignore_slots(&mut self) -> Vec<Value> {
        let are_mappings = |value: &Value| value.as_array().is_some_and(|items| items.iter().all(Value::is_object));
        let is_boolean = |value: &Value| parse_bool(value).is_some();
        let dynamic = self.dynamic;
        let mut is_unusable = !self.tells_slots("postgresql.use_slots", self.use_slots(), "a boolean", is_boolean);
        is_unusable |=
            !self.tells_slots("ignore_slots", dynamic.get("ignore_slots"), "a list of mappings", are_mappings);
        for key in PERMANENT_SLOTS {
            is_unusable |= !self.tells_slots(key, dynamic.get(key), "a mapping", Value::is_object);
        }
        if is_unusable {
            return vec![Value::Object(Map::new())];
        }
        self.dynamic.get("ignore_slots").and_then(Value::as_array).cloned().unwrap_or_default()
    }

    /// Whether the key is absent or valid. Otherwise adds a warning.
    fn tells_slots(&mut self, key: &str, value: Option<&Value>, wanted: &str, fits: impl Fn(&Value) -> bool) -> bool {
        let Some(value) = value.filter(|value| !value.is_null() && !fits(value)) else { return true };
        let text = python::repr(value);
        self.warnings
            .push(format!("{key}={text} is not {wanted}, no replication slot is dropped until it is corrected"));
        false
    }
}
