//! The named handlers, selected by method and first path segment. Any other GET, HEAD or OPTIONS request is a health
//! check, and other methods are unsupported.

use crate::api::call::Target;
use crate::config::Settings;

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
    /// GET /state
    State,
    /// GET /history
    History,
    /// GET /targets
    Targets,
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
    /// POST /wake
    Wake,
    /// POST /wakeup
    Wakeup,
    /// POST /failsafe
    Failsafe,
    /// POST /pgbouncer
    PausePools,
    /// GET /pg_hba
    PgHba,
    /// GET /sessions
    Sessions,
    /// POST /sigterm
    Sigterm,
    /// POST /citus, POST /mpp
    WorkerEvent,
    /// GET /operation
    Operation,
    /// POST /operation
    BeginOperation,
    /// PATCH /operation
    ContinueOperation,
    /// DELETE /operation
    AbortOperation,
    /// GET /backup
    Backups,
    /// POST /backup
    Backup,
    /// POST /parcel
    CatalogArchive,
    /// POST /probe
    Probe,
    /// GET /incidents
    Incidents,
    /// POST /incidents
    AddNotes,
    /// GET /audit
    Audit,
    /// POST /audit
    AddAudit,
    /// GET and POST /join
    Join,
    /// The page and its data.
    Ui(Ui),
}

/// The handlers that `restapi.ui` can disable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ui {
    /// GET /ui
    Page,
    /// GET /ui/state
    State,
    /// GET /ui/member
    Member,
    /// GET /ui/history
    History,
    /// POST /ui/login
    Login,
    /// POST /ui/action
    Action,
}

/// Method, first path segment (the entire path for the page), and handler.
pub const ROUTES: [(&str, &str, Route); 50] = [
    ("GET", "liveness", Route::Liveness),
    ("GET", "readiness", Route::Readiness),
    ("GET", "patroni", Route::Status),
    ("GET", "cluster", Route::Cluster),
    ("GET", "state", Route::State),
    ("GET", "history", Route::History),
    ("GET", "targets", Route::Targets),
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
    ("POST", "wake", Route::Wake),
    ("POST", "wakeup", Route::Wakeup),
    ("POST", "failsafe", Route::Failsafe),
    ("POST", "pgbouncer", Route::PausePools),
    ("GET", "pg_hba", Route::PgHba),
    ("GET", "sessions", Route::Sessions),
    ("POST", "sigterm", Route::Sigterm),
    ("POST", "citus", Route::WorkerEvent),
    ("POST", "mpp", Route::WorkerEvent),
    ("GET", "operation", Route::Operation),
    ("POST", "operation", Route::BeginOperation),
    ("PATCH", "operation", Route::ContinueOperation),
    ("DELETE", "operation", Route::AbortOperation),
    ("GET", "backup", Route::Backups),
    ("POST", "backup", Route::Backup),
    ("POST", "parcel", Route::CatalogArchive),
    ("POST", "probe", Route::Probe),
    ("GET", "incidents", Route::Incidents),
    ("POST", "incidents", Route::AddNotes),
    ("GET", "audit", Route::Audit),
    ("POST", "audit", Route::AddAudit),
    ("GET", "join", Route::Join),
    ("POST", "join", Route::Join),
    ("GET", "ui", Route::Ui(Ui::Page)),
    ("GET", "ui/state", Route::Ui(Ui::State)),
    ("GET", "ui/member", Route::Ui(Ui::Member)),
    ("GET", "ui/history", Route::Ui(Ui::History)),
    ("POST", "ui/login", Route::Ui(Ui::Login)),
    ("POST", "ui/action", Route::Ui(Ui::Action)),
];

/// The handler for this request, if any.
#[must_use]
pub fn find(method: &str, target: &Target, settings: &Settings) -> Option<Route> {
    let fits = |name: &str, route: &Route| match route {
        Route::Join if settings.membership.dir.is_none() => false,
        Route::Ui(_) => settings.restapi.ui && name == target.path.trim_matches('/'),
        _ => name == target.endpoint(),
    };
    ROUTES.iter().find(|(m, name, route)| *m == method && fits(name, route)).map(|(_, _, route)| *route)
}
