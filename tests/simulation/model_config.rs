//! The settings of the model's members, limited to what a simulation changes.

use super::model_peers::api_address;
use super::parts::Part;
use super::world::Inner;
use crate::test_settings;
use patroni::actors::config_store::ConfigSource;
use patroni::cluster::defaults;
use patroni::config::settings::{Bootstrap, CustomMethod, SynchronousMode, WatchdogMode};
use patroni::config::{DynamicConfig, Settings};
use serde_json::{Map, Value, json};
use std::sync::Arc;

/// `maximum_lag_on_failover`, in every mode.
pub const MAXIMUM_LAG: u64 = 1024 * 1024;
/// The setting that repairs twin timelines.
pub const REMOVE_DIVERGED: &str = "remove_data_directory_on_diverged_timelines";

/// The settings with which a cluster begins.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Preset {
    /// Patroni's defaults, with pg_rewind.
    #[default]
    Patroni,
    /// What `patroni init` writes, with members that have joined. The operator does not change these.
    Init,
}

impl Inner {
    /// The dynamic configuration before any change by the operator, for a primary cluster or a standby cluster.
    pub fn first_config(&self, standby: bool) -> Map<String, Value> {
        let mut data = match self.preset {
            Preset::Patroni => json!({
                "ttl": 30, "loop_wait": 10, "retry_timeout": 10, "maximum_lag_on_failover": MAXIMUM_LAG,
                "postgresql": {"use_pg_rewind": true, "use_slots": true}
            }),
            Preset::Init if self.has_embedded_store => defaults::for_ttl(defaults::EMBEDDED_TTL),
            Preset::Init => defaults::for_ttl(defaults::SHORT_TTL),
        };
        if self.preset == Preset::Patroni && self.failsafe.on {
            data["failsafe_mode"] = true.into();
        }
        // The model's members have no membership directory, from which the default would follow.
        if self.maintenance.strict_failover.is_set() {
            data["strict_failover"] = true.into();
        }
        self.tuning.into_config(&mut data);
        self.configure_slots(&mut data);
        if standby {
            data["standby_cluster"] = json!({"host": super::standby::REMOTE});
        }
        data.as_object().cloned().unwrap()
    }
}

/// Configures short leases of `ttl` seconds.
pub fn shorten(data: &mut Map<String, Value>, ttl: u64) {
    let timing = json!({"short_leases": true, "ttl": ttl, "loop_wait": 1, "retry_timeout": (ttl - 1) / 2});
    data.extend(timing.as_object().cloned().unwrap());
}

/// The synchronous replication settings that the operator has requested.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SyncSettings {
    pub mode: SynchronousMode,
    pub strict: bool,
    pub placeholder: bool,
    pub count: u32,
    /// `synchronous_cross_site`.
    pub sites: &'static str,
}

pub const NO_SYNC: SyncSettings =
    SyncSettings { mode: SynchronousMode::Off, strict: false, placeholder: false, count: 1, sites: "any" };

impl Default for SyncSettings {
    fn default() -> Self {
        NO_SYNC
    }
}

impl SyncSettings {
    pub fn draw(rng: &mut fastrand::Rng) -> Self {
        let mode = match rng.u32(0..7) {
            0..3 => SynchronousMode::On,
            3..6 => SynchronousMode::Quorum,
            _ => SynchronousMode::Off,
        };
        let strictness = rng.u32(0..6);
        Self { mode, strict: strictness < 2, placeholder: strictness == 0, count: rng.u32(1..=2), ..NO_SYNC }
    }

    pub fn on(self) -> bool {
        self.mode != SynchronousMode::Off
    }

    /// Writes the keys.
    pub fn into_config(self, data: &mut Map<String, Value>) {
        let mode = match self.mode {
            SynchronousMode::Off => return,
            SynchronousMode::On => json!(true),
            SynchronousMode::Quorum => json!("quorum"),
        };
        data.insert("synchronous_mode".to_owned(), mode);
        data.insert("synchronous_mode_strict".to_owned(), self.strict.into());
        data.insert("synchronous_mode_strict_placeholder".to_owned(), self.placeholder.into());
        data.insert("synchronous_node_count".to_owned(), self.count.into());
        data.insert("synchronous_cross_site".to_owned(), self.sites.into());
    }

    pub fn of(data: &Map<String, Value>) -> Self {
        let mode = match data.get("synchronous_mode") {
            Some(Value::Bool(true)) => SynchronousMode::On,
            Some(Value::String(_)) => SynchronousMode::Quorum,
            _ => return NO_SYNC,
        };
        let count = data.get("synchronous_node_count").and_then(Value::as_u64).unwrap_or(1);
        let strict = data.get("synchronous_mode_strict").and_then(Value::as_bool).unwrap_or(false);
        Self { mode, strict, count: u32::try_from(count).unwrap(), ..NO_SYNC }
    }
}

fn global(data: &Map<String, Value>) -> DynamicConfig {
    DynamicConfig::of_dynamic(data).0
}

/// The layers of one member.
pub struct ModelConfig {
    settings: Arc<Settings>,
    dynamic: Arc<Map<String, Value>>,
}

impl ModelConfig {
    pub fn new(settings: Arc<Settings>) -> Self {
        let dynamic = settings.bootstrap.as_ref().map(|b| b.dcs.clone()).unwrap_or_default();
        Self { settings, dynamic: Arc::new(dynamic) }
    }

    pub fn dynamic_now(&self) -> Arc<Map<String, Value>> {
        Arc::clone(&self.dynamic)
    }
}

impl ConfigSource for ModelConfig {
    fn reload(&mut self) -> Result<bool, String> {
        Ok(false)
    }

    fn set_dynamic(&mut self, data: &Map<String, Value>) -> Result<bool, String> {
        if *self.dynamic == *data {
            return Ok(false);
        }
        self.dynamic = Arc::new(data.clone());
        self.settings = Arc::new(Settings { global: global(data), ..(*self.settings).clone() });
        Ok(true)
    }

    fn save_cache(&mut self) -> Result<bool, String> {
        Ok(true)
    }

    fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.settings)
    }

    fn dynamic(&self) -> Arc<Map<String, Value>> {
        Arc::clone(&self.dynamic)
    }
}

/// The settings of a member.
pub fn settings(world: &Inner, node: usize, dynamic: Map<String, Value>) -> Arc<Settings> {
    Arc::new(test_settings::settings(|s| {
        s.name = world.name(node);
        if world.archive.is_used {
            s.postgresql.recovery_conf.insert("restore_command".to_owned(), "fetch %f %p".to_owned());
        }
        if world.tuning.has_watchdog {
            // The feeder checks that the device is writable, and the driver ignores it.
            (s.watchdog.mode, s.watchdog.device) = (WatchdogMode::Required, "/dev/null".into());
            s.watchdog.driver = world.name(node);
        }
        if world.tuning.has_backups {
            let options = Map::from_iter([("no_leader".to_owned(), true.into())]);
            s.postgresql.create_replica_methods = vec![CustomMethod { name: "backup".to_owned(), options }];
        }
        s.postgresql.pre_promote = world.tuning.has_pre_promote.then(|| "script".to_owned());
        if world.nodes[node].server.is_broken(Part::Tag) {
            s.tags.insert("nofailover".to_owned(), true.into());
        } else if let Some(priorities) = world.tuning.priorities {
            s.tags.insert("failover_priority".to_owned(), priorities[node].into());
        }
        let favourites = world.tuning.favourites.into_iter().flatten();
        for (_, (tag, value)) in
            favourites.zip([("clonefrom", json!(true)), ("sync_priority", json!(2))]).filter(|it| it.0 == node)
        {
            s.tags.insert(tag.to_owned(), value);
        }
        if world.is_reporting(node) {
            patroni::config::membership::make_reporting(s, crate::operations::DELAY.as_secs());
        }
        s.scope = "sim".to_owned();
        s.site = world.sites.get(node).copied().flatten().map(str::to_owned);
        s.global = global(&dynamic);
        s.restapi.connect_address = api_address(node);
        s.bootstrap = Some(Bootstrap { dcs: dynamic.clone(), ..Bootstrap::default() });
        s.postgresql.connect_address = format!("10.0.0.{}:5432", node + 1);
    }))
}
