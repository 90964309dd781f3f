//! `patronictl upgrade`.

use super::operation::{self, confirm};
use crate::cluster::operation::{Direction, Participant, Upgrade, UpgradeStep};
use crate::cluster::{Cluster, Operation};
use crate::ctl::context::Context;
use crate::ctl::output::ReportFormat;
use crate::ctl::{CtlError, ask, operation_args};
use crate::diagnosis::doctor::stale_indexes;
use crate::diagnosis::units::bytes;
use crate::ha::permanent_slots;
use crate::reports::Checkup;
use hyper::Method;
use serde_json::{Map, Value, json};

/// Seconds for the stop and the start.
const OVERHEAD: f64 = 2.0;

pub async fn run(context: &mut Context<'_>, args: &operation_args::Upgrade) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let has_options = args.check || args.keep.is_some() || args.format == ReportFormat::Json;
    context.console.set_format(args.format);
    match (args.to, args.finish, args.rollback) {
        (Some(to), false, false) => upgrade(context, &name, to, args).await,
        (None, true, false) if !has_options => finish(context, &name, args.force).await,
        (None, false, true) if !has_options => rollback(context, &name, args).await,
        _ => Err(CtlError::Usage(
            "Give one of --to VERSION, --finish and --rollback. --check, --keep and --format need --to".to_owned(),
        )),
    }
}

async fn complete(context: &mut Context<'_>, name: &str, begun: Operation) -> Result<Upgrade, CtlError> {
    let ended = operation::watch(context, name, begun).await?;
    let (verdict, upgrade) = (operation::verdict(&ended), ended.upgrade());
    if let (Err(error), Some(upgrade)) = (&verdict, upgrade) {
        context.console.result(&result("failed", upgrade, Some(error)));
    }
    verdict?;
    upgrade.cloned().ok_or_else(|| CtlError::message("this patronictl is older than the agents; upgrade it"))
}

fn result(result: &str, upgrade: &Upgrade, error: Option<&CtlError>) -> Value {
    let findings = |it: &Participant| json!({"obstacles": it.obstacles, "warnings": it.warnings});
    let members: Map<_, _> = upgrade.members.iter().map(|(name, it)| (name.clone(), findings(it))).collect();
    json!({"result": result, "from": upgrade.from, "to": upgrade.to, "leader": upgrade.leader, "kept": upgrade.kept,
        "estimated_downtime_seconds": error.is_none().then(|| downtime(upgrade)), "members": members,
        "error": error.map(ToString::to_string)})
}

/// The major version that the leader runs.
async fn major(context: &Context<'_>, cluster: &Cluster) -> Option<u32> {
    Some(super::config::server_version(context, cluster).await?.number())
}

async fn upgrade(
    context: &mut Context<'_>,
    name: &str,
    to: u8,
    args: &operation_args::Upgrade,
) -> Result<(), CtlError> {
    let request = |check: bool| json!({"kind": "upgrade", "to": to, "check": check, "keep": args.keep});
    let cluster = context.load(name).await?;
    let is_wanted = |it: &Upgrade| it.to == u32::from(to) && it.direction == Direction::Forward && !it.check_only;
    // A repeated command follows the upgrade that is under way.
    let under_way = cluster.running_operation().filter(|it| it.upgrade().is_some_and(is_wanted)).cloned();
    if under_way.is_none() && major(context, &cluster).await == Some(to.into()) {
        context.console.line(&format!("{name} runs PostgreSQL {to} already."));
        context.console.result(&json!({"result": "unchanged", "to": to}));
        return Ok(());
    }
    if args.check || !args.force && under_way.is_none() {
        let begun = operation::begin(context, name, request(true)).await?;
        let checked = complete(context, name, begun).await?;
        context.console.write(&plan(&cluster, &checked));
        if args.check {
            context.console.result(&result("checked", &checked, None));
            return Ok(());
        }
        confirm(context, false, &format!("Upgrade {name} now?"))?;
    }
    let begun = match under_way {
        Some(begun) => begun,
        None => operation::begin(context, name, request(false)).await?,
    };
    let upgrade = complete(context, name, begun).await?;
    context.console.result(&result("upgraded", &upgrade, None));
    if upgrade.step == UpgradeStep::Wait {
        let seconds = upgrade.new.as_ref().map_or(0.0, |new| new.seconds);
        context.console.line(&format!("{name} runs PostgreSQL {to}. pg_upgrade took {seconds:.1} s."));
        if let Some(kept) = &upgrade.kept {
            context.console.line(&format!(
                "{kept} stays stopped on PostgreSQL {} for patronictl upgrade --rollback.",
                upgrade.from
            ));
        }
        only_standby(&cluster, &upgrade).iter().for_each(|text| context.console.line(text));
        context.console.line("Take a backup and test the application. Then run patronictl upgrade --finish.");
    }
    Ok(())
}

fn plan(cluster: &Cluster, upgrade: &Upgrade) -> String {
    let (from, to) = (upgrade.from, upgrade.to);
    let mut lines = vec![format!("No obstacles were found. The upgrade from PostgreSQL {from} to {to} would do this:")];
    for name in upgrade.members.keys() {
        lines.push(match name {
            _ if *name == upgrade.leader => format!("  {name}: stop, run pg_upgrade --link, start as the primary"),
            _ if Some(name) == upgrade.kept.as_ref() => {
                format!("  {name}: stay stopped on {from} until --finish, for a rollback")
            }
            _ if cluster.member(name).is_some_and(|member| member.is_delayed()) => {
                format!("  {name}: be copied again from the new primary, because its replay is delayed")
            }
            _ => format!("  {name}: stop, link its data files to the new catalog, start as a standby"),
        });
    }
    if upgrade.kept.is_none() {
        lines.push(format!("No standby stays on {from}: once {to} has started, only a backup leads back."));
    }
    lines.extend(only_standby(cluster, upgrade));
    let transfer = transfer(upgrade);
    if let Some(size) = upgrade.parcel_estimate.filter(|_| transfer > 0.0).map(bytes) {
        lines.push(format!(
            "The downtime includes a transfer of {size} to each upgraded standby: {transfer:.0} s at 1 Gbit/s."
        ));
    }
    lines.push(format!("Estimated write downtime: {:.0} s", downtime(upgrade)));
    lines.join("\n") + "\n"
}

/// The warning if the kept standby leaves strict mode without a spare one.
fn only_standby(cluster: &Cluster, upgrade: &Upgrade) -> Option<String> {
    let kept = upgrade.kept.as_ref()?;
    let may_confirm = |name: &&String| {
        let is_allowed = cluster.member(name).is_some_and(|it| it.data.tags.may_confirm() && !it.is_delayed());
        is_allowed && !cluster.is_reporting(name) && *name != kept && **name != upgrade.leader
    };
    match upgrade.members.keys().filter(may_confirm).collect::<Vec<_>>().as_slice() {
        [only] if cluster.needs_standby() => {
            Some(format!("Until --finish, {only} is the only standby. In strict mode, commits wait while it is down."))
        }
        _ => None,
    }
}

/// The seconds for sending the new catalog to all standbys.
fn transfer(upgrade: &Upgrade) -> f64 {
    let receivers = upgrade.members.len().saturating_sub(1 + usize::from(upgrade.kept.is_some()));
    upgrade.transfer_estimate().as_secs_f64() * receivers as f64
}

fn downtime(upgrade: &Upgrade) -> f64 {
    (upgrade.estimate.unwrap_or_default() + transfer(upgrade) + OVERHEAD).ceil()
}

fn under_way(cluster: &Cluster) -> Result<&Upgrade, CtlError> {
    cluster.running_operation().and_then(Operation::upgrade).ok_or_else(|| CtlError::message("no upgrade is under way"))
}

async fn act(context: &mut Context<'_>, name: &str, request: &Value) -> Result<Operation, CtlError> {
    let begun = operation::send(context, name, Method::PATCH, Some(request)).await?;
    operation::watch(context, name, begun).await
}

async fn finish(context: &mut Context<'_>, name: &str, force: bool) -> Result<(), CtlError> {
    let cluster = context.load(name).await?;
    let last = cluster.operation.as_deref().and_then(|operation| operation.upgrades().last());
    if under_way(&cluster).is_err()
        && let Some(last) = last
        && major(context, &cluster).await == Some(last.to)
    {
        context.console.line(&format!("The upgrade to PostgreSQL {} is finished already.", last.to));
        return Ok(());
    }
    let Upgrade { from, step, .. } = under_way(&cluster)?;
    if let Some(begun) = cluster.running_operation().filter(|_| *step == UpgradeStep::Finish) {
        return operation::verdict(&operation::watch(context, name, begun.clone()).await?);
    }
    let responses = ask::all(context, &cluster.members.iter().collect::<Vec<_>>(), "doctor", ask::LOOK_TIMEOUT).await;
    let checkups = responses.iter().filter_map(|response| response.read::<Checkup>());
    if let Some(stale) = checkups.map(|checkup| checkup.server.stale_indexes).find(|stale| !stale.is_empty()) {
        context.console.line(&format!("WARNING: {}. {}", stale_indexes::text(&stale), stale_indexes::ADVICE));
    }
    confirm(
        context,
        force,
        &format!("Remove the files of PostgreSQL {from} from all members? No rollback is possible afterwards."),
    )?;
    operation::verdict(&act(context, name, &json!({"action": "finish"})).await?)
}

async fn rollback(context: &mut Context<'_>, name: &str, args: &operation_args::Upgrade) -> Result<(), CtlError> {
    let cluster = context.load(name).await?;
    let upgrade = under_way(&cluster)?;
    if upgrade.step.can_be_undone() {
        return Err(CtlError::message(
            "the new version has not been started; use patronictl operation --abort, which loses nothing",
        ));
    }
    let mut commit_alone = args.commit_alone;
    if let Some(loss) = loss(&cluster, upgrade) {
        context.console.line(&loss);
        confirm(context, args.force, &format!("Roll {name} back to PostgreSQL {}?", upgrade.from))?;
        if !commit_alone && cluster.needs_standby() {
            commit_alone = operation::offer_commit_alone(context, args.force)?;
        }
    }
    let ended = act(context, name, &json!({"action": "rollback", "commit_alone": commit_alone})).await?;
    match ended.upgrade().is_some_and(|upgrade| upgrade.direction == Direction::RolledBack) {
        true => operation::verdict(&ended),
        false => Err(CtlError::message(ended.error.unwrap_or_else(|| "the rollback has failed".to_owned()))),
    }
}

/// What a rollback loses. `None` if none is possible.
fn loss(cluster: &Cluster, upgrade: &Upgrade) -> Option<String> {
    let (kept, new, to) = (upgrade.kept.as_ref()?, upgrade.new.as_ref()?, upgrade.to);
    let slots = cluster.config.as_ref().map(|config| permanent_slots::logical(&config.data)).unwrap_or_default();
    let names: Vec<String> = slots.iter().map(|(name, definition)| format!("{name} {definition}")).collect();
    let permanent = if names.is_empty() { String::new() } else { format!(", also from `slots`: {}", names.join(", ")) };
    let has_nofailover = cluster.member(kept).is_some_and(|member| member.data.tags.nofailover());
    let despite = if has_nofailover { " although it has the tag nofailover" } else { "" };
    let since = upgrade.stopped_at?.strftime("%Y-%m-%d %H:%M:%S UTC");
    Some(format!(
        "{kept} has the data as of {since}, when the old primary stopped. It becomes the primary{despite}.\n\
         A rollback LOSES EVERY TRANSACTION COMMITTED SINCE THEN: all WAL of PostgreSQL {to} after {}, {} so far.\n\
         Unlogged tables will be empty. All other members are then copied from {kept}, which removes their data.\n\
         All logical slots are removed{permanent}. Their subscribers stop with an error, and must be set up again.\n\
         If the WAL archive has a path for each version, empty that of {to} before another upgrade.",
        new.checkpoint,
        bytes(cluster.last_lsn().ahead_of(new.checkpoint)),
    ))
}
