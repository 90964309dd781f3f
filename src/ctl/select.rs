//! Selects the members that a command applies to.

use super::console::Console;
use super::groups::Clusters;
use super::output::Format;
use super::{CtlError, rows};
use crate::cluster::{Cluster, Member, Role};
use clap::ValueEnum;

/// `--role`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RoleChoice {
    Leader,
    Primary,
    StandbyLeader,
    Replica,
    Standby,
    Any,
}

impl RoleChoice {
    /// As on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Primary => "primary",
            Self::StandbyLeader => "standby-leader",
            Self::Replica => "replica",
            Self::Standby => "standby",
            Self::Any => "any",
        }
    }
}

/// All members that have this role according to the DCS.
#[must_use]
pub fn with_role(clusters: &Clusters, role: RoleChoice) -> Vec<&Member> {
    clusters.iter().flat_map(|(_, cluster)| with_role_in(cluster, role)).collect()
}

fn with_role_in(cluster: &Cluster, role: RoleChoice) -> Vec<&Member> {
    let leader = cluster.leader_name();
    let is_leader = |m: &&Member| Some(&m.name) == leader;
    let led_by = |test: fn(Option<Role>) -> bool| {
        cluster.members.iter().filter(is_leader).filter(|m| test(m.data.role)).collect()
    };
    match role {
        RoleChoice::Leader => led_by(|_| true),
        RoleChoice::Primary => led_by(|role| role != Some(Role::StandbyLeader)),
        RoleChoice::StandbyLeader => led_by(|role| !matches!(role, Some(Role::Primary | Role::Promoted))),
        RoleChoice::Replica | RoleChoice::Standby => cluster.members.iter().filter(|m| !is_leader(m)).collect(),
        RoleChoice::Any => cluster.members.iter().collect(),
    }
}

/// The named member, or the first one with the role. The default is the leader.
///
/// # Errors
/// Both a name and a role are given.
pub fn any<'c>(
    clusters: &'c Clusters,
    role: Option<RoleChoice>,
    name: Option<&str>,
) -> Result<Option<&'c Member>, CtlError> {
    if role.is_some() && name.is_some() {
        return Err(CtlError::message("--role and --member are mutually exclusive options"));
    }
    let role = role.unwrap_or(if name.is_some() { RoleChoice::Any } else { RoleChoice::Leader });
    Ok(with_role(clusters, role).into_iter().find(|m| name.is_none_or(|n| n == m.name.as_str())))
}

/// The members that have a REST API, the leader first.
#[must_use]
pub fn leader_first(cluster: &Cluster) -> Vec<&Member> {
    let mut members: Vec<&Member> = cluster.members.iter().filter(|m| m.data.api_url.is_some()).collect();
    // The sort is stable: the others keep their order.
    members.sort_by_key(|m| Some(&m.name) != cluster.leader_name());
    members
}

/// An action and the arguments that select its members.
pub struct Selection<'a> {
    pub cluster_name: &'a str,
    pub names: &'a [String],
    pub role: RoleChoice,
    pub force: bool,
    /// reload, restart, reinitialize or flush.
    pub action: &'a str,
}

/// Prints the cluster and returns the selected members, prompting if necessary.
///
/// # Errors
/// No member matches, or the name entered is not a member.
pub fn members<'c>(
    console: &mut Console,
    clusters: &'c Clusters,
    selection: &Selection<'_>,
) -> Result<Vec<&'c Member>, CtlError> {
    let Selection { cluster_name, names, role, force, action } = *selection;
    let candidates = with_role(clusters, role);
    if names.is_empty() && candidates.is_empty() {
        return Err(CtlError::message(format!("{cluster_name} cluster doesn't have any members")));
    }
    console.write(&rows::members(clusters, cluster_name, false, Format::Pretty));
    let is_candidate = |name: &str| candidates.iter().any(|m| m.name.as_str() == name);
    if !names.is_empty() {
        let chosen: Vec<&Member> =
            candidates.iter().copied().filter(|m| names.iter().any(|n| n == m.name.as_str())).collect();
        if chosen.is_empty() {
            // Patroni quotes a role from the command line, but not the fixed role of reinit.
            let role = if action == "reinitialize" { role.name().to_owned() } else { format!("'{}'", role.name()) };
            return Err(CtlError::message(format!("No {role} among provided members")));
        }
        for name in names.iter().filter(|name| !is_candidate(name)) {
            tracing::warn!("{name} is skipped: there is no such member, or it has another role");
        }
        return Ok(chosen);
    }
    if action != "reinitialize" {
        return Ok(candidates);
    }
    if force {
        tracing::warn!("No member selected: with --force, name the members to reinitialize");
        return Ok(Vec::new());
    }
    let list: Vec<&str> = candidates.iter().map(|m| m.name.as_str()).collect();
    let prompt = format!("Which member do you want to {action} [{}]?", list.join(", "));
    let name = console.prompt(&prompt, Some(""))?;
    if !is_candidate(&name) {
        return Err(CtlError::message(format!("{name} is not a member of cluster")));
    }
    Ok(candidates.into_iter().filter(|m| m.name.as_str() == name).collect())
}

/// Asks for confirmation of the action.
///
/// # Errors
/// The user declined.
pub fn confirm(console: &mut Console, members: &[&Member], force: bool, action: &str) -> Result<(), CtlError> {
    if force || console.confirm(&format!("Are you sure you want to {action} members {}?", names(members)))? {
        return Ok(());
    }
    Err(CtlError::message(format!("Aborted {action}")))
}

#[must_use]
pub fn names(members: &[&Member]) -> String {
    members.iter().map(|m| m.name.as_str()).collect::<Vec<_>>().join(", ")
}
