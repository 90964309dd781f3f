//! `patroni recover`: a new embedded store of one node, with the keys of the old one and a manual failover to this host.

use super::host::{Host, check_address, raft_settings};
use crate::clock::Clock;
use crate::cluster::archive::WalFile;
use crate::cluster::membership::Enrolled;
use crate::cluster::operation::{OperationKind, OperationState};
use crate::cluster::{Cluster, Failover, Keys, MemberTags, Operation, RawKey, Revision, Status};
use crate::config::{DynamicConfig, yaml};
use crate::dcs::raft::recovery::{self, Contents};
use crate::membership::{self, State};
use crate::setup::host::wait::{Observer, TIME_LIMIT};
use crate::setup::host::{block_on, files, say};
use crate::types::Lsn;
use crate::types::address::join;
use anyhow::{Result, anyhow, bail};
use futures_util::future::join_all;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// The store as this host last saw it.
struct Remains {
    contents: Contents,
    keys: Keys,
    cluster: Cluster,
    /// The other hosts.
    lost: BTreeMap<String, Enrolled>,
}

pub(super) fn run(host: &Host<'_>) -> Result<()> {
    let State { name, scope, .. } = &host.state;
    let (Some(file), Some(address)) = (host.node_file(&host.state), host.state.entry()?.raft_address()) else {
        bail!("this cluster has an external DCS; repair that, and use `patronictl failover`");
    };
    check_host(host)?;
    let remains = Remains::read(host, &host.state, &file)?;
    if remains.lost.is_empty() && remains.contents.voters == [address.clone()] {
        let is_wanted = host.options.confirm(&[format!("start {name}, which is the only host of {scope} already")])?;
        return if is_wanted { finish(host, &remains.cluster) } else { Ok(()) };
    }
    // Before the refusal, so that the operator can compare survivors.
    own_position(host).or_else(|| position_in_files(host)).into_iter().for_each(say);
    remains.require_unreachable(&address)?;
    say(missing_commits(&remains.cluster, name));
    let lost = remains.lost.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
    say("WARNING: the other hosts must stay off. One that is only cut off can still be a primary, and several can \
         form a second cluster. Before one returns to the network, run `patroni leave` on it or erase it.");
    let is_reporting = host.state.entry().is_ok_and(Enrolled::is_reporting);
    let role = if is_reporting { ". Its role reporting ends, and it replays all WAL without a delay" } else { "" };
    let mut steps = vec![
        "stop the agent and PostgreSQL".to_owned(),
        format!("remove the other hosts ({lost}), revoke their keys, and give the embedded store a new password"),
        format!("start {name} as the only voter and the leader of {scope}, with its data and configuration{role}"),
    ];
    if let Some(known) = remains.cluster.logins.as_ref().filter(|it| !it.logins.is_empty()) {
        let names = Vec::from_iter(known.logins.keys().map(String::as_str)).join(", ");
        steps.push(format!("revoke all named logins ({names}), because this host may have missed a revocation"));
    }
    if !host.options.confirm(&steps)? {
        return Ok(());
    }
    // A host can have returned while the prompt was open.
    remains.require_unreachable(&address)?;
    refuse_if_rejected(host)?;
    let (lock, state) = host.stop()?;
    let remains = Remains::read(host, &state, &file)?;
    let state = state.alone(remains.cluster.enrolled(), Clock::system().wall())?;
    // The other hosts are shut out before there is a store that they could join.
    files::save_state(&host.machine, &state)?;
    let keys = remains.recovered(&state);
    let failed = |error| anyhow!("cannot write {}: {error:#}; run this command again", file.display());
    host.machine.as_user(|| recovery::replace(&file, &address, keys).map_err(failed))?;
    drop(lock);
    finish(host, &remains.cluster)
}

/// The cluster has continued without such a host, perhaps on new hosts, whose silence cannot be checked from here.
fn refuse_if_rejected(host: &Host<'_>) -> Result<()> {
    let Some(marker) = raft_settings(&host.config).as_ref().and_then(recovery::removal_marker) else { return Ok(()) };
    Err(anyhow!(
        "the cluster has removed this host and continued without it, so nothing was changed; see `patroni leave`. If \
         all its hosts are lost, including any that joined later, and you accept the loss of their commits, stop the \
         agent, run `rm {}`, and run this command again",
        marker.display()
    ))
}

fn check_host(host: &Host<'_>) -> Result<()> {
    host.require_member()?;
    refuse_if_rejected(host)?;
    check_address(&host.state, &host.config)?;
    let has_data = |dir: &Path| dir.join("global/pg_control").exists() && !dir.join("backup_label").exists();
    if !host.data_dir().is_some_and(has_data) {
        bail!("this host has no complete database; run the command on another one, or restore a backup");
    }
    let file = &host.options.config;
    let own = yaml::load(&membership::read(file)?, &file.to_string_lossy())?;
    for key in ["partner_addrs", "password", "revoked_keys"] {
        if own.pointer(&format!("/raft/{key}")).is_some() {
            bail!("raft.{key} in {} would admit the lost hosts; delete it first", file.display());
        }
    }
    match MemberTags(own.get("tags").and_then(Value::as_object).cloned().unwrap_or_default()).nofailover() {
        true => Err(anyhow!("the tags in {} forbid a failover to this host; delete them first", file.display())),
        false => Ok(()),
    }
}

/// `None` unless its server is running.
fn own_position(host: &Host<'_>) -> Option<String> {
    let entry = host.state.entry().ok()?;
    let url = format!("https://{}/patroni", join(&entry.address, entry.ports.api?));
    let status = block_on(async { Ok(Observer::new(&host.options.config)?.member_status(&url).await) }).ok()??;
    let xlog = status.get("xlog")?;
    let positions = ["location", "received_location", "replayed_location"].map(|key| xlog.get(key)?.as_u64());
    let timeline = status.get("timeline").map(|number| format!(" on timeline {number}")).unwrap_or_default();
    let commit = xlog.get("replayed_timestamp").and_then(Value::as_str);
    let commit = commit.map(|time| format!("; its last replayed commit is from {time}")).unwrap_or_default();
    Some(format!("This host has WAL up to {}{timeline}{commit}.", Lsn(positions.into_iter().max()??)))
}

/// For a stopped server: the last page of WAL. A recycled segment has pages with older addresses.
fn position_in_files(host: &Host<'_>) -> Option<String> {
    const PAGE: u64 = 8192;
    let last_page = |entry: std::fs::DirEntry| {
        let (file, size) = (std::fs::File::open(entry.path()).ok()?, entry.metadata().ok()?.len());
        let segment = WalFile::parse(entry.file_name().to_str()?, size).filter(|it| !it.is_history())?;
        let start = segment.number.checked_mul(size)?;
        let is_written = |page: &u64| {
            let mut address = [0; 8];
            file.read_exact_at(&mut address, page * PAGE + 8).is_ok()
                && u64::from_ne_bytes(address) == start + page * PAGE
        };
        let written = (0..size / PAGE).collect::<Vec<_>>().partition_point(is_written) as u64;
        Some((segment.timeline, Lsn(start + written.checked_sub(1)? * PAGE)))
    };
    let (timeline, lsn) =
        std::fs::read_dir(host.data_dir()?.join("pg_wal")).ok()?.flatten().filter_map(last_page).max()?;
    Some(format!("This host has WAL up to {lsn} on timeline {timeline}, and at most 8 kB more."))
}

fn missing_commits(cluster: &Cluster, me: &str) -> String {
    let later = "any that the other hosts made after this one lost contact with them";
    let which = match cluster.leader_name().map(|name| name.as_str()).or(cluster.sync.leader.as_deref()) {
        Some(leader) if leader == me => format!("{later}. Until then it was the leader"),
        Some(_) if cluster.sync.matches(me, false) && cluster.sync.quorum == 0 => {
            format!("those that did not wait for a standby, and {later}. Until then it confirmed the others")
        }
        _ => format!("the last ones, even if another standby had confirmed them, and {later}"),
    };
    let known = cluster.status.optime.map(|lsn| format!(" The leader is known to have reached {lsn}."));
    format!("Commits that may be missing: {which}.{}", known.unwrap_or_default())
}

impl Remains {
    fn read(host: &Host<'_>, state: &State, file: &Path) -> Result<Self> {
        let failed = |error| anyhow!("cannot read {}: {error:#}; if this persists, move the file away", file.display());
        let contents = host.machine.as_user(|| recovery::read(file).map_err(failed))?;
        let keys = Keys::new(&host.config.namespace, &state.scope);
        let raw = contents.items.iter().map(|item| RawKey {
            key: &item.key,
            value: item.value.as_bytes(),
            revision: Revision(item.version),
            own_session: false,
        });
        let cluster = Cluster::from_keys(&keys, raw);
        let mut lost = cluster.enrolled().map(|stored| stored.members.clone()).unwrap_or_default();
        lost.extend(state.membership.members.clone());
        lost.remove(&state.name);
        Ok(Self { contents, keys, cluster, lost })
    }

    /// An open port counts, because a host that rejects this one's certificate can still be a primary.
    fn require_unreachable(&self, own: &str) -> Result<()> {
        let mut voters: BTreeSet<String> = self.contents.voters.iter().cloned().collect();
        voters.extend(self.lost.values().filter(|other| !other.is_reporting()).filter_map(Enrolled::raft_address));
        voters.remove(own);
        let mut places = voters.clone();
        for other in self.lost.values() {
            places.extend(other.ports.internal().map(|(_, port)| join(&other.address, port)));
        }
        let probes = places.iter().map(async |place| {
            tokio::time::timeout(TIME_LIMIT, crate::net::connect(place.as_str()))
                .await
                .ok()?
                .ok()
                .map(|_| place.as_str())
        });
        let open: Vec<&str> = block_on(async { Ok(join_all(probes).await) })?.into_iter().flatten().collect();
        if open.is_empty() {
            return Ok(());
        }
        let running = open.iter().filter(|place| voters.contains(**place)).count();
        bail!(if (running + 1) * 2 > voters.len() + 1 {
            "a majority of the hosts responds, so nothing was changed; see `patronictl doctor`".to_owned()
        } else {
            format!(
                "other hosts respond at {}. Compare the survivors with --dry-run, and stop the agent and PostgreSQL on \
                 all but the one with the most WAL",
                open.join(", ")
            )
        })
    }

    /// The keys of the new store: without sessions, and without anything that waits for the other hosts.
    fn recovered(&self, state: &State) -> BTreeMap<String, String> {
        let lasting = self.contents.items.iter().filter(|item| item.session == 0);
        let mut all: BTreeMap<_, _> = lasting.map(|item| (item.key.clone(), item.value.clone())).collect();
        for name in ["sync", "failsafe", "optime/leader"] {
            all.remove(&self.keys.key(name));
        }
        let mut set = |name: &str, value: String| all.insert(self.keys.key(name), value);
        set("membership", state.membership.to_json());
        set("logins", self.cluster.logins.as_deref().cloned().unwrap_or_default().after_recovery().to_json());
        set("failover", Failover::to_json(None, Some(&state.name), None, None, crate::cluster::NewerCommits::Keep));
        if let Some(timeline) = self.cluster.timeline_key_without_unfenced() {
            set("timeline", timeline.to_json());
        }
        set("status", Status { slots: self.cluster.status.slots.clone(), ..Status::default() }.to_json());
        if let Some(operation) = self.cluster.running_operation().filter(|it| can_be_dropped(it)) {
            set("operation", Operation { state: OperationState::Aborted, ..operation.clone() }.to_json());
        }
        all
    }
}

/// The other kinds have to undo their work on the data.
fn can_be_dropped(operation: &Operation) -> bool {
    matches!(
        operation.kind,
        OperationKind::Restart(_) | OperationKind::Rotate(_) | OperationKind::Remove(_) | OperationKind::Set(_)
    )
}

fn finish(host: &Host<'_>, before: &Cluster) -> Result<()> {
    host.service.start()?;
    let global = before.config.as_ref().map(|config| DynamicConfig::of_dynamic(&config.data).0).unwrap_or_default();
    if let Some(operation) = before.running_operation().filter(|it| !can_be_dropped(it)) {
        say(format!("An operation is unfinished ({}); end it with `patronictl operation`.", operation.summary()));
    } else if global.pause {
        say("The cluster is in maintenance mode; run `patronictl resume`.");
    } else {
        host.until_ready()?;
        say(format!("{} is the leader of {}.", host.state.name, host.state.scope));
    }
    if global.synchronous_mode_strict {
        say("Commits wait until a standby has joined, or you turn synchronous_mode_strict off.");
    }
    say("Give clients the new `patronictl dsn --uri --direct`, so that they cannot reach a lost host that returns.");
    say(
        "The lost disks have the cluster's secrets: see `patronictl rotate`. Add hosts with `patronictl token create`.",
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::SyncState;

    #[test]
    fn only_a_standby_that_every_commit_waited_for_is_reported_to_have_them() {
        for (me, quorum, wanted) in
            [("a", 1, "was the leader"), ("b", 0, "confirmed the others"), ("b", 1, "last ones"), ("d", 0, "last ones")]
        {
            let sync = SyncState {
                leader: Some("a".into()),
                sync_standby: vec!["b".into(), "c".into()],
                quorum,
                revision: None,
            };
            assert!(missing_commits(&Cluster { sync, ..Cluster::default() }, me).contains(wanted), "{me} {quorum}");
        }
    }
}
