//! What the agent tells a router.

use super::access::{Access, Policies};
use super::report::Own;
use super::{session_options, sessions};
use crate::api::Snapshot;
use crate::cluster::operation::{RemoteServer, Side};
use crate::cluster::{Member, Operation};
use crate::config::Settings;
use crate::config::settings::{PgBouncer, Proxy, Vip};
use crate::net::HttpOptions;
use crate::types::{Lsn, Mono};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone)]
pub struct Input {
    pub settings: Arc<ClientSettings>,
    pub view: Arc<View>,
    /// Since when no agent renews the view.
    pub orphaned_at: Option<Mono>,
}

/// The local settings that concern clients.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct ClientSettings {
    pub scope: String,
    pub name: String,
    pub site: Option<String>,
    pub proxy: Proxy,
    pub vip: Vip,
    #[serde(skip)]
    pub pgbouncer: Option<PgBouncer>,
    /// For requests to other members.
    pub http: HttpOptions,
    /// `None` until the pg_hba rules have been read.
    pub policies: Option<Arc<Policies>>,
    pub sessions: Arc<sessions::Options>,
}

impl ClientSettings {
    pub fn of(settings: &Settings, http: HttpOptions, access: &Access) -> Self {
        Self {
            scope: settings.scope.clone(),
            name: settings.name.clone(),
            site: settings.site.clone(),
            proxy: settings.proxy.clone(),
            vip: settings.vip.clone(),
            pgbouncer: settings.pgbouncer.clone(),
            http,
            policies: access.policies.clone(),
            sessions: Arc::new(session_options::of(settings, &access.tls)),
        }
    }
}

/// A planned stop of the primary, for which pools are paused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The member that stops.
    pub leader: String,
    pub since: Mono,
    /// The handover is abandoned at this time.
    pub until: Mono,
}

/// The cluster as the agent knows it. Proxies of other versions read it too, so fields may only be added.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct View {
    pub ttl: Duration,
    pub loop_wait: Duration,
    pub is_paused: bool,
    pub is_standby_cluster: bool,
    /// The servers of `standby_cluster.api_urls`.
    pub remote: Vec<RemoteServer>,
    pub failsafe_until: Option<Mono>,
    pub own: Own,
    /// The last handover that was announced.
    pub handover: Option<Handover>,
    /// When the remaining fields were read from the DCS.
    pub read_at: Option<Mono>,
    pub leader: Option<String>,
    pub members: Vec<Member>,
    pub initialize: Option<String>,
    /// The leader's last published position.
    pub position: Lsn,
    pub operation: Option<RunningOperation>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct RunningOperation {
    pub holds_clients: bool,
    #[serde(default)]
    pub sets_data_back: bool,
    /// This cluster's part in a switch between clusters.
    pub side: Option<Side>,
    /// The source of a switch looks for the next primary before its own configuration has changed.
    pub remote: Option<Vec<RemoteServer>>,
}

impl RunningOperation {
    fn of(operation: &Operation) -> Self {
        Self {
            holds_clients: operation.holds_clients(),
            sets_data_back: operation.sets_data_back(),
            side: operation.switch().map(|it| it.side),
            remote: operation.next_servers(),
        }
    }
}

impl View {
    /// Whether it only confirms the former view for a longer time.
    pub fn renews(&self, former: &Self) -> bool {
        let undated = |view: &Self| Self {
            own: view.own.undated(),
            read_at: view.read_at.map(|_| Mono::default()),
            ..view.clone()
        };
        self.own.lease_until >= former.own.lease_until && undated(self) == undated(former)
    }

    pub fn of(snapshot: &Snapshot, handover: Option<Handover>) -> Self {
        let global = &snapshot.settings.global;
        let (cluster, read_at) = snapshot.cluster.clone().unzip();
        let cluster = cluster.unwrap_or_default();
        Self {
            ttl: global.ttl,
            loop_wait: global.loop_wait,
            is_paused: global.pause,
            is_standby_cluster: global.standby_cluster.is_some(),
            remote: snapshot.remote_servers(),
            failsafe_until: snapshot.failsafe_until,
            own: Own::of(snapshot),
            handover,
            read_at,
            leader: cluster.leader_name().map(|name| name.as_str().to_owned()),
            members: cluster.members.clone(),
            initialize: cluster.initialize.clone(),
            position: cluster.last_lsn(),
            operation: cluster.operation.as_deref().filter(|it| it.is_running()).map(RunningOperation::of),
        }
    }
}
