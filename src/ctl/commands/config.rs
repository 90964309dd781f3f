//! `patronictl show-config` and `patronictl edit-config`.

use crate::cluster::{Cluster, json_text};
use crate::config::hba::Change;
use crate::ctl::args::EditConfig;
use crate::ctl::context::{Context, store_error};
use crate::ctl::output::ReportFormat;
use crate::ctl::report_args::ShowConfig;
use crate::ctl::{CtlError, ask, config_check, diff, edit, hba_check, pairs};
use crate::dcs::DcsError;
use crate::sys::find_program;
use crate::sys::terminal::Foreign;
use crate::types::PgVersion;
use serde_json::{Map, Value};
use std::io::Write as _;
use std::path::Path;

/// Prints the dynamic configuration. Without one, YAML is empty and JSON is null.
pub async fn show(context: &mut Context<'_>, args: &ShowConfig) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    match (context.load(&name).await?.config, args.format) {
        (config, ReportFormat::Json) => context.console.line(&json_text(&serde_json::json!(config.map(|it| it.data)))),
        (Some(config), ReportFormat::Pretty) => context.console.line(&edit::text(&config.data)),
        (None, ReportFormat::Pretty) => context.console.fail(),
    }
    Ok(())
}

/// Changes the dynamic configuration. Fails if it was modified concurrently.
pub async fn edit(context: &mut Context<'_>, args: &EditConfig) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let cluster = context.load(&name).await?;
    let missing = || CtlError::message(format!("The config key does not exist in the cluster {name}"));
    let stored = cluster.config.clone().ok_or_else(missing)?;
    let before = edit::text(&stored.data);
    let (mut after, mut data) = match changed(context, args, &stored.data)? {
        Some(mut data) => {
            crate::config::masked::unmask(&mut data, &stored.data).map_err(CtlError::Message)?;
            (edit::text(&data), data)
        }
        None => edit::in_editor(&before, &name)?,
    };
    let given = data.clone();
    crate::ha::backup::keep_secrets(&cluster, &mut data);
    if data != given {
        after = edit::text(&data);
    }
    if args.check {
        return compare(context, args.quiet, (&before, &after), data == *stored.data);
    }
    // Key order is irrelevant.
    if data == *stored.data {
        if !args.quiet {
            context.console.line("Not changed");
        }
        return Ok(());
    }
    pairs::check_parameters(&stored.data, &data)?;
    config_check::check_scratch_parameters(&stored.data, &data).map_err(CtlError::Message)?;
    if !args.quiet {
        show_diff(context, &before, &after)?;
    }
    let losses = refused_losses(context, args, &stored.data, &data);
    let concerns_server =
        !config_check::changed_parameters(&stored.data, &data).is_empty() || Change::is_in(&stored.data, &data);
    let version = if concerns_server { server_version(context, &cluster).await } else { None };
    let access = hba_check::review(context, &cluster, &stored.data, &data, version).await?;
    if !args.quiet {
        access.effects.iter().for_each(|effect| context.console.complain(effect));
    }
    let mut problems = check(&name, &stored.data, &data, version);
    problems.extend(losses);
    problems.extend(access.gaps.into_iter().map(|gap| match gap.advice {
        Some(advice) => format!("pg_hba: {}. {advice}", gap.text),
        None => format!("pg_hba: {}", gap.text),
    }));
    if !problems.is_empty() && (args.dry_run || context.console.is_strict) {
        // The reason for a refusal must not depend on the log level.
        problems.iter().for_each(|problem| context.console.complain(problem));
        return Err(CtlError::message("The configuration was not changed; correct the problems above"));
    }
    problems.iter().for_each(|problem| tracing::warn!("{problem}"));
    if args.dry_run {
        context.console.line("No problem was found. Dry run: the configuration was not changed");
        return Ok(());
    }
    let from_stdin = [&args.apply, &args.replace].into_iter().flatten().any(|f| is_stdin(f));
    if from_stdin && !args.force {
        context.console.failure("Use --force option to apply changes");
        return Ok(());
    }
    if args.force || context.console.confirm("Apply these changes?")? {
        let store = context.store(&name)?;
        context.write_config("edit-config", (&*store, &cluster), &data).await.map_err(|error| match error {
            DcsError::Conflict(_) => CtlError::message("Config modification aborted due to concurrent changes"),
            other => store_error(other),
        })?;
        context.console.line("Configuration changed");
    } else {
        context.console.fail();
    }
    Ok(())
}

/// With `--strict`, a file may neither stop backups nor end a pause, because it may only be older than these. An option
/// or an edit names the key, so that gets at most a warning.
fn refused_losses(
    context: &mut Context<'_>,
    args: &EditConfig,
    before: &Map<String, Value>,
    after: &Map<String, Value>,
) -> Vec<String> {
    let (losses, has_file) = (config_check::losses(before, after), args.apply.is_some() || args.replace.is_some());
    if context.console.is_strict && has_file {
        return losses.into_iter().map(|(_, loss)| loss).collect();
    }
    for (_, loss) in losses.iter().filter(|(key, _)| has_file || *key == "backup") {
        context.console.complain(&format!("WARNING: {loss}"));
    }
    Vec::new()
}

/// `--check`.
fn compare(context: &mut Context<'_>, quiet: bool, texts: (&str, &str), is_same: bool) -> Result<(), CtlError> {
    if !quiet && is_same {
        context.console.line("The configuration matches the file");
    } else if !quiet {
        show_diff(context, texts.0, texts.1)?;
    }
    if is_same { Ok(()) } else { Err(CtlError::Verdict(1)) }
}

pub(super) async fn server_version(context: &Context<'_>, cluster: &Cluster) -> Option<PgVersion> {
    let status =
        ask::all(context, &[cluster.leader_member()?], "patroni", ask::TIMEOUT).await.first()?.read::<Value>()?;
    u32::try_from(status.get("server_version")?.as_u64()?).ok().map(PgVersion)
}

/// Warns of the restart that a change needs, and returns its problems.
fn check(
    cluster: &str,
    before: &Map<String, Value>,
    after: &Map<String, Value>,
    version: Option<PgVersion>,
) -> Vec<String> {
    let changed = config_check::changed_parameters(before, after);
    let restarts = config_check::restarts(&changed, version).join(", ");
    if !restarts.is_empty() {
        tracing::warn!(
            "A restart is needed for {restarts}: run patronictl restart {cluster} --rolling --pending afterwards"
        );
    }
    config_check::problems(before, after, version)
}

/// The configuration with the command-line changes applied; `None` if no option changes it.
fn changed(
    context: &mut Context<'_>,
    args: &EditConfig,
    before: &Map<String, Value>,
) -> Result<Option<Map<String, Value>>, CtlError> {
    let mut data = None;
    if let Some(file) = &args.replace {
        let mut replacement = Map::new();
        edit::apply_yaml(&mut replacement, &read(context, file)?, &file.display().to_string())?;
        data = Some(replacement);
    }
    if let Some(file) = &args.apply {
        let text = read(context, file)?;
        edit::apply_yaml(data.get_or_insert_with(|| before.clone()), &text, &file.display().to_string())?;
    }
    if !args.set.is_empty() || !args.pg.is_empty() {
        let parameters: Vec<String> =
            args.pg.iter().map(|p| format!("postgresql.parameters.{}", p.trim_start())).collect();
        let given = args.set.iter().chain(&parameters).map(String::as_str);
        pairs::apply(data.get_or_insert_with(|| before.clone()), given)?;
    }
    Ok(data)
}

fn is_stdin(file: &Path) -> bool {
    file.as_os_str() == "-"
}

fn read(context: &mut Context<'_>, file: &Path) -> Result<String, CtlError> {
    if is_stdin(file) { context.console.read_config() } else { edit::read_file(file) }
}

/// Prints the diff. On a terminal, uses colours and a pager.
fn show_diff(context: &mut Context<'_>, before: &str, after: &str) -> Result<(), CtlError> {
    let lines = diff::unified(before, after);
    if !context.console.is_terminal() {
        for line in &lines {
            context.console.line(line);
        }
        return Ok(());
    }
    let own = std::env::var("PAGER").ok().filter(|p| !p.is_empty());
    let pager = own.as_deref().into_iter().chain(["less", "more"]).find_map(find_program);
    let pager = pager.ok_or_else(|| {
        CtlError::message(
            "No pager could be found. Either set PAGER environment variable with your pager or install either \
             \"less\" or \"more\" in the host.",
        )
    })?;
    let mut command = std::process::Command::new(&pager);
    if pager.file_name().is_some_and(|n| n == "less") {
        // Exit at once if the diff fits on one screen, and keep colours.
        command.arg("-FRSX");
    }
    let failed = |e: std::io::Error| CtlError::message(format!("{}: {e}", pager.display()));
    let _theirs = Foreign::program();
    let mut child = command.stdin(std::process::Stdio::piped()).spawn().map_err(failed)?;
    let text = diff::coloured(&lines);
    if let Some(mut input) = child.stdin.take()
        && let Err(error) = input.write_all(text.as_bytes())
    {
        tracing::debug!("pager: {error}");
    }
    // Some pagers reject these options and show nothing.
    if !child.wait().map_err(failed)?.success() {
        context.console.write(&text);
    }
    Ok(())
}
