//! What `demote-cluster` and `promote-cluster` find on the remote servers before they ask for confirmation.

use crate::cluster::{Cluster, slot_name};
use crate::ctl::context::Context;
use crate::diagnosis::units::bytes;
use crate::reports::ServerProbe;
use crate::types::Lsn;
use hyper::Method;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);

/// The response to POST /probe.
#[derive(Deserialize)]
struct Probed {
    /// The leader's own position.
    position: Option<Lsn>,
    servers: Vec<ServerProbe>,
}

/// Prints the findings on standard error. `section` is that of a demotion. Python Patroni cannot probe.
pub(super) async fn report(context: &mut Context<'_>, cluster: &Cluster, section: Option<&Map<String, Value>>) {
    let Some(leader) = cluster.leader_member() else { return };
    let body = match section {
        Some(section) => json!({"host": section.get("host"), "port": section.get("port")}),
        None => json!({"configured": true}),
    };
    let response = context.request(leader, Method::POST, "probe", Some(&body), TIMEOUT).await.ok();
    let probed = response.filter(|response| response.status == 200).and_then(|it| Probed::deserialize(it.json()?).ok());
    let Some(probed) = probed else { return };
    let slot = section.and_then(|section| section.get("primary_slot_name")?.as_str()).map(slot_name);
    for line in findings(&probed, cluster.initialize.as_deref(), section.is_some(), slot.as_deref()) {
        context.console.complain(&line);
    }
}

fn findings(probed: &Probed, system_id: Option<&str>, demotes: bool, slot: Option<&str>) -> Vec<String> {
    let mut lines = Vec::new();
    let has_primary = probed.servers.iter().any(ServerProbe::accepts_writes);
    for server in &probed.servers {
        let (address, error) = (server.address(), server.error.as_deref().unwrap_or_default());
        let Some(identity) = &server.identity else {
            let unknown =
                if demotes { "" } else { " It may still accept writes, and have WAL that this cluster lacks." };
            lines.push(format!("WARNING: The leader cannot log in to {address}: {error}.{unknown}"));
            continue;
        };
        if Some(identity.system_id.as_str()) != system_id {
            lines.push(format!("WARNING: {address} has another system identifier, so it is no copy of this cluster."));
            continue;
        }
        let missing = probed.position.map_or(0, |own| identity.lsn.ahead_of(own));
        match &server.state {
            None => lines.push(format!("WARNING: The role and the slots of {address} are unknown: {error}.")),
            Some(state) if state.accepts_writes && demotes => lines.push(format!(
                "WARNING: {address} accepts writes too. Commits that only this cluster has will be lost."
            )),
            Some(state) if state.accepts_writes => lines.push(format!(
                "WARNING: {address} still accepts writes, so there would be two primaries. \
                 patronictl switch-cluster avoids that."
            )),
            Some(_) => {}
        }
        if !demotes && missing > 0 && (server.accepts_writes() || !has_primary) {
            lines.push(format!("WARNING: This cluster lacks {} of the WAL on {address}.", bytes(missing)));
        }
        let lacks =
            |slot: &&str| server.state.as_ref().is_some_and(|it| !it.physical_slots.iter().any(|name| name == slot));
        if let Some(slot) = slot.filter(lacks) {
            lines
                .push(format!("WARNING: The slot {slot} does not exist on {address}. Add it to that cluster's slots."));
        }
    }
    if lines.is_empty() && !demotes && !probed.servers.is_empty() && probed.position.is_some() {
        lines.push("The source accepts no writes, and this cluster has received all of its WAL.".to_owned());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reports::{ServerIdentity, ServerState};
    use crate::types::Timeline;

    #[test]
    fn a_promotion_learns_what_the_source_still_has() {
        let server = |lsn: u64| ServerProbe {
            identity: Some(ServerIdentity {
                system_id: "7".to_owned(),
                timeline: Timeline(1),
                lsn: Lsn(lsn),
                round_trip: None,
            }),
            state: Some(ServerState::default()),
            ..ServerProbe::failed("far", 5432, "refused".to_owned())
        };
        for (server, system_id, expected) in [
            (server(1000), "7", "The source accepts no writes, and this cluster has received all"),
            (server(1120), "7", "WARNING: This cluster lacks 120 bytes of the WAL on far:5432."),
            (server(1000), "8", "WARNING: far:5432 has another system identifier"),
            (
                ServerProbe { state: None, ..server(1000) },
                "7",
                "WARNING: The role and the slots of far:5432 are unknown",
            ),
            (
                ServerProbe { identity: None, ..server(0) },
                "7",
                "WARNING: The leader cannot log in to far:5432: refused. It may",
            ),
        ] {
            let lines =
                findings(&Probed { position: Some(Lsn(1000)), servers: vec![server] }, Some(system_id), false, None);
            assert!(lines.len() == 1 && lines[0].starts_with(expected), "{lines:?}");
        }
    }
}
