//! Takes one step of `harden`: checks again, writes its settings, and waits for their effect.

use super::look::{Look, Subject, test_standbys};
use super::pairs;
use crate::cluster::Cluster;
use crate::cluster::defaults::{Protection, Setting, stored};
use crate::config::settings::STRICT_REMEDY;
use crate::ctl::context::{Context, store_error};
use crate::ctl::{self, CtlError};
use crate::dcs::DcsError;
use crate::diagnosis::harden::{Effect, Verdict, effect, may_undo, needs_probes, plan, reversed};
use std::time::Duration;

const POLL: Duration = Duration::from_millis(250);

/// Appends the settings that it leaves in the DCS to `written`, also if it fails.
pub async fn take(
    context: &Context<'_>,
    subject: &Subject<'_>,
    (step, confirmed): (Protection, &[Setting]),
    written: &mut Vec<Setting>,
) -> Result<(), CtlError> {
    let look = Look::take(context, subject, needs_probes(step)).await?;
    let verdicts = plan(&look.survey(), &[step]).map_err(|reasons| CtlError::message(reasons.join("; ")))?;
    let settings = match verdicts.into_iter().find(|(it, _)| *it == step).map(|(_, verdict)| verdict) {
        Some(Verdict::InForce) => return Ok(()),
        Some(Verdict::Change(settings)) if settings == confirmed => settings,
        Some(Verdict::Skipped(reason)) => return Err(CtlError::Message(reason)),
        _ => return Err(CtlError::message("the configuration has changed since the plan was made")),
    };
    let leader = look.cluster.leader_name().map(ToString::to_string).unwrap_or_default();
    let result = write(context, subject, &look.cluster, &settings).await;
    if result.as_ref().err().is_none_or(|error| matches!(error, CtlError::StoreSilent(_))) {
        written.extend(settings.iter().cloned());
    }
    result?;
    let global = look.cluster.global().0;
    let (last, effect) = tokio::select! {
        observed = observe(context, subject, step, global.ttl + global.loop_wait * 3) => observed?,
        () = commits_hang(context, subject, &look.cluster) => (Look::at_store(context, subject).await?, Effect::CommitsHang),
    };
    let reason = match &effect {
        Effect::Seen => return Ok(()),
        Effect::Pending(reason) => reason,
        Effect::CommitsHang => "commits hang, because the synchronous standbys confirm nothing",
    };
    let present = last.cluster.config.as_ref().map(|config| &config.data);
    let is_unchanged = present.is_some_and(|data| settings.iter().all(|(key, value)| stored(data, key) == value));
    if !is_unchanged || !may_undo(step, &effect, &leader, &last.survey()) {
        let is_blocked = effect == Effect::CommitsHang && last.cluster.needs_standby();
        let remedy = if is_blocked { format!(" {STRICT_REMEDY}") } else { String::new() };
        return Err(CtlError::message(format!("{reason}.{remedy} The step's settings stay")));
    }
    let before = look.cluster.config.as_ref().map(|config| reversed(&config.data, &settings)).unwrap_or_default();
    let failed = |error| CtlError::message(format!("{reason}. The step's settings could not be taken back: {error}"));
    write(context, subject, &last.cluster, &before).await.map_err(failed)?;
    written.truncate(written.len() - settings.len());
    Err(CtlError::message(format!("{reason}. The step's settings were taken back")))
}

/// Fails if the configuration is no longer that of `cluster`.
async fn write(
    context: &Context<'_>,
    subject: &Subject<'_>,
    cluster: &Cluster,
    settings: &[Setting],
) -> Result<(), CtlError> {
    let Some(config) = cluster.config.as_ref().filter(|_| !settings.is_empty()) else { return Ok(()) };
    let mut data = (*config.data).clone();
    ctl::pairs::apply(&mut data, pairs(settings).iter().map(String::as_str))?;
    let result = context.write_config("harden", (&*subject.store, cluster), &data).await;
    result.map_err(|error| match error {
        DcsError::Conflict(_) => CtlError::message("somebody else has changed the configuration"),
        other => store_error(other),
    })
}

/// Returns the last look when the effect is seen, when commits hang, or after `time_limit`.
async fn observe(
    context: &Context<'_>,
    subject: &Subject<'_>,
    step: Protection,
    time_limit: Duration,
) -> Result<(Look, Effect), CtlError> {
    let deadline = context.clock.mono() + time_limit;
    loop {
        tokio::time::sleep(POLL).await;
        let look = Look::take(context, subject, false).await?;
        let effect = effect(step, &look.survey());
        if !matches!(effect, Effect::Pending(_)) || context.clock.mono() >= deadline {
            return Ok((look, effect));
        }
    }
}

/// A look waits for members that do not respond, and commits must not hang for as long.
async fn commits_hang(context: &Context<'_>, subject: &Subject<'_>, cluster: &Cluster) {
    while !test_standbys(context, subject, cluster).await.is_ok_and(|it| it.commits_hang) {
        tokio::time::sleep(POLL).await;
    }
}
