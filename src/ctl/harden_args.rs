//! The options of `patronictl harden`.

use crate::cluster::defaults::Protection;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum HardenFormat {
    Pretty,
    #[value(alias = "yml")]
    Yaml,
}

#[derive(Debug, Args)]
pub struct Harden {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Only show the plan, with the gain and the cost of each step
    #[arg(long)]
    pub dry_run: bool,
    /// Leave this step out. Repeatable
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub skip: Vec<Protection>,
    /// Also take this step, which can restart a standby, delete data or change your objects. Repeatable
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = optional_step())]
    pub with: Vec<Protection>,
    /// With yaml, print the change for `edit-config --apply`, and make it only with --force
    #[arg(short, long, default_value = "pretty")]
    pub format: HardenFormat,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub force: bool,
}

fn optional_step() -> impl TypedValueParser<Value = Protection> {
    let names = Protection::all().filter(|step| step.is_optional()).filter_map(|step| step.to_possible_value());
    PossibleValuesParser::new(names).try_map(|name| Protection::from_str(&name, false))
}

impl Harden {
    #[must_use]
    pub fn chosen(&self) -> Vec<Protection> {
        let is_chosen =
            |step: &Protection| !self.skip.contains(step) && (!step.is_optional() || self.with.contains(step));
        Protection::all().filter(is_chosen).collect()
    }
}
