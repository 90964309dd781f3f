//! `patronictl pause` and `patronictl resume`.

use crate::cluster::{Cluster, Member, Modes};
use crate::ctl::CtlError;
use crate::ctl::args::{Pause, Resume};
use crate::ctl::context::{Context, QUICK, store_error};
use crate::ctl::select;
use crate::ha::failsafe::unfenced_primary_advice;
use hyper::Method;
use serde_json::json;
use std::time::Duration;

/// The polling interval for `--wait`.
const LOOK_EVERY: Duration = Duration::from_millis(250);

pub async fn pause(context: &mut Context<'_>, args: &Pause) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let cluster = context.load(&name).await?;
    set(context, &name, &cluster, args, true).await
}

pub async fn resume(context: &mut Context<'_>, args: &Resume) -> Result<(), CtlError> {
    let name = context.cluster_name(args.common.cluster_name.as_ref())?;
    let cluster = context.load(&name).await?;
    if args.primary_is_off
        && let Some(state) = cluster.timeline_key_without_unfenced()
    {
        context.store(&name)?.write_timeline(&state, context.time_limit()).await.map_err(store_error)?;
        let primaries = Vec::from_iter(cluster.timeline_state.unfenced.keys().map(String::as_str)).join(", ");
        context.console.line(&format!("The cluster no longer waits for {primaries}"));
        context.record_done("resume --primary-is-off", &primaries).await;
        // An earlier `resume` has asked for the option.
        if !Modes::of(&cluster).paused {
            return Ok(());
        }
    }
    let result = set(context, &name, &cluster, &args.common, false).await;
    if !args.primary_is_off {
        warn_of_unfenced_primary(context, &name, &cluster).await;
    }
    result
}

/// Says what the election waits for, if the primary was lost in maintenance mode.
async fn warn_of_unfenced_primary(context: &mut Context<'_>, name: &str, before: &Cluster) {
    if before.timeline_state.unfenced.is_empty() {
        return;
    }
    let Ok(cluster) = context.load(name).await else { return };
    if let Some(primary) = cluster.unfenced_primary(&cluster.global().0).filter(|_| cluster.is_unlocked()) {
        context.console.line(&format!("Warning: no standby is promoted. {}.", unfenced_primary_advice(primary)));
    }
}

/// Sets or removes `pause` through the first member that responds.
async fn set(
    context: &mut Context<'_>,
    name: &str,
    cluster: &Cluster,
    args: &Pause,
    pause: bool,
) -> Result<(), CtlError> {
    if Modes::of(cluster).paused == pause {
        let word = if pause { "already" } else { "not" };
        return Err(CtlError::message(format!("Cluster is {word} paused")));
    }
    let body = json!({"pause": pause.then_some(true)});
    for member in select::leader_first(cluster) {
        match context.request(member, Method::PATCH, "config", Some(&body), QUICK).await {
            Ok(response) if response.status == 200 && args.wait => return wait(context, name, cluster, pause).await,
            Ok(response) if response.status == 200 => success(context, pause),
            Ok(response) => {
                let (word, status, text) = (if pause { "pause" } else { "resume" }, response.status, response.text());
                context.console.failure(&format!("Failed: {word} cluster management status code={status}, ({text})"));
            }
            Err(error) => {
                tracing::warn!("{error}");
                tracing::warn!("Member {} is not accessible", member.name);
                continue;
            }
        }
        return Ok(());
    }
    Err(CtlError::message("Can not find accessible cluster member"))
}

fn success(context: &mut Context<'_>, pause: bool) {
    let word = if pause { "paused" } else { "resumed" };
    context.console.line(&format!("Success: cluster management is {word}"));
}

/// Waits until every member in `before` has published the new state.
async fn wait(context: &mut Context<'_>, name: &str, before: &Cluster, pause: bool) -> Result<(), CtlError> {
    let word = if pause { "pause" } else { "resume" };
    context.console.line(&format!("'{word}' request sent, waiting until it is recognized by all nodes"));
    let loop_wait = context.loop_wait(before);
    let end = context.clock.mono() + loop_wait + Duration::from_secs(1);
    let known = |m: &Member| before.member(m.name.as_str()).filter(|k| k.data.api_url.is_some());
    loop {
        let cluster = context.load(name).await?;
        let members = cluster.members.iter();
        let mut late: Vec<&Member> =
            members.filter(|m| known(m).is_some() && m.data.pause.unwrap_or(false) != pause).collect();
        // The loss of the primary causes no failover until it has removed its record.
        let is_recorded = |m: &Member| cluster.timeline_state.unfenced.contains_key(m.name.as_str());
        if late.is_empty() && (pause || !cluster.members.iter().any(is_recorded)) {
            break;
        }
        if context.clock.mono() >= end {
            // A member that has not updated its key since then is assumed to be down.
            late.retain(|m| known(m).is_some_and(|k| k.revision != m.revision));
            if late.is_empty() {
                break;
            }
            let (names, seconds) = (select::names(&late), loop_wait.as_secs());
            context.console.failure(&format!("{names} members didn't recognized pause state after {seconds} seconds"));
            return Ok(());
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    success(context, pause);
    Ok(())
}
