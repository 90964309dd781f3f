//! The coordinator's state, by topic.

use super::schedule::Schedule;
use crate::actors::config_store::Conditions;
use crate::clock::Clock;
use crate::cluster::{ClusterConfig, Postmaster};
use crate::ha::{JobEnd, Me};
use crate::reports::host::HostReport;
use crate::sys::Alarm;
use crate::types::{Lsn, Mono};
use actix::SpawnHandle;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How this member describes itself to the rules.
pub(super) struct Identity {
    /// The URL at which the REST API is actually served.
    pub api_url: String,
    pub host: Option<Box<HostReport>>,
    /// Cached while this postmaster responds and the settings are unchanged, because building it reads files.
    pub me: Option<(Postmaster, Me)>,
}

/// The dynamic configuration on its way from the DCS to the settings.
pub(super) struct ConfigDelivery {
    pub effective: Arc<Map<String, Value>>,
    /// The `config` key that the config store has acknowledged, and the one last sent to it.
    pub applied: Option<(ClusterConfig, Conditions)>,
    pub offered: Option<(ClusterConfig, Conditions)>,
}

/// The latest knowledge about the local server.
#[derive(Default)]
pub(super) struct ServerState {
    /// Ended jobs from late reports. They are kept because the supervisor reports each only once.
    pub ended: Vec<JobEnd>,
    pub postmaster: Option<Postmaster>,
    /// From this cycle's status query.
    pub in_recovery: Option<bool>,
    /// The server accepts writes, or may do so soon.
    pub may_write: bool,
    /// The server accepts writes, or may soon, and needs a lease for that.
    pub fenced_in: bool,
    /// The WAL position from the last status query.
    pub position: Option<Lsn>,
}

/// How the DCS has responded lately, which sets the timeouts of the next requests.
#[derive(Default)]
pub(super) struct StoreHealth {
    /// The last cycle could not read the DCS.
    pub is_unreachable: bool,
    /// The DCS responded quickly in the last cycle.
    pub was_quick: bool,
    /// The DCS responded quickly to the last renewal. A read served from a watch cache proves nothing about the DCS.
    pub renewal_was_quick: bool,
}

/// The deadlines of the open cycle, and the start of the next one.
pub(super) struct Timers {
    /// Deadlines of outstanding requests, by ticket index.
    pub deadlines: BTreeMap<usize, SpawnHandle>,
    /// The deadline of this cycle's last peer request.
    pub peers_due: Option<Mono>,
    pub schedule: Schedule,
    pub alarm: Alarm,
    pub next: Option<Planned>,
    /// The earliest start of the next cycle, if a wake-up arrived during the open one.
    pub woken: Option<Mono>,
}

impl Timers {
    pub fn new(clock: &Clock) -> Self {
        let (schedule, alarm) = (Schedule::new(clock.mono()), Alarm::new(clock.clone()));
        Self { deadlines: BTreeMap::new(), peers_due: None, schedule, alarm, next: None, woken: None }
    }
}

/// The next scheduled cycle.
pub(super) struct Planned {
    pub at: Mono,
    pub timer: SpawnHandle,
}
