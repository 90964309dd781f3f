//! Orders members as a replication tree.

use crate::cluster::MemberView;

/// Puts each member below its upstream and indents its name. A member with an unknown upstream goes below the leader.
/// Members in a replication cycle are omitted.
#[must_use]
pub fn sort(members: Vec<MemberView>) -> Vec<MemberView> {
    let leader = members.iter().find(|m| m.is_leader()).cloned();
    let replicas = members.iter().filter(|m| !m.is_leader());
    let parents: Vec<_> = replicas.map(|m| (upstream(m, &members).map(str::to_owned), m.clone())).collect();
    let mut out = Vec::new();
    let root = leader.as_ref().map(|l| l.name.clone());
    out.extend(leader);
    add_children(&mut out, root.as_deref(), 1, &parents);
    out
}

/// The replica that `replicatefrom` names, else the leader. `None` for the leader.
#[must_use]
pub fn upstream<'m>(member: &MemberView, members: &'m [MemberView]) -> Option<&'m str> {
    let wanted = member.tags.get("replicatefrom").and_then(|name| name.as_str());
    let others = || members.iter().filter(|other| other.name != member.name && !member.is_leader());
    let named = others().find(|other| Some(other.name.as_str()) == wanted);
    named.or_else(|| others().find(|other| other.is_leader())).map(|other| other.name.as_str())
}

fn add_children(
    out: &mut Vec<MemberView>,
    parent: Option<&str>,
    level: usize,
    parents: &[(Option<String>, MemberView)],
) {
    for (_, child) in parents.iter().filter(|(p, _)| p.as_deref() == parent) {
        let name = format!("{}+ {}", " ".repeat((level - 1) * 2), child.name);
        out.push(MemberView { name, ..child.clone() });
        add_children(out, Some(&child.name), level + 1, parents);
    }
}
