//! Values that the rules use often, derived once from a view.

use super::View;
use crate::cluster::{Cluster, DataDir, PgState, Readiness, Role};
use crate::types::{Lsn, PgVersion, SystemId, Timeline};

/// Derived from one view and one read of the DCS.
#[derive(Clone, Debug, PartialEq)]
pub struct Facts {
    pub paused: bool,
    /// A postmaster process exists.
    pub running: bool,
    /// The server does not accept connections yet.
    pub starting: bool,
    /// The server's role, from the status query or, if that failed, as last published. `false` does not prove that it
    /// cannot write: see [`View::writes`].
    pub is_primary: bool,
    /// The leader key names this member.
    pub has_lock: bool,
    /// There is no leader key.
    pub unlocked: bool,
    pub leader: Option<String>,
    /// Timeline that the leader publishes.
    pub leader_timeline: Option<Timeline>,
    /// The cluster's timeline according to its history (0: unknown).
    pub cluster_timeline: Timeline,
    /// The local WAL position, if the server responds.
    pub position: Option<Lsn>,
    /// Version of the local server or of its data directory.
    pub version: Option<PgVersion>,
    /// System identifier of the local data directory.
    pub system_id: Option<SystemId>,
    pub nofailover: bool,
    /// pg_rewind is enabled, can be executed, and works with this data directory.
    pub can_rewind: bool,
    /// Data checksums or `wal_log_hints` are on, as pg_rewind requires.
    pub rewindable: bool,
    /// A diverged data directory can be rewound or reinitialized.
    pub can_repair: bool,
    /// The settings ask for pg_rewind or reinitialization after a divergence. It may not be known yet whether that
    /// works.
    pub wants_repair: bool,
    /// The right to lead has not expired.
    pub is_leader: bool,
}

impl Facts {
    /// `cluster` is the latest read of the DCS, and `role` is the currently published role.
    #[must_use]
    pub fn new(view: &View, cluster: &Cluster, role: Role) -> Self {
        let server = &view.server;
        let running = server.facts.postmaster.is_some();
        let in_start = matches!(server.state, PgState::Starting | PgState::BootstrapStarting);
        let leader = cluster.leader_name().map(|name| name.as_str().to_owned());
        let control = server.facts.control.as_ref();
        let rewindable = control.is_some_and(|c| c.wal_log_hints || c.checksums);
        let can_rewind = view.global.use_pg_rewind && server.pg_rewind_works == Some(true) && rewindable;
        Self {
            paused: view.global.pause,
            running,
            starting: running && in_start && server.readiness != Readiness::Accepting,
            is_primary: running
                && view.status.as_ref().map_or(matches!(role, Role::Primary | Role::Promoted), |s| !s.in_recovery),
            has_lock: leader.as_deref() == Some(view.me.name.as_str()),
            unlocked: leader.is_none(),
            leader_timeline: cluster.leader_member().and_then(|m| m.data.timeline).filter(|t| t.0 > 0),
            leader,
            cluster_timeline: cluster.timeline(),
            position: view.status.as_ref().map(crate::cluster::NodeStatus::position),
            version: server.version.or(match &server.facts.data_dir {
                DataDir::Present(version) => *version,
                DataDir::Empty | DataDir::Inaccessible(_) => None,
            }),
            system_id: control.and_then(|c| c.system_id),
            nofailover: view.me.tags.nofailover(),
            can_rewind,
            rewindable,
            wants_repair: view.global.use_pg_rewind || view.global.remove_data_directory_on_diverged_timelines,
            can_repair: can_rewind || view.global.remove_data_directory_on_diverged_timelines,
            is_leader: view.memory.leads_until().is_some_and(|until| until > view.now),
        }
    }

    /// Whether the server is of this version or newer; unknown counts as new.
    #[must_use]
    pub fn version_at_least(&self, number: u32) -> bool {
        self.version.is_none_or(|v| v.at_least(number))
    }
}
