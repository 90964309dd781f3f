//! `patronictl backup now --keep` and `patronictl backup release`.

use super::{Place, list, new_id, report, require_agents, submit, watch};
use crate::cluster::Cluster;
use crate::cluster::backup::{Job, KeptBackup, Request, utc};
use crate::ctl::commands::operation::confirm;
use crate::ctl::context::{Context, LONG};
use crate::ctl::{CtlError, select};
use hyper::Method;
use serde_json::json;

async fn find(
    context: &Context<'_>,
    place: Place<'_>,
    cluster: &Cluster,
    name: &str,
) -> Result<Option<KeptBackup>, CtlError> {
    let catalog = list::read(context, place, cluster).await.map_err(CtlError::Message)?;
    Ok(catalog.kept.into_iter().find(|kept| kept.name == name))
}

pub(super) async fn take(
    context: &mut Context<'_>,
    place: Place<'_>,
    cluster: &Cluster,
    name: &str,
) -> Result<(), CtlError> {
    require_agents(context, cluster, "repositories").await?;
    let catalog = list::read(context, place, cluster).await.map_err(CtlError::Message)?;
    catalog.require_unused(name).map_err(CtlError::Message)?;
    if let Some(backup) = catalog.kept.iter().find(|kept| kept.name == name).and_then(|kept| kept.backup.as_ref()) {
        let time = utc(backup.ended_at);
        context.console.line(&format!(
            "WARNING: completing an earlier attempt, so {name} will have the data of {time}. For the present data, \
             release it and take it again."
        ));
    }
    let request = Request { keep: Some(name.to_owned()), ..Request::new(new_id(), Job::Kept) };
    let request = submit(context, place, cluster, request).await?;
    let (end, _) = watch(context, place, &request).await?;
    let cluster = context.load(place.cluster).await?;
    let backup = find(context, place, &cluster, name).await.ok().flatten().and_then(|kept| kept.backup);
    report(context, &end, backup.as_ref());
    let option = place.repository.map(|it| format!(" --name {it}")).unwrap_or_default();
    context.console.line(&format!("It is kept until you run patronictl backup release {name}{option}."));
    Ok(())
}

pub(super) async fn release(
    context: &mut Context<'_>,
    place: Place<'_>,
    cluster: &Cluster,
    name: &str,
    force: bool,
) -> Result<(), CtlError> {
    let Some(kept) = find(context, place, cluster, name).await? else {
        let repository =
            place.repository.map_or("the first repository".to_owned(), |it| format!("the repository {it}"));
        return Err(CtlError::message(format!("{repository} has no kept backup {name}; see patronictl backup list")));
    };
    let time = kept.backup.map(|backup| format!(" of {}", utc(backup.ended_at))).unwrap_or_default();
    confirm(context, force, &format!("Delete the kept backup {name}{time}? This cannot be undone."))?;
    let body = json!({"action": "release", "repository": place.repository, "kept": name});
    let member =
        select::leader_first(cluster).into_iter().next().ok_or_else(|| CtlError::message("no member is running"))?;
    let response = context.request(member, Method::POST, "backup", Some(&body), LONG).await;
    match response.map_err(|error| CtlError::message(format!("{}: {error}", member.name)))? {
        response if response.status == 200 => context.console.line(&format!("The kept backup {name} is deleted.")),
        response => return Err(CtlError::message(format!("{}: {}", member.name, response.text()))),
    }
    Ok(())
}
