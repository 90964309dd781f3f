//! The stored operation: GET, POST, PATCH and DELETE /operation, and POST /parcel.

use super::table::Route;
use super::{Call, Refusal, backup, info, refusal, rights, switch};
use crate::api::call::Body;
use crate::api::ui::origin;
use crate::api::{MemberRequest, ParcelKind, Reply};
use crate::cluster::operation::{Assignment, OPERATION_KINDS, OperationKind, UpgradeStep, abridged, token_digest};
use crate::cluster::purpose::{MemberRole, PurposeChange, parse_delay};
use crate::cluster::{Cluster, Member, Operation};
use crate::config::loose::{parse_bool, parse_int};
use crate::config::parameters::spelled;
use crate::config::python;
use crate::dcs::DcsError;
use crate::dcs::raft::{Nodes, RaftSettings};
use crate::ha::operation::{self, Action, OperationRequest, RestoreRequest, Situation};
use crate::reports::state::masked_operation;
use actix_web::web::Payload;
use futures_util::future::join_all;
use serde_json::{Map, Value, json};
use std::time::Duration;
use subtle::ConstantTimeEq as _;

const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);
/// The members change the record too, so a request is applied again after a conflict.
const TRIES: usize = 10;
const MAX_TIMEOUT: i64 = 7 * 86_400;

fn shown(code: u16, operation: Option<&Operation>) -> Reply {
    let record = operation.map(|operation| Operation { revision: None, ..operation.clone() });
    Reply::json(
        code,
        &json!({"kinds": OPERATION_KINDS, "summary": operation.map(Operation::summary), "operation": record}),
    )
}

pub async fn get(call: &Call<'_>) -> Result<Reply, Refusal> {
    Ok(shown(200, info::latest(call).await?.operation.as_deref().map(masked_operation).as_ref()))
}

pub async fn delete(call: &Call<'_>) -> Result<Reply, Refusal> {
    call.authorize().await?;
    act(call, Action::Abort, None, false).await
}

pub async fn patch(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    let body = call.authorized_json(payload, Body::Required).await?;
    let id = body.get("id").and_then(Value::as_str);
    let action = match body.get("action").and_then(Value::as_str) {
        Some("finish") => Action::Finish,
        Some("rollback") => Action::Rollback,
        Some("confirm") => Action::Confirm,
        Some("decline") => Action::Abort,
        Some("commit_alone") => Action::CommitAlone,
        _ => {
            return Err(refusal(
                400,
                "action must be finish, rollback or commit_alone, or for a restore confirm or decline",
            ));
        }
    };
    let commit_alone = match body.get("commit_alone").filter(|value| !value.is_null()).map(parse_bool) {
        None | Some(Some(false)) => false,
        Some(Some(true)) if matches!(action, Action::Confirm | Action::Rollback) => true,
        _ => {
            return Err(refusal(
                400,
                "commit_alone must be a boolean, and belongs to the actions confirm and rollback",
            ));
        }
    };
    act(call, action, id, commit_alone).await
}

/// Parses the body of POST /operation.
///
/// # Errors
/// What is wrong with it.
pub fn requested(body: &Map<String, Value>) -> Result<OperationRequest, String> {
    let given = |key: &str| body.get(key).filter(|value| !value.is_null());
    let flag =
        |key: &str| given(key).map_or(Ok(false), |value| parse_bool(value).ok_or(format!("{key} must be a boolean")));
    let (requested, keys) = match given("kind").and_then(Value::as_str) {
        Some("restart") => {
            let seconds = |value| parse_int(value, Some("s")).filter(|seconds| (1..=MAX_TIMEOUT).contains(seconds));
            let timeout = given("timeout").map(|value| seconds(value).ok_or("timeout must be from 1 s to 7 days"));
            let timeout = timeout.transpose()?.map(|seconds| Duration::from_secs(seconds.unsigned_abs()));
            (OperationRequest::Restart { pending_only: flag("pending")?, timeout }, ["pending", "timeout"].as_slice())
        }
        Some("upgrade") => {
            let to = given("to").and_then(|value| u8::try_from(parse_int(value, None)?).ok());
            let to = to.ok_or("to must be a major version, such as 18")?.into();
            let keep =
                given("keep").map(|value| value.as_str().map(str::to_owned).ok_or("keep must be a member's name"));
            (
                OperationRequest::Upgrade { to, check_only: flag("check")?, keep: keep.transpose()? },
                ["to", "check", "keep"].as_slice(),
            )
        }
        Some("rotate") => {
            let what = given("what").and_then(|value| serde_json::from_value(value.clone()).ok());
            (
                OperationRequest::Rotate(what.ok_or("what must be passwords, certificates or authority")?),
                ["what"].as_slice(),
            )
        }
        Some("remove") => {
            let member = given("member").and_then(Value::as_str).ok_or("member must be a member's name")?;
            (OperationRequest::Remove { member: abridged(member) }, ["member"].as_slice())
        }
        Some("set") => {
            let member = given("member").and_then(Value::as_str).ok_or("member must be a member's name")?;
            let requested = OperationRequest::Set { member: abridged(member), change: purpose_change(body)? };
            (requested, ["member", "role", "delay", "parameters"].as_slice())
        }
        Some("switch") => (OperationRequest::Switch(switch::requested(body, flag("check")?)?), switch::KEYS.as_slice()),
        Some("restore") => {
            let requested = backup::restore_request(body, flag("confirmed")?, flag("no_rollback")?)?;
            let requested = RestoreRequest { commit_alone: flag("commit_alone")?, ..requested };
            (OperationRequest::Restore(Box::new(requested)), backup::RESTORE_KEYS.as_slice())
        }
        _ => return Err("kind must be restart, upgrade, rotate, remove, set, switch or restore".to_owned()),
    };
    // A misspelt `check` must not start an upgrade.
    match body.keys().find(|key| !keys.contains(&key.as_str()) && !["kind", "requested_by"].contains(&key.as_str())) {
        Some(key) => Err(format!("{} is not a parameter of this kind; use {}", abridged(key), keys.join(", "))),
        None => Ok(requested),
    }
}

fn purpose_change(body: &Map<String, Value>) -> Result<PurposeChange, &'static str> {
    let given = |key: &str| body.get(key).filter(|value| !value.is_null());
    let role =
        given("role").map(|role| serde_json::from_value(role.clone()).or(Err("role must be standby or reporting")));
    let parameters =
        given("parameters").map(|all| all.as_object().ok_or("parameters must be an object")).transpose()?;
    let parameter = |(name, value): (&String, &Value)| match spelled(value) {
        None if !value.is_null() => Err("the value of a parameter must be a string, a number, a boolean or null"),
        text => Ok((name.clone(), text)),
    };
    Ok(PurposeChange {
        role: role.transpose()?,
        delay: given("delay").map(|delay| parse_delay(&python::text(delay))).transpose()?,
        parameters: parameters.into_iter().flatten().map(parameter).collect::<Result<_, _>>()?,
    })
}

pub async fn begin(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    let body = &call.authorized_json(payload, Body::Required).await?;
    let mut requested = requested(body).map_err(|reason| refusal(400, reason))?;
    if let (OperationRequest::Restore(requested), Some(_)) = (&mut requested, &call.snapshot.settings.backup.policy) {
        backup::require_repository(call, requested.repository.as_deref())?;
        requested.mark = backup::mark(call, &*info::load(call).await?).await?;
    }
    let (cluster, settings) = (info::load(call).await?, &call.snapshot.settings);
    let mut parameters = settings.postgresql.parameters.iter();
    let standby_names = parameters.find(|(name, _)| name.eq_ignore_ascii_case("synchronous_standby_names"));
    let situation = Situation {
        cluster: &cluster,
        global: &settings.global,
        major: call.snapshot.server.facts.data_dir.major(),
        is_citus: settings.citus.is_some(),
        standby_names: standby_names.map_or("", |(_, value)| value),
        now: call.app.gateway.clock().wall(),
    };
    let of_switch = if let OperationRequest::Switch(requested) = &requested { Some(requested) } else { None };
    let id =
        of_switch.and_then(|requested| requested.id.clone()).unwrap_or_else(|| format!("{:016x}", fastrand::u64(..)));
    let operation = operation::begin(&situation, &requested, id, requested_by(call, body))
        .map_err(|reason| refusal(412, reason.to_string()))?;
    // A removal must work while members are unreachable.
    // A restore needs only the member that recovers, and those whose agents could ignore it.
    let is_needed = |member: &Member| {
        // A reporting host may just have been switched off. Its agent knows this kind, since it knows its role.
        if matches!(operation.kind, OperationKind::Restart(_) | OperationKind::Set(_)) {
            return !cluster.is_reporting(member.name.as_str());
        }
        let knows_backups = cluster.backup.as_ref().is_some_and(|state| state.ready.contains(member.name.as_str()));
        operation.restore().is_none_or(|restore| member.name == restore.member.as_str() || !knows_backups)
    };
    let must_ask =
        |member: &&Member| member.name != settings.name.as_str() && operation.removal().is_none() && is_needed(member);
    let others = cluster.members.iter().filter(must_ask);
    let others = others.map(|member| (member.name.as_str(), member.data.api_url.as_deref().unwrap_or_default()));
    let remote = of_switch
        .iter()
        .flat_map(|requested| &requested.other.servers)
        .map(|it| (it.api_url.as_str(), it.api_url.as_str()));
    let responses =
        join_all(others.chain(remote).map(|(name, url)| can_take_part(call, name, url, requested.kind()))).await;
    responses.into_iter().collect::<Result<(), String>>().map_err(|reason| refusal(412, reason))?;
    if matches!(requested, OperationRequest::Rotate(_)) {
        all_voters_respond(call).await.map_err(|reason| refusal(412, reason))?;
    }
    if let OperationKind::Set(assignment) = &operation.kind {
        keeps_majority(call, &cluster, assignment).await.map_err(|reason| refusal(412, reason))?;
    }
    if let Some(requested) = of_switch {
        let lost_slots = switch::check(call, &cluster, requested).await?;
        if requested.check_only {
            call.drop_entry();
            let backlog = call.app.gateway.checkup().await.server.archive_backlog;
            return Ok(Reply::json(200, &json!({"lost_slots": lost_slots, "archive_backlog": backlog.unwrap_or(0)})));
        }
    }
    match write(call, &operation).await? {
        Some(reply) => Ok(reply),
        None => Err(refusal(409, "another operation has just begun; see patronictl operation")),
    }
}

/// A named login cannot claim to be somebody else.
fn requested_by(call: &Call<'_>, body: &Map<String, Value>) -> String {
    let login = call.caller.get().filter(|caller| caller.is_named).and_then(|caller| caller.login.as_deref());
    let (name, address) = (login.or(body.get("requested_by").and_then(Value::as_str)), call.address_text());
    name.map_or(address.clone(), |name| format!("{} from {address}", abridged(name)))
}

/// A witness has no member key, and a rotation that waits for it blocks `patroni join`.
async fn all_voters_respond(call: &Call<'_>) -> Result<(), String> {
    let store = Some(&call.snapshot.settings.store).filter(|store| store.name() == "raft");
    let Some(store) = store else { return Ok(()) };
    let nodes = Nodes::new(&RaftSettings::of(store), call.app.gateway.clock()).map_err(|error| error.to_string())?;
    match nodes.quorum(MEMBER_TIMEOUT).await.unwrap_or_default().down.first() {
        Some((address, reason)) => Err(format!(
            "the voter {address} cannot take part ({reason}); start it, or remove it with patronictl member remove"
        )),
        None => Ok(()),
    }
}

/// A member that becomes reporting loses its vote, unless it is the third voter.
async fn keeps_majority(call: &Call<'_>, cluster: &Cluster, wanted: &Assignment) -> Result<(), String> {
    let hosts = cluster.enrolled().into_iter().flat_map(|membership| &membership.members);
    let (own, others): (Vec<_>, Vec<_>) =
        hosts.filter(|(_, host)| !host.is_reporting()).partition(|(name, _)| **name == wanted.member);
    let loses_vote = wanted.purpose.role == MemberRole::Reporting && others.len() != 2;
    let Some(address) = own.first().and_then(|(_, host)| host.raft_address()).filter(|_| loses_vote) else {
        return Ok(());
    };
    let nodes = Nodes::new(&RaftSettings::of(&call.snapshot.settings.store), call.app.gateway.clock());
    nodes.map_err(|error| error.to_string())?.check_removal(&address, MEMBER_TIMEOUT).await
}

pub(super) async fn can_take_part(call: &Call<'_>, name: &str, api_url: &str, kind: &str) -> Result<(), String> {
    let url = format!("{}/operation", origin::of_api_url(api_url).unwrap_or_default());
    let request = MemberRequest { method: "GET", url, timeout: MEMBER_TIMEOUT, ..MemberRequest::default() };
    let response = call.app.gateway.ask_member(request).await.map_err(|error| {
        format!("{name} does not respond: {error}. Start it, or wait until it has left patronictl list")
    })?;
    let kinds = response.json().and_then(|body| serde_json::from_value::<Vec<String>>(body.get("kinds")?.clone()).ok());
    match kinds.is_some_and(|kinds| kinds.iter().any(|known| known == kind)) {
        true => Ok(()),
        false => {
            Err(format!("{name} cannot take part: it runs Python Patroni or an older agent; replace its agent first"))
        }
    }
}

async fn act(call: &Call<'_>, action: Action, id: Option<&str>, commit_alone: bool) -> Result<Reply, Refusal> {
    for _ in 0..TRIES {
        let cluster = info::load(call).await?;
        let next = operation::act(&cluster, action);
        // On the read that the write is compared with, so that no other operation can take its place.
        let concerned = next.as_ref().ok().and(cluster.operation.as_deref()).or(cluster.running_operation());
        if let Some(concerned) = concerned.filter(|_| call.route.get() == Route::AbortOperation) {
            let is_restart = matches!(concerned.kind, OperationKind::Restart(_));
            let right = if is_restart { rights::Action::AbortRollingRestart } else { rights::Action::AbortOperation };
            let permitted = call.permit(right, &Map::new());
            call.amend_entry(|pending| pending.entry.detail = concerned.summary());
            permitted?;
        }
        let next = if commit_alone { next.and_then(operation::commit_alone) } else { next };
        let next = next.map_err(|reason| refusal(412, reason.to_string()))?;
        if id.is_some_and(|id| id != next.id) {
            return Err(refusal(412, "another operation has begun meanwhile; see patronictl operation"));
        }
        if let Some(reply) = write(call, &next).await? {
            return Ok(reply);
        }
    }
    Err(refusal(409, "the operation keeps changing; try again"))
}

/// `None` after a conflict.
async fn write(call: &Call<'_>, operation: &Operation) -> Result<Option<Reply>, Refusal> {
    match call.app.gateway.write_operation(operation.clone()).await {
        Ok(()) => {
            tracing::info!("Operation {} (request from {})", operation.summary(), call.address_text());
            call.wake();
            Ok(Some(shown(202, Some(operation))))
        }
        Err(DcsError::Conflict(_)) => Ok(None),
        Err(error) => {
            Err(refusal(503, format!("the DCS has not confirmed the request ({error}); see patronictl operation")))
        }
    }
}

/// POST /parcel: a piece of an upgrade's catalog or a restore's WAL, for a member whose token has the digest that it wrote to the DCS.
pub async fn catalog_archive(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    let body = call.authorized_json(payload, Body::Required).await?;
    let text = |key| body.get(key).and_then(Value::as_str).unwrap_or_default();
    let cluster = info::load(call).await?;
    let operation = cluster.running_operation();
    let expected = match operation.map(|operation| &operation.kind) {
        Some(OperationKind::Upgrade(upgrade)) if upgrade.step == UpgradeStep::Relink => {
            upgrade.members.get(text("member")).and_then(|it| it.token_digest.as_deref())
        }
        Some(OperationKind::Restore(restore)) => {
            restore.active_second().filter(|it| it.member == text("member")).and_then(|it| it.token_digest.as_deref())
        }
        _ => None,
    };
    if !expected.is_some_and(|digest| digest.as_bytes().ct_eq(token_digest(text("token")).as_bytes()).into()) {
        return Err(refusal(403, "only a standby in an upgrade or a restore gets the parcel"));
    }
    let offset = body.get("offset").and_then(Value::as_u64).ok_or_else(|| refusal(400, "offset must be a number"))?;
    let kind = if operation.and_then(Operation::restore).is_some() { ParcelKind::Restore } else { ParcelKind::Upgrade };
    let piece = call.app.gateway.read_parcel(kind, offset).await;
    let piece = piece.map_err(|error| refusal(503, format!("no parcel: {error}")))?;
    Ok(Reply { content_type: Some("application/octet-stream"), binary: Some(piece), ..Reply::bare(200) })
}
