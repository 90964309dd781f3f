//! A synchronous standby that has lost its connection, for example in a restart of the primary, gets time to reconnect.
//! Commits wait meanwhile. Otherwise they would be acknowledged without any standby.

use super::standby_names::{self, List};
use super::{sync, sync_quorum};
use crate::cluster::{Member, PeerStatus};
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::rules::elect::poll;
use crate::ha::sync::appearance::Changed;
use crate::ha::sync::{NameSet, names};
use std::sync::Arc;
use std::time::Duration;

/// `wal_retrieve_retry_interval`, which is 5 s by default, and time to connect.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(7);

/// Whether the `sync` key and `synchronous_standby_names` must not be adapted to the connected standbys yet. A
/// connection that cannot be trusted is no standby, and only its name is removed.
pub fn awaits_standby(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    let cluster = Arc::clone(&cycle.cluster);
    let key = &cluster.sync;
    let now = cycle.view.now;
    if !key.leader_matches(cycle.me()) {
        return Ok(false);
    }
    let Some(status) = cycle.view.status.as_ref() else { return Ok(false) };
    sync::examine_senders(cycle, status);
    let renamed = Changed::of(&cluster, cycle.facts.version);
    let streams = |name: &str| {
        let mut rows = status.replication.iter().filter(|row| row.state == "streaming" && row.flush_lsn.is_some());
        rows.any(|row| renamed.member(&row.application_name).eq_ignore_ascii_case(name))
    };
    let listed = names::parse(&status.synchronous_standby_names).unwrap_or_default();
    let named: NameSet = listed.names.iter().map(|name| renamed.member(name)).collect();
    let untrusted = cycle.memory.sync.senders().untrusted();
    let rest = named.difference(&untrusted);
    // Commits must go on waiting for as many standbys as the key promises.
    let can_shorten = sync::mode(cycle) == SynchronousMode::Quorum && rest.len() >= listed.num;
    let counted = if can_shorten { &rest } else { &named };
    let missing: Vec<&str> = counted.iter().filter(|name| !streams(name)).collect();
    if listed.star || counted.len() >= listed.num + missing.len() {
        cycle.memory.sync.forget_missing();
        return Ok(false);
    }
    let is_in_key = !sync::voters(key).intersection(&untrusted).is_empty();
    let has_untrusted = rest != named || is_in_key;
    if can_shorten && has_untrusted {
        cycle.wake_within(sync::LOOK);
        let is_shortened = rest == named || shorten_list(cycle, listed.num, &rest)?;
        if !sync::voters(key).is_empty() {
            let keeps_rest =
                is_shortened && rest.is_subset(&sync::voters(key)) && have_all_commits(cycle, listed.num, &rest)?;
            write_key(cycle, listed.num, &if keeps_rest { rest } else { NameSet::default() })?;
        }
        return Ok(true);
    }
    let is_expected = |member: &&Member| {
        let crate::cluster::MemberData { tags, replication_fault, .. } = &member.data;
        let is_cascading = tags.replicatefrom().is_some_and(|name| name != cycle.me());
        member.is_running() && replication_fault.is_none() && !tags.nosync() && !tags.nostream() && !is_cascading
    };
    let members = missing.into_iter().filter_map(|name| cycle.cluster.member(name));
    let expected: Vec<Member> = members.filter(is_expected).cloned().collect();
    // Each start of the primary restarts the timeout.
    let since = cycle.memory.sync.miss_standbys(now).max(cycle.view.server.state_since);
    if now.since(since) >= RECONNECT_TIMEOUT {
        return Ok(false);
    }
    let responses = poll::ask(cycle, &expected)?;
    let Some(standby) = responses.iter().find(|peer| peer.in_recovery == Some(true)) else { return Ok(false) };
    cycle.info(format!("Waiting for synchronous standby {} to reconnect", standby.name));
    cycle.wake_within(sync::LOOK);
    Ok(true)
}

fn shorten_list(cycle: &mut Cycle<'_>, num: usize, rest: &NameSet) -> Result<bool, EarlyExit> {
    cycle.info(format!("Setting synchronous replication to {num} of {} ({})", rest.len(), rest.joined()));
    let text = names::any_of(num, rest, cycle.facts.version, sync::filler(cycle));
    standby_names::set(cycle, List::Primary(&text))
}

/// Whether `num` of these standbys have all commits up to the change of the list. Any of those can have been confirmed
/// under a removed name.
fn have_all_commits(cycle: &mut Cycle<'_>, num: usize, standbys: &NameSet) -> Result<bool, EarlyExit> {
    let Some(status) = cycle.latest_status.as_deref().or(cycle.view.status.as_ref()) else { return Ok(false) };
    let timeline = status.timeline;
    let written = status.commits_end.unwrap_or(status.write_lsn);
    let members: Vec<Member> = standbys.iter().filter_map(|name| cycle.cluster.member(name)).cloned().collect();
    let responses = poll::ask(cycle, &members)?;
    let has_all = |peer: &&PeerStatus| {
        let is_on_timeline = peer.in_recovery == Some(true) && peer.wal_end().timeline() == Some(timeline);
        is_on_timeline && cycle.cluster.lineage().locate_member(peer).is_some_and(|at| at.lsn >= written)
    };
    Ok(responses.iter().filter(has_all).count() >= num)
}

fn write_key(cycle: &mut Cycle<'_>, num: usize, voters: &NameSet) -> Result<(), EarlyExit> {
    let quorum = i64::try_from(voters.len().saturating_sub(num)).unwrap_or(i64::MAX);
    sync_quorum::write(cycle, cycle.me(), quorum, voters).map(|_| ())
}
