//! Claims and runs backups and verifications.

use super::{BUSY_POLL, Facts, Link};
use crate::cluster::backup::{BackupState, Catalog, Job, Run, RunEnd, Tested};
use crate::cluster::operation::abridged;
use crate::config::backup::names;
use crate::ha::backup::{self, Next, Situation};
use crate::postgres::backup::{Repository, catalog, jobs, kept, verification};
use crate::postgres::process::task_activity::Activity;
use crate::postgres::{Cancel, PgError};
use crate::types::Mono;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

/// A stop of the primary ends a backup before a snapshot shows it.
const STOP_DELAY: Duration = Duration::from_secs(2);
/// A cancelled program is killed after 10 s.
const TURN_TIMEOUT: Duration = Duration::from_secs(30);

struct Scheduler {
    link: Link,
    leads_since: Option<Mono>,
}

pub(super) async fn schedule(link: Link) {
    if let Err(error) =
        verification::remove_scratch(&link.instance()).await.and(catalog::remove_scratch(&link.instance()).await)
    {
        warn!("{error}");
    }
    let mut scheduler = Scheduler { link, leads_since: None };
    while scheduler.link.changed().await {
        let mut facts = scheduler.link.facts();
        if scheduler.next(&facts, None).is_none() {
            continue;
        }
        // A snapshot can be older than this member's last write.
        let Some(state) = scheduler.link.update(|_| ()).await else { continue };
        facts.state = scheduler.link.completed(state).into();
        match scheduler.next(&facts, None) {
            Some(Next::Claim(run)) => scheduler.claim(run, &facts.state).await,
            Some(Next::Start(run)) => scheduler.supervise(&run, &facts).await,
            Some(Next::Release) => {
                let release =
                    |state: &mut BackupState| drop(state.run.take_if(|run| Some(&*run) == facts.state.run.as_ref()));
                scheduler.link.update(release).await;
            }
            Some(Next::Refuse(request, reason)) => scheduler.refuse(&request.id, &reason).await,
            Some(Next::Cancel) | None => {}
        }
    }
}

impl Scheduler {
    fn next(&mut self, facts: &Facts, running: Option<&str>) -> Option<Next> {
        let (clock, settings) = (self.link.gateway.clock(), &facts.settings);
        self.leads_since = facts.leads_on.map(|_| self.leads_since.unwrap_or(clock.mono()));
        let Some(policy) = settings.backup.policy.as_ref() else { return running.map(|_| Next::Cancel) };
        backup::next(&Situation {
            cluster: &facts.cluster,
            state: &facts.state,
            policy,
            repository: self.link.name(),
            me: &settings.name,
            leads_for: self.leads_since.map(|since| clock.mono().since(since)),
            ttl: settings.global.ttl,
            running,
            now: clock.wall(),
        })
    }

    fn title(&self, run: &Run) -> String {
        let kept = run.keep.as_ref().map(|name| format!(" {name}"));
        let kept = kept.or(run.backup.as_ref().map(|name| format!(" of {name}"))).unwrap_or_default();
        let repository = self.link.name().map(|name| format!(" for the repository {name}")).unwrap_or_default();
        format!("{}{kept}{repository}", run.job.title())
    }

    async fn refuse(&self, id: &str, reason: &str) {
        let refuse = |state: &mut BackupState| {
            if state.request.take_if(|request| request.id == id).is_some() {
                state.refusal = Some((id.to_owned(), abridged(reason)));
            }
        };
        self.link.update(refuse).await;
    }

    async fn claim(&self, mut run: Run, before: &BackupState) {
        if run.job == Job::Verify && run.backup.is_none() {
            match jobs::mark_after_backlog(&self.link.of_first().instance()).await {
                Ok(mark) if mark.is_archived => run.marker = Some(mark.marker),
                Ok(_) => {
                    return self
                        .end(
                            &run,
                            Err("a new commit was not archived; see patronictl doctor".to_owned()),
                            Tested::default(),
                        )
                        .await;
                }
                Err(error) => return self.end(&run, Err(error.to_string()), Tested::default()).await,
            }
        }
        let claim = |state: &mut BackupState| {
            let is_named = run.backup.is_some();
            if state.run.is_none() && state.last(run.job, is_named) == before.last(run.job, is_named) {
                state.run = Some(run.clone());
            }
        };
        self.link.update(claim).await;
    }

    /// Runs a job, publishes its progress, and cancels it when this member has lost its claim.
    async fn supervise(&mut self, run: &Run, facts: &Facts) {
        info!("Starting a {}", self.title(run));
        let (link, activity) = (self.link.clone(), Activity::new(self.link.gateway.clock().clone()));
        let (cancel, cancelled) = tokio::sync::watch::channel(false);
        let watch = async {
            let mut shown = String::new();
            loop {
                if timeout(BUSY_POLL, self.link.changed()).await == Ok(false) {
                    sleep(BUSY_POLL).await;
                }
                let (mut facts, text) = (self.link.facts(), activity.current());
                if text == shown && self.next(&facts, Some(&run.id)).is_none() {
                    continue;
                }
                let show = |state: &mut BackupState| {
                    let own = state.run.iter_mut().filter(|it| it.id == run.id && it.member == run.member);
                    own.for_each(|it| it.activity.clone_from(&text));
                };
                facts.state = self.link.update(show).await.map_or(facts.state, Into::into);
                if self.next(&facts, Some(&run.id)) == Some(Next::Cancel) {
                    cancel.send_replace(true);
                }
                shown = text;
            }
        };
        let mut tested = Tested::default();
        let result = tokio::select! {
            result = Box::pin(work(&link, facts, run, &activity, &cancelled, &mut tested)) => result,
            never = watch => never,
        };
        if result.is_err() && run.job != Job::Verify {
            sleep(STOP_DELAY).await;
        }
        let has_stopped = run.job != Job::Verify && self.link.facts().leads_on != facts.leads_on;
        match result {
            Err(error) if error == PgError::Cancelled || has_stopped => {
                info!("The {} was interrupted", self.title(run))
            }
            result => self.end(run, result.map_err(|error| error.to_string()), tested).await,
        }
    }

    async fn end(&self, run: &Run, result: Result<(Duration, Option<Catalog>), String>, tested: Tested) {
        match &result {
            Ok((took, _)) => info!("The {} has succeeded after {:.1} s", self.title(run), took.as_secs_f64()),
            Err(reason) => error!("The {} has failed: {reason}", self.title(run)),
        }
        let (error, at) = (result.as_ref().err().map(|error| abridged(error)), self.link.gateway.clock().wall());
        let (took, catalog) = result.unwrap_or_default();
        let end =
            RunEnd { id: run.id.clone(), member: run.member.clone(), at, seconds: took.as_secs_f64(), error, tested };
        // The backup itself may be complete, and must then not be repeated.
        if end.error.is_some() && matches!(run.job, Job::Full | Job::Diff) {
            self.link.signals.must_inspect.store(true, Ordering::Relaxed);
        }
        let record = |state: &mut BackupState| {
            state.end(run, end.clone());
            state.catalog = catalog.clone().or(state.catalog.take());
        };
        // A claim that stays makes this member repeat the run.
        for _ in 0..super::TRIES {
            if self.link.update(record).await.is_some() {
                return;
            }
            sleep(BUSY_POLL).await;
        }
    }
}

fn may_expire(facts: &Facts, catalog: &Catalog) -> bool {
    let is_decided =
        facts.settings.backup.policy.as_ref().is_some_and(|it| !backup::is_expiry_suspended(&facts.state, it));
    is_decided && backup::may_expire(&facts.cluster, catalog)
}

async fn free_space(link: &Link, facts: &Facts, repository: &Repository, activity: &Activity) -> Result<bool, PgError> {
    let Some(timeline) = link.facts().leads_on else { return Ok(false) };
    let known = facts.state.catalog.as_ref();
    let catalog = catalog::read(&link.instance(), repository, (facts.system_id(), timeline), known).await?;
    let may_expire = || may_expire(&link.facts(), &catalog);
    // A restore can begin while the repository is read.
    if !may_expire() || !jobs::can_free_space(repository, &catalog, activity).await? || !may_expire() {
        return Ok(false);
    }
    jobs::expire(&link.instance(), repository, &catalog).await.map(|()| true)
}

/// A step can fail because the repository is full. It then gets a second attempt after the expiry.
async fn with_space<F: Future<Output = Result<(), PgError>>>(
    (link, facts): (&Link, &Facts),
    repository: &Repository,
    activity: &Activity,
    attempt: impl Fn() -> F,
) -> Result<(), PgError> {
    let Err(error) = attempt().await else { return Ok(()) };
    match free_space(link, facts, repository, activity).await {
        Ok(true) => attempt().await,
        Err(PgError::Program(reason)) => {
            warn!("No backup has expired: {reason}");
            Err(error)
        }
        _ => Err(error),
    }
}

/// Waits until a further repository has the WAL of its newest backup.
async fn await_wal(link: &Link, facts: &Facts, repository: &Repository, activity: &Activity) -> Result<(), PgError> {
    let attempt = || {
        link.signals.new_backup.notify_one();
        jobs::await_wal_of_backup(repository, activity)
    };
    with_space((link, facts), repository, activity, attempt).await
}

/// Lets an interrupted backup to another repository end first. One that hangs must not hold up this one for ever.
async fn in_turn<T>(link: &Link, backup: impl Future<Output = T>) -> T {
    let _turn = timeout(TURN_TIMEOUT, link.turn.lock()).await;
    backup.await
}

/// An attempt that has failed for the lack of its WAL is a backup once that arrives. Until then another one would only fill
/// the repository, and afterwards it would count for the retention. Returns whether the schedule needs no other.
async fn has_late_success(
    link: &Link,
    facts: &Facts,
    run: &Run,
    repository: &Repository,
    activity: &Activity,
) -> Result<bool, PgError> {
    let timeline = facts.leads_on.unwrap_or_default();
    if repository.is_relayed() && jobs::lacks_wal_of_backup(repository, timeline, activity).await? {
        await_wal(link, facts, repository, activity).await?;
    }
    let is_requested = facts.state.request.as_ref().is_some_and(|request| request.id == run.id);
    if is_requested || facts.state.last_backup.as_ref().is_none_or(|end| end.error.is_none()) {
        return Ok(false);
    }
    let known = facts.state.catalog.as_ref();
    let catalog = catalog::read(&link.instance(), repository, (facts.system_id(), timeline), known).await?;
    Ok(catalog.open_window().is_some() && catalog.backups.last() != known.and_then(|known| known.backups.last()))
}

async fn back_up(
    link: &Link,
    facts: &Facts,
    repository: &Repository,
    is_full: bool,
    activity: &Activity,
) -> Result<(), PgError> {
    let instance = link.instance();
    let attempt =
        || in_turn(link, jobs::back_up(&instance, repository, (is_full, facts.state.has_inherited), activity));
    with_space((link, facts), repository, activity, attempt).await?;
    if repository.is_relayed() {
        await_wal(link, facts, repository, activity).await?;
    }
    Ok(())
}

async fn work(
    link: &Link,
    facts: &Facts,
    run: &Run,
    activity: &Activity,
    cancel: &Cancel,
    tested: &mut Tested,
) -> Result<(Duration, Option<Catalog>), PgError> {
    let (instance, repository, clock) =
        (link.instance(), Repository::of(&facts.settings, cancel)?, link.gateway.clock());
    if run.job == Job::Verify {
        return Ok((
            verification::run(&instance, &repository, (facts.system_id(), run), activity, tested).await?,
            None,
        ));
    }
    let (began, timeline) = (clock.mono(), facts.leads_on.unwrap_or_default());
    if run.job == Job::Kept {
        let name = names::parse(run.keep.as_deref().unwrap_or_default()).map_err(PgError::Program)?;
        in_turn(link, kept::copy_files(&instance, &repository, &name, activity)).await?;
        let (first, own) = (Repository::of(&link.of_first().facts().settings, cancel)?, repository.of_kept(&name));
        kept::complete(&instance, (&first, &own), facts.system_id(), activity).await?;
        return Ok((clock.mono().since(began), None));
    }
    if !has_late_success(link, facts, run, &repository, activity).await? {
        back_up(link, facts, &repository, run.job == Job::Full, activity).await?;
    }
    let took = clock.mono().since(began);
    let history = (facts.system_id(), timeline);
    let mut catalog = catalog::read(&instance, &repository, history, facts.state.catalog.as_ref()).await?;
    let known = facts.state.catalog.as_ref().and_then(|known| known.backups.last());
    if catalog.open_window().is_none() || catalog.backups.last() == known {
        return Err(PgError::Program("the archive lacks WAL of the new backup; see patronictl doctor".to_owned()));
    }
    if may_expire(&link.facts(), &catalog) && !backup::is_in_doubt(&facts.state, &catalog) && catalog.backups.len() > 1
    {
        jobs::expire(&instance, &repository, &catalog).await?;
        catalog = catalog::read(&instance, &repository, history, Some(&catalog)).await?;
    }
    Ok((took, Some(catalog.abridged())))
}
