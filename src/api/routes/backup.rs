//! GET and POST /backup, and the request of a restore.

use super::{Call, Refusal, info, refusal};
use crate::api::Reply;
use crate::api::call::Body;
use crate::cluster::backup::{ArchiveMark, BackupState, Job, Request, TableName, Target};
use crate::cluster::operation::abridged;
use crate::cluster::{Cluster, ScheduleTime};
use crate::config::backup::names;
use crate::dcs::DcsError;
use crate::diagnosis::backups::BackupStatus;
use crate::ha::operation::RestoreRequest;
use crate::types::Timeline;
use actix_web::web::Payload;
use serde_json::{Map, Value, json};
use std::sync::Arc;

const ACTIONS: [&str; 5] = ["list", "now", "verify", "archive", "release"];
/// The members change the key too, so a request is entered again after a conflict.
const TRIES: usize = 20;
const TARGETS: [&str; 4] = ["to", "to_lsn", "to_name", "before_drop"];
pub(super) const RESTORE_KEYS: [&str; 11] = [
    "to",
    "to_lsn",
    "to_name",
    "before_drop",
    "timeline",
    "backup",
    "repository",
    "member",
    "confirmed",
    "no_rollback",
    "commit_alone",
];

pub async fn get(call: &Call<'_>) -> Result<Reply, Refusal> {
    let status = BackupStatus::of(&*info::latest(call).await?, call.app.gateway.clock().wall());
    Ok(Reply::json(200, &json!(status)))
}

pub async fn post(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    let body = call.authorized_json(payload, Body::Required).await?;
    let action = body.get("action").and_then(Value::as_str).filter(|it| ACTIONS.contains(it));
    let action = action.ok_or_else(|| refusal(400, "action must be list, now, verify, archive or release"))?;
    let named = |key| name(&body, key).map_err(|reason| refusal(400, reason));
    let (repository, kept, cluster) = (named("repository")?, named("kept")?, info::load(call).await?);
    require_repository(call, repository.as_deref())?;
    match (action, kept) {
        ("now" | "verify", _) => {
            let request = job(action, &body).map_err(|reason| refusal(400, reason))?;
            submit(call, cluster, repository, request).await
        }
        ("archive", _) => {
            let marker = mark(call, &cluster).await?.filter(|it| it.is_archived).map(|it| it.marker);
            Ok(Reply::json(200, &json!({"archived": marker.is_some(), "marker": marker})))
        }
        ("release", None) => Err(refusal(400, "kept must be the name of the backup")),
        ("release", Some(kept)) => {
            refuse_while_in_use(&cluster, repository.as_deref(), &kept)?;
            call.app.gateway.release_backup(kept.clone(), repository).await.map_err(|error| refusal(503, error))?;
            tracing::info!("The kept backup {kept} is deleted (request from {})", call.address_text());
            Ok(Reply::json(200, &json!({"released": kept})))
        }
        _ => {
            let catalog =
                call.app.gateway.read_catalog(cluster, repository).await.map_err(|error| refusal(503, error))?;
            Ok(Reply::json(200, &json!(catalog)))
        }
    }
}

/// Parses the request for a backup or a verification.
fn job(action: &str, body: &Map<String, Value>) -> Result<Request, String> {
    let given = |key: &str| body.get(key).filter(|value| !value.is_null());
    let own: &[&str] = if action == "now" { &["full", "keep"] } else { &["backup"] };
    let is_known = |key: &str| ["action", "repository"].contains(&key) || own.contains(&key);
    if let Some(key) = body.keys().find(|key| given(key).is_some() && !is_known(key)) {
        return Err(format!("{} is not a parameter of this action; use {}", abridged(key), own.join(", ")));
    }
    let is_full = given("full").map_or(Some(false), Value::as_bool).ok_or("full must be a boolean")?;
    let backup = given("backup").map(|it| it.as_str().map(abridged).ok_or("backup must be a label")).transpose()?;
    let keep = name(body, "keep")?;
    let job = match (action, &keep) {
        ("verify", _) => Job::Verify,
        (_, Some(_)) => Job::Kept,
        _ if is_full => Job::Full,
        _ => Job::Diff,
    };
    Ok(Request { id: format!("{:016x}", fastrand::u64(..)), job, keep, backup })
}

/// Enters the request into the `backup` key, as `patronictl` does on a member.
async fn submit(
    call: &Call<'_>,
    mut cluster: Arc<Cluster>,
    repository: Option<String>,
    request: Request,
) -> Result<Reply, Refusal> {
    let gateway = &call.app.gateway;
    if request.keep.is_some() || request.backup.is_some() {
        let catalog = gateway.read_catalog(Arc::clone(&cluster), repository.clone()).await;
        let catalog = catalog.map_err(|error| refusal(503, error))?;
        request.keep.iter().try_for_each(|name| catalog.require_unused(name)).map_err(|it| refusal(412, it))?;
        request.backup.iter().try_for_each(|label| catalog.require(label)).map_err(|it| refusal(412, it))?;
    }
    for _ in 0..TRIES {
        let primary = cluster.leader_member().filter(|leader| leader.is_primary() && leader.is_running());
        let primary = primary.ok_or_else(|| refusal(412, "backups need a running primary; see patronictl list"))?;
        let mut entered = Ok(());
        let enter = |state: &mut BackupState| entered = state.submit(&request, primary.name.as_str());
        let next = cluster.backup.clone().unwrap_or_default().changed(repository.as_deref(), enter);
        entered.map_err(|reason| refusal(412, reason))?;
        match gateway.write_backup(next).await {
            Ok(()) => {
                call.wake();
                return Ok(Reply::json(202, &json!({"request": request})));
            }
            Err(DcsError::Conflict(_)) => cluster = info::load(call).await?,
            Err(error) => {
                let text = format!("the DCS has not confirmed the request ({error}); see patronictl backup list");
                return Err(refusal(503, text));
            }
        }
    }
    Err(refusal(409, "the backup key keeps changing; try again"))
}

fn name(body: &Map<String, Value>, key: &str) -> Result<Option<String>, String> {
    let given = body.get(key).filter(|value| !value.is_null());
    given
        .map(|it| names::parse(it.as_str().unwrap_or_default()).map_err(|reason| format!("{key}: {reason}")))
        .transpose()
}

pub(super) fn require_repository(call: &Call<'_>, name: Option<&str>) -> Result<(), Refusal> {
    let backup = &call.snapshot.settings.backup;
    match name {
        _ if backup.policy.is_none() => Err(refusal(412, "this cluster has no backups; see patronictl backup enable")),
        Some(name) if !backup.repositories.contains_key(name) => {
            Err(refusal(412, format!("this cluster has no repository {name}; see patronictl backup list")))
        }
        _ => Ok(()),
    }
}

fn refuse_while_in_use(cluster: &Cluster, repository: Option<&str>, kept: &str) -> Result<(), Refusal> {
    let state = cluster.backup.as_ref().map(|all| all.of(repository)).unwrap_or_default();
    if state.request.is_some_and(|request| request.keep.as_deref() == Some(kept)) {
        return Err(refusal(412, format!("the backup {kept} is being taken; release it when it has ended")));
    }
    if state.run.is_some_and(|run| run.backup.as_deref() == Some(kept)) {
        return Err(refusal(412, format!("the backup {kept} is being verified; release it when that has ended")));
    }
    if cluster.running_operation().and_then(|it| it.restore()).is_some_and(|it| it.backup.as_deref() == Some(kept)) {
        return Err(refusal(412, format!("a restore uses the backup {kept}; release it when that is finished")));
    }
    Ok(())
}

/// `None`: the cluster has no running primary.
pub(super) async fn mark(call: &Call<'_>, cluster: &Cluster) -> Result<Option<ArchiveMark>, Refusal> {
    let Some(primary) = cluster.leader_member().filter(|it| it.is_primary() && it.is_running()) else {
        return Ok(None);
    };
    if primary.name != call.snapshot.settings.name.as_str() {
        return Err(refusal(
            412,
            format!("send this request to the leader {}, or wait until its lock expires", primary.name),
        ));
    }
    let failed =
        |error| refusal(503, format!("the primary cannot commit ({error}); to restore without it, stop its agent"));
    call.app.gateway.mark_archive().await.map(Some).map_err(failed)
}

pub(super) fn restore_request(
    body: &Map<String, Value>,
    is_confirmed: bool,
    no_rollback: bool,
) -> Result<RestoreRequest, String> {
    let given = |key: &str| body.get(key).filter(|value| !value.is_null());
    let targets: Vec<_> = TARGETS.iter().filter_map(|key| Some((*key, given(key)?.as_str()))).collect();
    let target = match targets.as_slice() {
        [("to", Some("latest"))] => Target::Latest,
        [("to", Some(text))] => {
            let time = ScheduleTime::parse(text).and_then(|time| time.moment());
            Target::Time(time.ok_or("to must be latest, or a time in ISO 8601 with its zone")?)
        }
        [("to_lsn", Some(text))] => Target::Lsn(text.parse().map_err(|_| "to_lsn must be an LSN, such as 0/3000060")?),
        [("to_name", Some(name))] if (1..64).contains(&name.len()) && !name.contains(char::is_control) => {
            Target::Name((*name).to_owned())
        }
        [("before_drop", Some(text))] => Target::BeforeDrop(TableName::parse(text)?),
        _ => return Err(format!("give one of {} as a string; a name has 1 to 63 bytes", TARGETS.join(", "))),
    };
    let number = |value: &Value| u32::try_from(value.as_u64()?).ok().filter(|number| *number > 0).map(Timeline);
    let timeline =
        given("timeline").map(|value| number(value).ok_or("timeline must be a positive number")).transpose()?;
    let member =
        given("member").map(|it| it.as_str().map(abridged).ok_or("member must be a member's name")).transpose()?;
    let backup = given("backup").map(|it| it.as_str().map(abridged).ok_or("backup must be a label")).transpose()?;
    let repository = name(body, "repository")?;
    Ok(RestoreRequest {
        target,
        timeline,
        backup,
        repository,
        member,
        is_confirmed,
        needs_way_back: !no_rollback,
        commit_alone: false,
        mark: None,
    })
}
