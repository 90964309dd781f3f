//! `patronictl show-config` and `patronictl edit-config`.

use crate::config;
use crate::ctl::args::{EditConfig, OneCluster};
use crate::ctl::context::{Context, store_error};
use crate::ctl::{CtlError, diff, edit, pairs};
use crate::dcs::DcsError;
use crate::sys::find_program;
use crate::sys::terminal::Foreign;
use serde_json::{Map, Value};
use std::io::Write as _;
use std::path::Path;

/// Prints the dynamic configuration as YAML; nothing when there is none.
pub async fn show(context: &mut Context<'_>, args: &OneCluster) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    if let Some(config) = context.load(&name).await?.config {
        context.console.line(&edit::text(&config.data));
    }
    Ok(())
}

/// Changes the dynamic configuration. Fails if it was modified concurrently.
pub async fn edit(context: &mut Context<'_>, args: &EditConfig) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let cluster = context.load(&name).await?;
    let missing = || CtlError::message(format!("The config key does not exist in the cluster {name}"));
    let stored = cluster.config.ok_or_else(missing)?;
    let before = edit::text(&stored.data);
    let (after, data) = match changed(context, args, &stored.data)? {
        Some(data) => (edit::text(&data), data),
        None => edit::in_editor(&before, &name)?,
    };
    // Key order is irrelevant.
    if data == *stored.data {
        if !args.quiet {
            context.console.line("Not changed");
        }
        return Ok(());
    }
    pairs::check_parameters(&stored.data, &data)?;
    let known = config::complaints(&stored.data);
    for complaint in config::complaints(&data).iter().filter(|complaint| !known.contains(complaint)) {
        tracing::warn!("{complaint}");
    }
    if !args.quiet {
        show_diff(context, &before, &after)?;
    }
    let from_stdin = [&args.apply, &args.replace].into_iter().flatten().any(|f| is_stdin(f));
    if from_stdin && !args.force {
        context.console.line("Use --force option to apply changes");
        return Ok(());
    }
    if args.force || context.console.confirm("Apply these changes?")? {
        let store = context.store(&name)?;
        store.write_config(&data, Some(stored.revision), context.budget()).await.map_err(|error| match error {
            DcsError::Conflict(_) => CtlError::message("Config modification aborted due to concurrent changes"),
            other => store_error(other),
        })?;
        context.console.line("Configuration changed");
    }
    Ok(())
}

/// The configuration with the command-line changes applied; `None` if no option changes it.
fn changed(
    context: &mut Context<'_>,
    args: &EditConfig,
    before: &Map<String, Value>,
) -> Result<Option<Map<String, Value>>, CtlError> {
    let mut data = None;
    if let Some(file) = &args.replace {
        let mut whole = Map::new();
        edit::apply_yaml(&mut whole, &read(context, file)?, &file.display().to_string())?;
        data = Some(whole);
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
