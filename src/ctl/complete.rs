//! `patronictl completion`: shell completion scripts.

use clap::{Args, ValueEnum};
use clap_complete::aot;

#[derive(Debug, Args)]
pub struct Completion {
    /// Shell to print the script for
    pub shell: Shell,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// The completion script, to be sourced at shell startup.
#[must_use]
pub fn script(shell: Shell, mut command: clap::Command) -> String {
    let mut out = Vec::new();
    match shell {
        Shell::Bash => aot::generate(aot::Bash, &mut command, "patronictl", &mut out),
        Shell::Zsh => aot::generate(aot::Zsh, &mut command, "patronictl", &mut out),
        Shell::Fish => aot::generate(aot::Fish, &mut command, "patronictl", &mut out),
    }
    String::from_utf8_lossy(&out).into_owned()
}
