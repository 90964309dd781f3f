//! On the leader: keeps copying the WAL of the first repository to a further one.

use super::repository::never;
use super::{Facts, Link};
use crate::cluster::backup::WalPoint;
use crate::config::backup::Backup;
use crate::postgres::PgError;
use crate::postgres::backup::Repository;
use crate::postgres::backup::relay::Relay;
use crate::postgres::process::task_activity::Activity;
use crate::types::{Lsn, Timeline, Wall};
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tracing::warn;

/// How often the primary's `archive_status` is looked at. The repositories are read only after it has changed.
const POLL: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_secs(10);
/// A hole that lasts this long is no longer explained by parallel archiving.
const HOLE_TIMEOUT: Duration = Duration::from_secs(30);

/// After a change of any of these, both archives are compared in full. The first one's catalog is renewed every few
/// minutes, so segments that another member has archived late are found too.
#[derive(PartialEq)]
struct Basis {
    timeline: Timeline,
    system_id: String,
    settings: [Backup; 2],
    listed_at: Option<Wall>,
}

/// `None`: this member must not copy. A copy that has begun on the timeline `led_on` continues while the server stops.
fn basis(link: &Link, led_on: Option<Timeline>) -> Option<Basis> {
    let (own, first) = (link.facts(), link.of_first().facts());
    let is_usable = own.settings.backup.policy.as_ref().is_some_and(|policy| policy.problems.is_empty());
    Some(Basis {
        timeline: own
            .leads_on
            .or(own.lease.and(led_on))
            .filter(|_| is_usable && own.state.ready.contains(&own.settings.name))?,
        system_id: own.system_id().to_owned(),
        listed_at: first.state.catalog.as_ref().map(|catalog| catalog.checked_at),
        settings: [&own, &first].map(|facts| facts.settings.backup.clone()),
    })
}

pub(super) async fn follow(mut link: Link) {
    let (mut last_error, mut led_on) = (None, None);
    loop {
        let begun = basis(&link, led_on);
        led_on = begun.as_ref().map(|begun| begun.timeline);
        let Some(begun) = begun else {
            if !link.changed().await {
                return;
            }
            continue;
        };
        let mut watcher = link.clone();
        // The lease can end without a new snapshot. Dropping the copy kills its pgBackRest.
        let outdated = async {
            while basis(&watcher, led_on).as_ref() == Some(&begun) {
                if timeout(POLL.min(watcher.facts().lease.unwrap_or_default()), watcher.changed()).await == Ok(false) {
                    sleep(POLL).await;
                }
            }
        };
        let facts = link.facts();
        let error = tokio::select! {
            biased;
            () = outdated => {
                last_error = None;
                continue;
            }
            () = link.signals.new_backup.notified() => continue,
            Err(error) = Box::pin(copy(&link, &facts, begun.timeline)) => error,
        };
        if last_error.replace(error.clone()).as_ref() != Some(&error) {
            warn!("Could not copy WAL to {}: {error}", link.title());
            link.signals.must_inspect.store(true, Ordering::Relaxed);
        }
        sleep(RETRY).await;
    }
}

async fn copy(link: &Link, facts: &Facts, timeline: Timeline) -> Result<Infallible, PgError> {
    let (instance, clock) = (link.instance(), link.gateway.clock());
    let from = Repository::of(&link.of_first().facts().settings, &never())?;
    let (to, end) = (Repository::of(&facts.settings, &never())?, WalPoint { timeline, lsn: Lsn(u64::MAX) });
    let Some(mut relay) = Relay::new((&from, &to), (facts.system_id(), instance.data_dir()), end).await? else {
        return std::future::pending().await;
    };
    let (activity, marks) = (Activity::new(clock.clone()), instance.wal_dir().join("archive_status"));
    let (mut listed_for, mut hole, mut reported) = (None, (None, clock.mono()), None);
    loop {
        while relay.copy_next().await? {}
        if relay.hole() != hole.0 {
            hole = (relay.hole(), clock.mono());
        }
        let is_settled = hole.0.is_none() || clock.mono().since(hole.1) >= HOLE_TIMEOUT;
        let has_changed = is_settled && std::mem::replace(&mut reported, hole.0) != hole.0;
        if relay.take_news() || has_changed {
            link.signals.must_inspect.store(true, Ordering::Relaxed);
        }
        let now = link.facts();
        let seen = Some((tokio::fs::metadata(&marks).await.and_then(|it| it.modified()).ok(), now.stopped_at));
        if std::mem::replace(&mut listed_for, seen) != seen {
            relay.list(&activity).await?;
            continue;
        }
        // The agent keeps the lock until it reads this.
        if now.stopped_at.is_some() && now.state.copied_for_stop != now.stopped_at {
            link.update(|state| state.copied_for_stop = now.stopped_at).await;
        }
        // A stop must not wait for the next poll.
        let mut watcher = link.clone();
        watcher.snapshots.mark_unchanged();
        if timeout(POLL, watcher.changed()).await == Ok(false) {
            sleep(POLL).await;
        }
    }
}
