//! What a request asks for, and which role may do that. Both matches are exhaustive, so a new route or action does not
//! compile until it has a role. docs/operating/logins.md has the same table, and a test compares the two.

use super::table::{ROUTES, Route, Ui};
use crate::api::call::Target;
use crate::cluster::logins::LoginRole::{self, Admin, Operator, Viewer};
use crate::config::python::{text, truth};
use crate::reports::audit::fields;
use serde_json::{Map, Value};

type Body = Map<String, Value>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Read,
    CheckSessions,
    Pause,
    Resume,
    Switchover,
    CancelSwitchover,
    Restart,
    CancelRestart,
    Reload,
    RollingRestart,
    AbortRollingRestart,
    ListBackups,
    TakeBackup,
    VerifyBackup,
    EditConfig,
    Failover,
    Reinitialize,
    BeginOperation,
    ContinueOperation,
    AbortOperation,
    ArchiveWal,
    ReleaseBackup,
    Join,
    /// A call between members, or a check by `patronictl`. It changes nothing that an operator has set.
    Internal,
}

impl Action {
    #[must_use]
    pub(super) fn of(route: Route, target: &Target, body: &Body) -> Self {
        let word = |key: &str| body.get(key).and_then(Value::as_str);
        match route {
            Route::Sessions if target.parameter("check").is_some_and(|check| check != "false") => Self::CheckSessions,
            Route::Liveness
            | Route::Readiness
            | Route::Status
            | Route::Cluster
            | Route::State
            | Route::History
            | Route::Targets
            | Route::Config
            | Route::Metrics
            | Route::FailsafeMembers
            | Route::Doctor
            | Route::Explain
            | Route::Operation
            | Route::Backups
            | Route::Incidents
            | Route::PgHba
            | Route::Sessions
            | Route::Audit
            | Route::Ui(Ui::Page | Ui::State | Ui::Member | Ui::History | Ui::Login) => Self::Read,
            // Null removes a key here, so every other key counts.
            Route::PatchConfig => match body.get("pause").filter(|_| body.len() == 1) {
                Some(Value::Bool(true)) => Self::Pause,
                Some(Value::Bool(false) | Value::Null) => Self::Resume,
                _ => Self::EditConfig,
            },
            Route::PutConfig => Self::EditConfig,
            Route::Switchover => Self::Switchover,
            // As in Patroni, a failover from a named leader is a switchover.
            Route::Failover if body.get("leader").is_some_and(truth) => Self::Switchover,
            Route::Failover => Self::Failover,
            Route::CancelSwitchover => Self::CancelSwitchover,
            Route::Restart => Self::Restart,
            Route::CancelRestart => Self::CancelRestart,
            Route::Reload => Self::Reload,
            Route::Reinitialize => Self::Reinitialize,
            Route::BeginOperation if word("kind") == Some("restart") => Self::RollingRestart,
            Route::BeginOperation => Self::BeginOperation,
            Route::ContinueOperation => Self::ContinueOperation,
            // The handler asks again when it has read which operation that is.
            Route::AbortOperation => Self::AbortRollingRestart,
            Route::Backup => match word("action") {
                Some("list") => Self::ListBackups,
                Some("now") => Self::TakeBackup,
                Some("verify") => Self::VerifyBackup,
                Some("archive") => Self::ArchiveWal,
                _ => Self::ReleaseBackup,
            },
            Route::Join => Self::Join,
            Route::Wake
            | Route::Wakeup
            | Route::Failsafe
            | Route::PausePools
            | Route::Sigterm
            | Route::WorkerEvent
            | Route::CatalogArchive
            | Route::Probe
            | Route::AddNotes
            | Route::AddAudit
            // It stands for the route that it names.
            | Route::Ui(Ui::Action) => Self::Internal,
        }
    }

    /// Its name in the audit record, the lowest role that may do it, and the fields that this role may set.
    const fn grant(self) -> (&'static str, LoginRole, &'static [&'static str]) {
        match self {
            Self::Read => ("read", Viewer, &[]),
            Self::CheckSessions => ("sessions --check", Operator, &[]),
            Self::Pause => ("pause", Operator, &["pause"]),
            Self::Resume => ("resume", Operator, &["pause"]),
            Self::Switchover => ("switchover", Operator, &["leader", "candidate", "member", "site", "scheduled_at"]),
            Self::CancelSwitchover => ("flush switchover", Operator, &[]),
            Self::Restart => ("restart", Operator, &["schedule", "role", "postgres_version", "restart_pending"]),
            Self::CancelRestart => ("flush restart", Operator, &[]),
            Self::Reload => ("reload", Operator, &[]),
            Self::RollingRestart => ("restart --rolling", Operator, &["kind", "pending", "requested_by"]),
            Self::AbortRollingRestart => ("operation --abort", Operator, &[]),
            Self::ListBackups => ("backup list", Operator, &["action", "repository"]),
            Self::TakeBackup => ("backup now", Operator, &["action", "repository", "full"]),
            Self::VerifyBackup => ("backup verify", Operator, &["action", "repository", "backup"]),
            Self::EditConfig => ("edit-config", Admin, &[]),
            Self::Failover => ("failover", Admin, &[]),
            Self::Reinitialize => ("reinit", Admin, &[]),
            Self::BeginOperation | Self::ContinueOperation => ("operation", Admin, &[]),
            Self::AbortOperation => ("operation --abort", Admin, &[]),
            Self::ArchiveWal => ("archive WAL", Admin, &[]),
            Self::ReleaseBackup => ("backup release", Admin, &[]),
            Self::Join => ("join", Admin, &[]),
            Self::Internal => ("internal request", Admin, &[]),
        }
    }

    #[must_use]
    pub const fn name(self) -> &'static str {
        self.grant().0
    }

    /// The role that it needs with this body, and the field that is the reason for that. A field that is null sets nothing.
    #[must_use]
    pub(super) fn needs(self, body: &Body) -> (LoginRole, Option<&str>) {
        let (_, role, listed) = self.grant();
        match body.iter().find(|(name, value)| !value.is_null() && !listed.contains(&name.as_str())) {
            Some((name, _)) if role < Admin => (Admin, Some(name)),
            _ => (role, None),
        }
    }

    /// Whether it enters the audit record when it is permitted.
    #[must_use]
    pub(super) const fn is_change(self) -> bool {
        !matches!(self, Self::Read | Self::CheckSessions | Self::ListBackups | Self::ArchiveWal | Self::Internal)
    }

    /// The details for the audit record. `member` has received the request.
    #[must_use]
    pub(super) fn detail(self, body: &Body, member: &str) -> String {
        let given = |key: &str| body.get(key).filter(|value| truth(value)).map(text);
        let (subject, omitted): (_, &[&str]) = match self {
            Self::Switchover | Self::Failover => {
                let candidate = given("candidate").or(given("member")).unwrap_or_else(|| ANY_STANDBY.to_owned());
                let from = given("leader").map(|leader| leader + " ").unwrap_or_default();
                (Some(format!("{from}-> {candidate}")), &["leader", "candidate", "member"])
            }
            Self::Restart | Self::CancelRestart | Self::Reload | Self::Reinitialize => (Some(member.to_owned()), &[]),
            Self::BeginOperation => (given("kind"), &["kind", "requested_by"]),
            Self::ContinueOperation => (given("action"), &["action", "id"]),
            // Their bodies are large, or have tokens.
            Self::Internal | Self::Join => return String::new(),
            Self::Pause | Self::Resume => return String::new(),
            _ => (None, &["kind", "action", "requested_by"]),
        };
        Vec::from_iter(subject.into_iter().chain(fields(body, omitted))).join(" ")
    }
}

/// Stands for the candidate of a switchover until it is known.
pub(super) const ANY_STANDBY: &str = "any standby";

/// The action and the details of a request to `member`, if it is a change.
#[must_use]
pub fn describe(method: &str, endpoint: &str, body: &Body, member: &str) -> Option<(Action, String)> {
    let (.., route) = ROUTES.iter().find(|(own, name, _)| (*own, *name) == (method, endpoint))?;
    let action = Action::of(*route, &Target::default(), body);
    action.is_change().then(|| (action, action.detail(body, member)))
}
