//! The handlers that have a name: method and first part of the path (API-40). Everything else that is read with GET, HEAD
//! or OPTIONS is a health check, and other methods are not known.

/// A handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// GET /liveness
    Liveness,
    /// GET /readiness
    Readiness,
    /// GET /patroni
    Status,
    /// GET /cluster
    Cluster,
    /// GET /history
    History,
    /// GET /config
    Config,
    /// GET /metrics
    Metrics,
    /// GET /failsafe
    FailsafeMembers,
    /// GET /doctor
    Doctor,
    /// GET /explain
    Explain,
    /// PATCH /config
    PatchConfig,
    /// PUT /config
    PutConfig,
    /// POST /restart
    Restart,
    /// DELETE /restart
    CancelRestart,
    /// POST /switchover
    Switchover,
    /// DELETE /switchover
    CancelSwitchover,
    /// POST /failover
    Failover,
    /// POST /reinitialize
    Reinitialize,
    /// POST /reload
    Reload,
    /// POST /failsafe
    Failsafe,
    /// POST /pgbouncer
    PausePools,
    /// POST /sigterm
    Sigterm,
    /// POST /citus, POST /mpp
    WorkerEvent,
}

/// Method, first part of the path, handler.
pub const ROUTES: [(&str, &str, Route); 24] = [
    ("GET", "liveness", Route::Liveness),
    ("GET", "readiness", Route::Readiness),
    ("GET", "patroni", Route::Status),
    ("GET", "cluster", Route::Cluster),
    ("GET", "history", Route::History),
    ("GET", "config", Route::Config),
    ("GET", "metrics", Route::Metrics),
    ("GET", "failsafe", Route::FailsafeMembers),
    ("GET", "doctor", Route::Doctor),
    ("GET", "explain", Route::Explain),
    ("PATCH", "config", Route::PatchConfig),
    ("PUT", "config", Route::PutConfig),
    ("POST", "restart", Route::Restart),
    ("DELETE", "restart", Route::CancelRestart),
    ("POST", "switchover", Route::Switchover),
    ("DELETE", "switchover", Route::CancelSwitchover),
    ("POST", "failover", Route::Failover),
    ("POST", "reinitialize", Route::Reinitialize),
    ("POST", "reload", Route::Reload),
    ("POST", "failsafe", Route::Failsafe),
    ("POST", "pgbouncer", Route::PausePools),
    ("POST", "sigterm", Route::Sigterm),
    ("POST", "citus", Route::WorkerEvent),
    ("POST", "mpp", Route::WorkerEvent),
];

/// The handler of this name, if there is one.
#[must_use]
pub fn find(method: &str, endpoint: &str) -> Option<Route> {
    ROUTES.iter().find(|(m, e, _)| *m == method && *e == endpoint).map(|(_, _, route)| *route)
}
