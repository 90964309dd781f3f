//! Requests that contact other servers: POST /probe, and the checks before a switch to or from another cluster.

use super::{Call, Refusal, refusal};
use crate::api::call::Body;
use crate::api::ui::origin;
use crate::api::{Freshness, Reply};
use crate::cluster::operation::{OtherCluster, Side, abridged};
use crate::cluster::{Cluster, host_and_port};
use crate::config::StandbyCluster;
use crate::config::loose::parse_int;
use crate::ha::operation::switch::{SwitchFacts, SwitchRequest, lost_slots, obstacles};
use crate::reports::ServerProbe;
use crate::types::address::is_one_host;
use actix_web::web::Payload;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::time::Duration;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The parameters of POST /operation for a switch.
pub(super) const KEYS: [&str; 5] = ["side", "other", "slot", "id", "check"];

pub(super) fn requested(body: &Map<String, Value>, check_only: bool) -> Result<SwitchRequest, String> {
    let given = |key: &str| body.get(key).unwrap_or(&Value::Null);
    let side = Side::deserialize(given("side")).map_err(|_| "side must be source or target")?;
    let other = OtherCluster::deserialize(given("other")).ok().filter(is_valid).ok_or(format!(
        "other must have a name and 1 to {} servers, each with host, port and api_url",
        ServerProbe::LIMIT
    ))?;
    let slot = Option::<String>::deserialize(given("slot")).map_err(|_| "slot must be a string")?;
    let id = given("id").as_str().filter(|id| id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit()));
    if (id.is_some() || !given("id").is_null()) && (id.is_none() || side == Side::Target) {
        return Err("id must be that of the target's record, and only the source takes it".to_owned());
    }
    if id.is_none() && side == Side::Source && !check_only {
        return Err("begin the switch on the target first, and pass its id".to_owned());
    }
    Ok(SwitchRequest { side, other, slot, id: id.map(str::to_owned), check_only })
}

fn is_valid(other: &OtherCluster) -> bool {
    let is_plain = |text: &str| (1..=255).contains(&text.len()) && !text.contains(char::is_control);
    is_plain(&other.name)
        && (1..=ServerProbe::LIMIT).contains(&other.servers.len())
        && other.servers.iter().all(|server| {
            let is_url = is_plain(&server.api_url) && origin::of_api_url(&server.api_url).is_some();
            is_url && is_plain(&server.host) && is_one_host(&server.host) && server.port > 0
        })
}

async fn probe_all(call: &Call<'_>, servers: Vec<(String, u16)>) -> Result<Vec<ServerProbe>, Refusal> {
    call.app.gateway.probe_servers(servers).await.ok_or_else(|| refusal(503, "the agent did not respond in time"))
}

/// Refuses a switch that has obstacles, and otherwise returns the logical slots that it would lose.
pub(super) async fn check(
    call: &Call<'_>,
    cluster: &Cluster,
    requested: &SwitchRequest,
) -> Result<Vec<String>, Refusal> {
    let settings = &call.snapshot.settings;
    if cluster.leader_name().is_none_or(|leader| *leader != settings.name.as_str()) {
        return Err(refusal(412, "only the leader can check a switch; send the request to it"));
    }
    let servers = requested.other.servers.iter().map(|server| (server.host.clone(), server.port)).collect();
    let probes = probe_all(call, servers).await?;
    let status = call.app.gateway.live_status(Freshness::Recent(Duration::ZERO), STATUS_TIMEOUT).await;
    let switch_facts = SwitchFacts {
        system_id: cluster.initialize.as_deref(),
        status: status.as_deref(),
        probes: &probes,
        checks_divergence: settings.global.use_pg_rewind || settings.global.remove_data_directory_on_diverged_timelines,
    };
    match obstacles(requested.side, switch_facts).as_slice() {
        [] => Ok(lost_slots(requested.side, &probes)),
        found => Err(refusal(412, found.iter().map(|text| abridged(text)).collect::<Vec<_>>().join("\n"))),
    }
}

/// Contacts the other members as this one would in failsafe mode, and for a rewind.
async fn probe_members(call: &Call<'_>) -> Result<Reply, Refusal> {
    let cluster = call.app.gateway.load_cluster().await.map_err(|error| refusal(503, error.to_string()))?;
    let others = cluster.members.iter().filter(|member| member.name != call.snapshot.settings.name.as_str());
    let addresses = others.map(|member| {
        let (host, port) = host_and_port(member.data.conn_url.as_deref().unwrap_or_default());
        let api = (member.name.as_str().to_owned(), member.data.api_url.clone().unwrap_or_default());
        (api, (host.unwrap_or_default(), port.unwrap_or_default()))
    });
    let (agents, servers): (Vec<_>, Vec<_>) = addresses.unzip();
    let (members, servers) = tokio::join!(call.app.gateway.rehearse_failsafe(agents), probe_all(call, servers));
    let mut members = members.ok_or_else(|| refusal(503, "the agent did not respond in time"))?;
    for (member, server) in members.iter_mut().zip(servers?) {
        member.rewind_error = server.rewind_error();
        member.note_round_trip(server.identity.and_then(|identity| identity.round_trip));
    }
    Ok(Reply::json(200, &json!({"members": members})))
}

/// POST /probe: logs in to the given servers, to those of `standby_cluster`, or to the other members.
pub async fn probe(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    let body = call.authorized_json(payload, Body::Required).await?;
    if body.get("members") == Some(&Value::Bool(true)) {
        return probe_members(call).await;
    }
    if body.get("standbys") == Some(&Value::Bool(true)) {
        let receipts = call.app.gateway.test_standbys().await.map_err(|error| refusal(503, error))?;
        return Ok(Reply::json(200, &json!({"standbys": receipts})));
    }
    let given = |key: &str| body.get(key).filter(|value| !value.is_null());
    let host = given("host").map(|host| host.as_str().map(str::to_owned).ok_or("host must be a string"));
    let number = |port| parse_int(port, None).filter(|port| (1..=65_535).contains(port));
    let port = given("port").map(|port| number(port).map(|port| port.to_string()).ok_or("port must be a port number"));
    let (host, port) =
        host.transpose().and_then(|host| Ok((host, port.transpose()?))).map_err(|it| refusal(400, it))?;
    let servers = match body.get("configured") == Some(&Value::Bool(true)) {
        true => {
            call.snapshot.settings.global.standby_cluster.as_ref().map(StandbyCluster::addresses).unwrap_or_default()
        }
        false => StandbyCluster { host, port, ..StandbyCluster::default() }.addresses(),
    };
    if servers.len() > ServerProbe::LIMIT {
        return Err(refusal(400, format!("at most {} hosts can be probed", ServerProbe::LIMIT)));
    }
    let servers = probe_all(call, servers).await?;
    let status = call.app.gateway.live_status(Freshness::Recent(Duration::ZERO), STATUS_TIMEOUT).await;
    Ok(Reply::json(200, &json!({"position": status.map(|status| status.position()), "servers": servers})))
}
