//! `patronictl harden`. [`crate::diagnosis::harden`] decides; this module asks, prints and writes.

mod look;
mod step;

use crate::cluster::defaults::{Protection, Setting, tree};
use crate::ctl::context::Context;
use crate::ctl::groups::Extent;
use crate::ctl::harden_args::{Harden, HardenFormat};
use crate::ctl::output::ReportFormat;
use crate::ctl::{CtlError, edit};
use crate::diagnosis::harden::{Verdict, plan, reversed, text};
use look::{Look, Subject};
use serde_json::{Map, Value};
use std::sync::Arc;

/// The plan for a cluster, or for one Citus group.
struct Planned {
    group: Option<u32>,
    before: Arc<Map<String, Value>>,
    steps: Vec<(Protection, Vec<Setting>)>,
}

impl Planned {
    fn settings(&self) -> Vec<Setting> {
        self.steps.iter().flat_map(|(_, settings)| settings.clone()).collect()
    }
}

pub async fn run(context: &mut Context<'_>, args: &Harden) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    if args.format == HardenFormat::Yaml {
        // Reserves standard output for the result.
        context.console.set_format(ReportFormat::Json);
    }
    let clusters = context.load_all(&name).await?;
    if clusters.members().next().is_none() {
        return Err(CtlError::message(format!("{name} cluster doesn't have any members")));
    }
    let (mut plans, mut is_blocked) = (Vec::new(), false);
    for (group, _) in clusters.iter() {
        match show_plan(context, &name, (clusters.extent != Extent::NoGroups).then_some(group), args).await? {
            Some(planned) => plans.push(planned),
            None => is_blocked = true,
        }
    }
    let has_steps = plans.iter().any(|planned| !planned.steps.is_empty());
    if args.dry_run || args.format == HardenFormat::Yaml && !args.force {
        plans.iter().for_each(|planned| show_yaml(context, planned, &planned.settings()));
        context.console.line("Dry run: the configuration was not changed");
    } else if has_steps && !args.force && !context.console.confirm("Apply these changes?")? {
        context.console.fail();
    } else {
        for planned in &plans {
            apply(context, &name, planned).await?;
        }
    }
    if is_blocked {
        Err(CtlError::message(format!("{name} cannot be hardened now; see the reasons above")))
    } else {
        Ok(())
    }
}

/// Selects the group, and returns the words for it.
fn enter(context: &mut Context<'_>, name: &str, group: Option<u32>) -> String {
    let Some(group) = group else { return name.to_owned() };
    context.choose_group(group);
    format!("{name}, Citus group {group}")
}

/// `None` if no step can be taken.
async fn show_plan(
    context: &mut Context<'_>,
    name: &str,
    group: Option<u32>,
    args: &Harden,
) -> Result<Option<Planned>, CtlError> {
    let title = enter(context, name, group);
    let subject = Subject { name, store: context.store(name)? };
    let look = Look::take(context, &subject, true).await?;
    let survey = look.survey();
    let verdicts = match plan(&survey, &args.chosen()) {
        Ok(verdicts) => verdicts,
        Err(reasons) => {
            context
                .console
                .line(&list(&format!("All steps are skipped for {title}"), reasons.iter().map(|it| format!("{it}."))));
            return Ok(None);
        }
    };
    context.console.line(&format!("Plan for {title}:"));
    let mut steps = Vec::new();
    for (step, verdict) in verdicts {
        let (gain, cost) = (text::gain(step, &survey), text::cost(step, &survey));
        let trade = format!("\n      gain: {gain}\n      cost: {cost}");
        let line = match verdict {
            Verdict::InForce => "in force already".to_owned(),
            _ if args.skip.contains(&step) => "left out by --skip".to_owned(),
            Verdict::NotChosen => format!("offered; to take it, add --with {step}{trade}"),
            Verdict::Skipped(reason) => {
                if args.chosen().contains(&step) {
                    context.console.fail();
                }
                format!("skipped, because {reason}.")
            }
            Verdict::Change(settings) if settings.is_empty() => {
                steps.push((step, settings));
                "set already; wait until the members use it".to_owned()
            }
            Verdict::Change(settings) => {
                let line = format!("set {}{trade}", pairs(&settings).join(" "));
                steps.push((step, settings));
                line
            }
        };
        context.console.line(&format!("  {step}: {line}"));
    }
    context.console.line("");
    let planned = look.cluster.config.as_ref().map(|config| Planned { group, before: Arc::clone(&config.data), steps });
    // Before the first write, because the command can be interrupted.
    planned.iter().for_each(|planned| show_reverse(context, name, planned, &planned.settings()));
    Ok(planned)
}

async fn apply(context: &mut Context<'_>, name: &str, planned: &Planned) -> Result<(), CtlError> {
    let title = enter(context, name, planned.group);
    let subject = Subject { name, store: context.store(name)? };
    let (mut written, mut result) = (Vec::new(), Ok(()));
    for (number, (step, settings)) in planned.steps.iter().enumerate() {
        context.console.write(&format!("Step {} of {} for {title}: {step} ... ", number + 1, planned.steps.len()));
        result = step::take(context, &subject, (*step, settings), &mut written).await.map_err(|error| {
            CtlError::message(format!("stopped at the step {step}: {error}. Repeat the command to continue"))
        });
        context.console.line(if result.is_ok() { "in force" } else { "failed" });
        if result.is_err() {
            break;
        }
    }
    if !written.is_empty() {
        context.console.line("");
        show_reverse(context, name, planned, &written);
    }
    show_yaml(context, planned, &written);
    result?;
    let look = Look::take(context, &subject, false).await?;
    let survey = look.survey();
    context.console.line(&list(&format!("What holds for {title}"), text::guarantees(&survey, &look.succession())));
    context.console.line(&list("What only you can change", text::advice(&survey)));
    Ok(())
}

fn show_reverse(context: &mut Context<'_>, name: &str, planned: &Planned, settings: &[Setting]) {
    let reverse = reversed(&planned.before, settings);
    let group = planned.group.map(|group| ["--group".to_owned(), group.to_string()]);
    if reverse.is_empty() {
        context.console.line("Nothing to change\n");
    } else {
        let options = pairs(&reverse).into_iter().flat_map(|pair| ["-s".to_owned(), pair]);
        let words = [name.to_owned()].into_iter().chain(group.into_iter().flatten()).chain(options);
        let words: Vec<String> = words.map(|word| quoted(&word)).collect();
        context.console.line(&format!("To reverse the change:\n  patronictl edit-config {}\n", words.join(" ")));
    }
}

/// Prints only with `-f yaml`.
fn show_yaml(context: &mut Context<'_>, planned: &Planned, settings: &[Setting]) {
    let reverse = reversed(&planned.before, settings);
    let changed = settings.iter().filter(|(key, _)| reverse.iter().any(|(former, _)| former == key));
    let heading = planned.group.map(|group| format!("--- # Citus group {group}\n")).unwrap_or_default();
    context.console.document(&(heading + &edit::text(&tree(changed))));
}

/// The arguments of `edit-config -s`.
fn pairs(settings: &[Setting]) -> Vec<String> {
    let spelled = |value: &Value| match value {
        // A word that YAML would read as something else needs its quotes.
        Value::String(text) if crate::config::yaml::load(text, "").is_ok_and(|read| read == *value) => text.clone(),
        other => other.to_string(),
    };
    settings.iter().map(|(key, value)| format!("{key}={}", spelled(value))).collect()
}

fn quoted(word: &str) -> String {
    let parts = word.splitn(2, '=').map(|part| shlex::try_quote(part).unwrap_or_default());
    parts.collect::<Vec<_>>().join("=")
}

fn list(heading: &str, lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().fold(format!("{heading}:\n"), |text, line| format!("{text}  {line}\n"))
}
