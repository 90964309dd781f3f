//! Finds out which pg_hba rules this member's server may have loaded, for the proxies of all members.

use super::files::{self, Content};
use super::{Access, REREAD, policy};
use crate::api::Snapshot;
use crate::clients::session_options::local_superuser;
use crate::clock::Clock;
use crate::cluster::{PgState, Role};
use crate::config::Settings;
use crate::config::hba::{self, FileState, Gap, History, LoadedRules, Unlisted};
use crate::net::Names;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::Session;
use crate::postgres::debian;
use crate::postgres::monitoring::service;
use crate::types::{Mono, Wall};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// The file and the server are checked at this interval after a change. It then grows to [`REREAD`].
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
/// Clients wait meanwhile.
const SQL_TIMEOUT: Duration = Duration::from_secs(2);
/// A login that waits for a lock keeps its connection slot even after the client has left, so it is not abandoned.
const LOGIN_TIMEOUT: Duration = Duration::from_hours(24);
/// The SQLSTATE classes for insufficient resources, system errors and internal errors. Other errors concern one role.
const SERVER_FAULTS: [&str; 3] = ["53", "58", "XX"];

/// A new backend inherits the postmaster's load time.
const LOAD: &str = "SELECT pg_catalog.current_setting('hba_file'), extract(epoch FROM pg_catalog.pg_conf_load_time()),
    pg_catalog.to_regclass('pg_catalog.pg_hba_file_rules') IS NOT NULL";
/// `error` is also set for some valid lines, and is not set for some invalid ones. An empty file is invalid.
const IS_VALID: &str = "SELECT pg_catalog.bool_and(type IS NOT NULL) FROM pg_catalog.pg_hba_file_rules";

/// Requests for the rules, and their results.
#[derive(Clone, Default)]
pub struct ServerRules {
    requests: watch::Sender<u64>,
    /// With the number of requests before the file was read.
    results: watch::Sender<(u64, LoadedRules)>,
    login_requests: watch::Sender<()>,
    refuses_logins: watch::Sender<bool>,
}

impl ServerRules {
    /// The file is read after this call. The caller sets the deadline.
    pub async fn get(&self) -> Option<LoadedRules> {
        self.requests.send_modify(|count| *count += 1);
        self.login_requests.send_replace(());
        let (own, mut results) = (*self.requests.borrow(), self.results.subscribe());
        let rules = results.wait_for(|(count, _)| *count >= own).await.ok()?.1.clone();
        Some(LoadedRules { refuses_logins: *self.refuses_logins.borrow(), ..rules })
    }

    /// The result of a new login, or of the last one if the new one takes long.
    pub async fn refuses_logins(&self) -> bool {
        let mut results = self.refuses_logins.subscribe();
        self.login_requests.send_replace(());
        drop(timeout(SQL_TIMEOUT, results.changed()).await);
        *results.borrow()
    }

    /// Tries a new login on a standby after a request, because TLS hides from a proxy that its clients are refused.
    pub async fn try_logins(self, snapshots: watch::Receiver<Arc<Snapshot>>) {
        let mut requests = self.login_requests.subscribe();
        let options = SessionOptions { connect_timeout: LOGIN_TIMEOUT, ..SessionOptions::short("proxy").untracked() };
        while requests.changed().await.is_ok() {
            let snapshot = Arc::clone(&snapshots.borrow());
            let is_standby = (snapshot.server.role, snapshot.server.state) == (Role::Replica, PgState::Running);
            let refuses = is_standby && refuses_login(&snapshot.settings, &options).await;
            if !self.refuses_logins.send_replace(refuses) && refuses {
                tracing::warn!(
                    "PostgreSQL refuses new logins, so proxies prefer other standbys; see patronictl doctor"
                );
            }
            sleep(REREAD).await;
        }
    }

    /// Follows the file from the first request on, or as soon as this member has a proxy.
    pub async fn follow(
        self,
        clock: Clock,
        mut snapshots: watch::Receiver<Arc<Snapshot>>,
        access: watch::Sender<Access>,
    ) {
        let mut requests = self.requests.subscribe();
        tokio::select! {
            _ = requests.wait_for(|count| *count > 0) => {}
            _ = snapshots.wait_for(|now| now.settings.proxy.is_on()) => {}
        }
        let (mut observer, names) = (Observer::default(), Names::system(clock.clone()));
        loop {
            let (count, snapshot) = (*requests.borrow_and_update(), Arc::clone(&snapshots.borrow()));
            observer.read_file(&clock, &snapshot, &names).await;
            // A starting agent does not know the state of its server yet.
            let may_run = snapshot.server.state == PgState::Running || count > self.results.borrow().0;
            if may_run && observer.is_check_due(clock.mono()) {
                drop(timeout(SQL_TIMEOUT, observer.check_server(&clock, &snapshot.settings)).await);
                observer.checked_at = Some(clock.mono());
                // The server may have named another file.
                observer.read_file(&clock, &snapshot, &names).await;
            }
            self.results.send_replace((count, observer.history.report(clock.mono())));
            let problem = observer.problem(clock.mono());
            if problem != access.borrow().server_problem {
                problem.iter().for_each(|gap| tracing::warn!("{}; see patronictl doctor", gap.text));
                access.send_modify(|access| access.server_problem = problem);
            }
            let changed = |now: &Arc<Snapshot>| {
                !Arc::ptr_eq(&now.settings, &snapshot.settings) || now.server.state != snapshot.server.state
            };
            tokio::select! {
                biased;
                Ok(_) = snapshots.wait_for(changed) => observer.note_change(clock.mono()),
                _ = requests.changed() => {}
                () = sleep(observer.pause(clock.mono())) => {}
            }
        }
    }
}

async fn refuses_login(settings: &Settings, options: &SessionOptions) -> bool {
    match Session::open(&local_superuser(&settings.postgresql), options).await {
        // A superuser still gets the reserved connections.
        Ok(session) => matches!(service::connections(&session).await, Ok(Some((used, limit))) if used >= limit),
        Err(error) => error.code.is_some_and(|code| SERVER_FAULTS.iter().any(|class| code.starts_with(class))),
    }
}

#[derive(Default)]
struct Observer {
    history: History,
    /// The members' hosts, including those that are down.
    hosts: BTreeSet<String>,
    resolved_at: Mono,
    /// The running server's `hba_file`.
    path: Option<PathBuf>,
    /// With the time from which a reload reads this content.
    file: Option<(Content, Wall)>,
    /// The last change of the file, the settings or the server's state. The remaining fields count from then.
    changed_at: Mono,
    checked_at: Option<Mono>,
    state: Option<FileState>,
}

impl Observer {
    fn note_change(&mut self, now: Mono) {
        (self.changed_at, self.checked_at, self.state) = (now, None, None);
    }

    fn pause(&self, now: Mono) -> Duration {
        (now.since(self.changed_at) / 4).clamp(SHORTEST_PAUSE, REREAD)
    }

    fn is_check_due(&self, now: Mono) -> bool {
        let is_loaded = matches!(self.state, Some(FileState::Loaded { .. }));
        !is_loaded && self.checked_at.is_none_or(|at| now.since(at) >= self.pause(at))
    }

    async fn content(&self, settings: &Settings) -> Option<Content> {
        let path = self.path.clone().unwrap_or_else(|| files::path(&settings.postgresql));
        spawn_blocking(move || Content::read(&debian::outside_server(&path))).await.ok()
    }

    async fn read_file(&mut self, clock: &Clock, snapshot: &Snapshot, names: &Names) {
        if snapshot.server.state != PgState::Running {
            self.path = None;
        }
        let Some(content) = self.content(&snapshot.settings).await else { return };
        let (former, now) = (self.file.as_ref().map(|(content, _)| content), clock.mono());
        if former != Some(&content) {
            // The removal of an included file leaves no later time, and a file server has its own clock.
            let is_dated = former.is_none_or(|former| content.changed > former.changed);
            let since = if is_dated { content.changed.min(clock.wall()) } else { clock.wall() };
            self.file = Some((content.clone(), since));
            self.note_change(now);
        } else if now.since(self.resolved_at) < REREAD {
            return;
        }
        let Ok(rules) = content.rules else { return };
        self.hosts.extend(snapshot.cluster.iter().flat_map(|(cluster, _)| cluster.server_hosts()));
        let mut published = rules.clone();
        hba::hide_secrets(&mut published);
        self.history.add(rules, policy(published, Unlisted::Auto, &self.hosts, names).await, now);
        self.resolved_at = now;
    }

    /// After a failure the state stays unknown, and no version is dropped.
    async fn check_server(&mut self, clock: &Clock, settings: &Settings) -> Option<()> {
        let options = SessionOptions::short("pg_hba").untracked();
        let session = Session::open(&local_superuser(&settings.postgresql), &options).await.ok()?;
        let load = session.query(LOAD).await.ok()?.pop()?;
        self.path = Some(load.text(0)?.into());
        let loaded = Wall::UNIX_EPOCH.checked_add(Duration::try_from_secs_f64(load.parse(1)?).ok()?).ok()?;
        let is_valid = !load.flag(2) || session.query(IS_VALID).await.ok()?.pop()?.flag(0);
        let (content, since) = self.file.as_ref()?;
        if self.content(settings).await? != *content {
            return None;
        }
        let state = if !is_valid {
            FileState::Invalid
        } else if loaded <= *since {
            FileState::NotReloaded
        } else {
            let ago = Duration::try_from(clock.wall().duration_since(loaded)).unwrap_or_default();
            FileState::Loaded { at: Mono(clock.mono().0.saturating_sub(ago)) }
        };
        self.history.confirm(content.rules.as_deref().ok(), state);
        let is_new = self.state.replace(state) != Some(state);
        // The file was changed before the agent started. Only a reload makes the rules known.
        if is_new && state == FileState::NotReloaded && self.history.is_incomplete() {
            tracing::info!("Reloading PostgreSQL, because pg_hba.conf has changed since the last reload");
            session.query("SELECT pg_catalog.pg_reload_conf()").await.ok()?;
        }
        Some(())
    }

    fn problem(&self, now: Mono) -> Option<Gap> {
        let (cause, advice) = match self.state? {
            FileState::Invalid => (
                "pg_hba.conf is invalid",
                "PostgreSQL cannot start with this file. Correct the lines that have no type in pg_hba_file_rules.",
            ),
            FileState::NotReloaded if now.since(self.changed_at) < REREAD => return None,
            FileState::NotReloaded => ("the server has not loaded pg_hba.conf", "Run SELECT pg_reload_conf() there."),
            FileState::Loaded { .. } => {
                (self.file.as_ref()?.0.rules.as_ref().err()?.as_str(), "Rewrite that line, and reload.")
            }
        };
        let effect = if self.history.is_incomplete() {
            "no proxy admits remote clients to this server"
        } else {
            "the previous rules still apply"
        };
        let danger = (self.state == Some(FileState::Invalid)).then_some(crate::config::hba::Danger::InvalidFile);
        Some(Gap { text: format!("{cause}, so {effect}"), needs_tls: false, advice: Some(advice.to_owned()), danger })
    }
}
