//! Publishes how far the repository is behind the primary.

use super::repository::never;
use super::{Facts, Link};
use crate::cluster::backup::ArchiveLag;
use crate::ha::backup::{age, is_current};
use crate::postgres::backup::Repository;
use crate::postgres::backup::lag::{Meter, segment_size};
use crate::types::Timeline;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(10);
/// An unchanged result is written this often, so that readers can tell it from an outdated one.
const REFRESH: Duration = Duration::from_mins(1);

pub(super) async fn watch(mut link: Link) {
    let clock = link.gateway.clock().clone();
    let (mut meter, mut due_at, mut measured_for, mut lag) = (Meter::default(), clock.mono(), None, None);
    while link.changed().await {
        let facts = link.facts();
        let (Some(timeline), Some(_)) = (facts.leads_on, &facts.settings.backup.policy) else { continue };
        let basis = Some((timeline, facts.state.catalog.clone()));
        if basis != measured_for || clock.mono() >= due_at {
            if basis != measured_for {
                meter.start_again();
            }
            lag = measure(&link, &facts, timeline, &mut meter).await;
            (measured_for, due_at) = (basis, clock.mono() + INTERVAL);
        }
        let now = link.facts();
        if now.leads_on == facts.leads_on && !is_published(now.state.archive.as_ref(), lag.as_ref()) {
            link.update(|state| state.archive.clone_from(&lag)).await;
        }
    }
}

fn is_published(old: Option<&ArchiveLag>, new: Option<&ArchiveLag>) -> bool {
    let (Some(old), Some(new)) = (old, new) else { return old == new };
    let is_same = (old.timeline, &old.lacking, old.is_failing) == (new.timeline, &new.lacking, new.is_failing);
    is_same && age(old.measured_at, new.measured_at) < REFRESH
}

async fn measure(link: &Link, facts: &Facts, timeline: Timeline, meter: &mut Meter) -> Option<ArchiveLag> {
    let (snapshot, policy) = (link.gateway.snapshot(), facts.settings.backup.policy.as_ref()?);
    let (size, lsn) = (segment_size(snapshot.server.facts.control.as_ref()?)?, snapshot.status.as_ref()?.0.write_lsn);
    let catalog = facts.state.catalog.as_ref().filter(|catalog| is_current(&facts.cluster, policy, catalog));
    let repository = Repository::of(&facts.settings, &never()).ok()?;
    let mut lag = meter
        .measure(&link.instance(), &repository, catalog.and_then(|it| it.windows.last()), (timeline, lsn, size))
        .await?;
    // The state of the first repository reports a failing `archive_command`.
    lag.is_failing &= !repository.is_relayed();
    // What the repository had earlier proves nothing while it cannot be read.
    (lag.lacking.is_some() || !facts.state.problems.contains_key(&facts.settings.name)).then_some(lag)
}
