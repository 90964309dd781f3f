//! A synchronous standby that has lost its connection, for example in a restart of the primary, gets time to reconnect.
//! Commits wait meanwhile. Otherwise they would be acknowledged without any standby.

use super::{poll, sync};
use crate::cluster::Member;
use crate::ha::cycle::{Cycle, Stop};
use crate::ha::sync::appearance::Changed;
use crate::ha::sync::names;
use std::time::Duration;

/// `wal_retrieve_retry_interval`, which is 5 s by default, and time to connect.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(7);

/// Whether the `sync` key and `synchronous_standby_names` stay unchanged in this cycle.
pub(super) fn awaits_standby(cycle: &mut Cycle<'_>) -> Result<bool, Stop> {
    let (key, now) = (&cycle.cluster.sync, cycle.view.now);
    let Some(status) = cycle.view.status.as_ref().filter(|_| key.leader_matches(cycle.me())) else { return Ok(false) };
    let renamed = Changed::of(&cycle.cluster, cycle.facts.version);
    let streams = |name: &str| {
        let mut rows = status.replication.iter().filter(|row| row.state == "streaming" && row.flush_lsn.is_some());
        rows.any(|row| renamed.member(&row.application_name).eq_ignore_ascii_case(name))
    };
    let listed = names::parse(&status.synchronous_standby_names).unwrap_or_default();
    let missing: Vec<&str> =
        listed.names.iter().map(|name| renamed.member(name)).filter(|name| !streams(name)).collect();
    if listed.star || listed.names.len() >= listed.num + missing.len() {
        cycle.memory.sync.missing_since = None;
        return Ok(false);
    }
    let is_expected = |member: &&Member| {
        let (data, tags) = (&member.data, &member.data.tags);
        let is_cascading = tags.replicatefrom().is_some_and(|name| name != cycle.me());
        member.is_running() && data.replication_fault.is_none() && !tags.nosync() && !tags.nostream() && !is_cascading
    };
    let members = missing.into_iter().filter_map(|name| cycle.cluster.member(name));
    let expected: Vec<Member> = members.filter(is_expected).cloned().collect();
    // Each start of the primary restarts the timeout.
    let since = (*cycle.memory.sync.missing_since.get_or_insert(now)).max(cycle.view.server.state_since);
    if now.since(since) >= RECONNECT_TIMEOUT {
        return Ok(false);
    }
    let answers = poll::ask(cycle, &expected)?;
    let Some(standby) = answers.iter().find(|peer| peer.in_recovery == Some(true)) else { return Ok(false) };
    cycle.info(format!("Waiting for synchronous standby {} to reconnect", standby.name));
    cycle.wake_within(sync::LOOK);
    Ok(true)
}
