//! Chooses the server to stream from and the server to clone.

use super::View;
use crate::cluster::membership::Enrolled;
use crate::cluster::{Cluster, Member, PgState, Role, Upstream, conn_kwargs, slot_name};
use indexmap::IndexMap;

/// The name of the remote server in the log.
const REMOTE: &str = "remote_member";

/// The connection to a member of this cluster; `None` when its key has no usable `conn_url`.
#[must_use]
pub fn to_member(member: &Member, view: &View) -> Option<Upstream> {
    Some(Upstream {
        name: member.name.as_str().to_owned(),
        conn: address(member.data.conn_url.as_deref()?)?,
        slot: view.global.use_slots.then(|| slot_name(&view.me.name)),
        recovery: IndexMap::new(),
        is_member: true,
    })
}

/// The server at a recorded `conn_url`, for a login. It needs no member key.
#[must_use]
pub fn to_url(name: &str, conn_url: &str) -> Option<Upstream> {
    let conn = address(conn_url)?;
    Some(Upstream { name: name.to_owned(), conn, slot: None, recovery: IndexMap::new(), is_member: true })
}

/// The server of a host that has joined, for a login. It needs no member key.
#[must_use]
pub fn to_enrolled(name: &str, host: &Enrolled) -> Option<Upstream> {
    let conn = [("host", host.address.clone()), ("port", host.ports.postgres?.to_string())];
    let conn = conn.into_iter().map(|(keyword, value)| (keyword.to_owned(), value)).collect();
    Some(Upstream { name: name.to_owned(), conn, slot: None, recovery: IndexMap::new(), is_member: true })
}

/// The server that a standby cluster follows; `None` if this is not a standby cluster. Without host and port there is
/// no connection, and all WAL comes from the archive.
#[must_use]
pub fn to_remote(view: &View) -> Option<Upstream> {
    let section = view.global.standby_cluster.as_ref()?;
    let address = [("host", &section.host), ("port", &section.port)];
    let slot = if view.global.use_slots { section.primary_slot_name.as_deref() } else { None };
    let mut recovery = archive(view);
    recovery.extend(given([("recovery_min_apply_delay", &section.recovery_min_apply_delay)]));
    let conn = given(address).collect();
    Some(Upstream { name: REMOTE.to_owned(), conn, slot: slot.map(slot_name), recovery, is_member: false })
}

/// The recovery settings that give every member of a standby cluster access to the remote archive.
fn archive(view: &View) -> IndexMap<String, String> {
    let section = view.global.standby_cluster.as_ref();
    let commands = section.map(|s| {
        given([("restore_command", &s.restore_command), ("archive_cleanup_command", &s.archive_cleanup_command)])
    });
    commands.into_iter().flatten().collect()
}

fn given<const N: usize>(pairs: [(&str, &Option<String>); N]) -> impl Iterator<Item = (String, String)> {
    pairs.map(|(key, value)| value.clone().map(|value| (key.to_owned(), value))).into_iter().flatten()
}

/// The server that this member should follow, never itself. The first match applies:
/// 1. With `nostream`, none.
/// 2. In a standby cluster, the remote server if this member is the leader, or if there is no leader outside
///    maintenance mode.
/// 3. The member named by `replicatefrom`, if it has a key.
/// 4. The leader.
#[must_use]
pub fn to_follow(view: &View, cluster: &Cluster) -> Option<Upstream> {
    if view.me.tags.nostream() {
        return None;
    }
    let i_lead = cluster.leader_name().is_some_and(|name| *name == view.me.name.as_str());
    let nobody_leads = cluster.leader_name().is_none() && !view.global.pause;
    let has_no_other_leader = i_lead || nobody_leads;
    if view.global.standby_cluster.is_some() && has_no_other_leader {
        return to_remote(view);
    }
    let preferred = view.me.tags.replicatefrom().filter(|name| *name != view.me.name);
    let member = preferred.and_then(|name| cluster.member(name)).or_else(|| cluster.leader_member())?;
    if member.name == view.me.name.as_str() {
        return None;
    }
    to_member(member, view).map(|upstream| Upstream { recovery: archive(view), ..upstream })
}

/// The role of a member with this upstream.
#[must_use]
pub fn role(whom: Option<&Upstream>, has_lock: bool) -> Role {
    if has_lock && whom.is_some_and(|upstream| !upstream.is_member) { Role::StandbyLeader } else { Role::Replica }
}

/// The source for a divergence check or a rewind. In a standby cluster that is the remote server, for every member.
/// Otherwise it is the leader, with its member key. `None`: there is no server to query.
#[must_use]
pub fn to_compare(view: &View, cluster: &Cluster) -> Option<(Option<Member>, Upstream)> {
    if view.global.standby_cluster.is_some() {
        let remote = to_remote(view).filter(|remote| !remote.conn.is_empty())?;
        return Some((None, Upstream { slot: None, ..remote }));
    }
    to_leader(view, cluster).map(|(member, upstream)| (Some(member.clone()), upstream))
}

/// The connection to the leader, without a slot. `None` if this member is the leader.
#[must_use]
pub fn to_leader<'c>(view: &View, cluster: &'c Cluster) -> Option<(&'c Member, Upstream)> {
    let member = cluster.leader_member().filter(|m| m.name != view.me.name.as_str())?;
    to_member(member, view).map(|upstream| (member, Upstream { slot: None, ..upstream }))
}

/// The server to clone, and its description for the log: a running `clonefrom` member, or else the leader. Those
/// of this member's site come first. New members start with different sources, and move to the next after each failure.
#[must_use]
pub fn to_clone(view: &View, cluster: &Cluster, from_leader: bool) -> Option<(String, Upstream)> {
    let leader = cluster.leader_name();
    let offers = |m: &&Member| {
        m.data.tags.clonefrom()
            && m.data.state == Some(PgState::Running)
            && m.data.replication_fault.is_none()
            && m.name != view.me.name.as_str()
            && Some(&m.name) != leader
            && to_member(m, view).is_some()
    };
    let mut offering: Vec<&Member> = cluster.members.iter().filter(|m| !from_leader && offers(m)).collect();
    let is_near = |m: &Member| view.me.site.is_some() && m.data.site == view.me.site;
    if offering.iter().copied().chain(cluster.leader_member()).any(is_near) {
        offering.retain(|m| is_near(m));
    }
    let first: usize = view.me.name.as_str().bytes().map(usize::from).sum();
    let next = first + view.memory.start.failures() as usize;
    let picked = next.checked_rem(offering.len()).and_then(|i| offering.get(i));
    match picked {
        Some(member) => Some((format!("from replica '{}'", member.name), to_member(member, view)?)),
        None => {
            let member = cluster.leader_member().filter(|m| m.name != view.me.name.as_str())?;
            Some((format!("from leader '{}'", member.name), to_member(member, view)?))
        }
    }
}

/// The host, port and database of a member's URL. The user and connection options come from the local configuration.
fn address(url: &str) -> Option<IndexMap<String, String>> {
    let mut conn = conn_kwargs(url)?;
    conn.retain(|keyword, _| matches!(keyword.as_str(), "host" | "port" | "dbname"));
    conn.get_mut("host")?.make_ascii_lowercase();
    Some(conn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_gives_the_address_but_no_credentials() {
        let conn = address("postgres://u:p@Host:1/d?sslmode=disable").unwrap();
        let expected = [("host", "host"), ("port", "1"), ("dbname", "d")];
        assert_eq!(conn, expected.map(|(k, v)| (k.to_owned(), v.to_owned())).into_iter().collect::<IndexMap<_, _>>());
        assert_eq!(address("host:5432"), None);
    }
}
