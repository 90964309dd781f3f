//! The progress messages and the result of `init` and `join`.

use crate::membership::{State, authority_file};
use crate::setup::show;
use anyhow::{Context as _, Result};
use serde::Serialize;
use std::io::{BufRead as _, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

/// Set while standard output is reserved for JSON.
static PROGRESS_TO_STDERR: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    #[default]
    Pretty,
    Json,
}

/// The result for `--format json`. The default is that of a dry run.
#[derive(Default, Serialize)]
pub struct Outcome {
    /// A new join token alone is no change.
    pub changed: bool,
    cluster: Option<String>,
    member: Option<String>,
    ca_file: Option<PathBuf>,
    #[serde(flatten)]
    pub invitation: Option<Invitation>,
}

/// The arguments for `patroni join`.
#[derive(Serialize)]
pub struct Invitation {
    pub peer: String,
    pub token: String,
}

impl Outcome {
    pub fn new(state: &State, dir: &Path, changed: bool) -> Self {
        let (cluster, member) = (Some(state.scope.clone()), Some(state.name.clone()));
        Self { changed, cluster, member, ca_file: Some(authority_file(state, dir)), invitation: None }
    }
}

/// Runs a command with its output in this format.
pub fn report(format: Format, command: impl FnOnce() -> Result<Outcome>) -> Result<()> {
    PROGRESS_TO_STDERR.store(format == Format::Json, Ordering::Relaxed);
    let outcome = command()?;
    match format {
        Format::Pretty => Ok(()),
        Format::Json => show(&format!("{}\n", serde_json::to_string_pretty(&outcome)?)),
    }
}

/// Fails unless the operator agrees.
pub fn confirm() -> Result<()> {
    const PROMPT: &str = "Continue? [y/N] ";
    if PROGRESS_TO_STDERR.load(Ordering::Relaxed) {
        say(PROMPT);
    } else {
        show(PROMPT)?;
    }
    let response = std::io::stdin().lock().take(1024).lines().next().and_then(Result::ok).unwrap_or_default();
    let agrees = ["y", "yes"].contains(&response.trim().to_lowercase().as_str());
    agrees.then_some(()).context("nothing was changed; answer y, or use --force")
}

/// Prints a line. The work goes on if nobody reads it.
pub fn say(line: impl std::fmt::Display) {
    if PROGRESS_TO_STDERR.load(Ordering::Relaxed) {
        writeln!(std::io::stderr(), "{line}").unwrap_or_default();
    } else {
        show(&format!("{line}\n")).unwrap_or_default();
    }
}
