//! The options of `operation`, `upgrade` and `switch-cluster`.

use super::output::ReportFormat;
use clap::Args;

#[derive(Debug, Args)]
pub struct Operation {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Show the progress until the operation ends or needs a decision; exits with 1 if it fails
    #[arg(long)]
    pub wait: bool,
    /// Stop it. An upgrade, a switch or a restore is reverted if that is still possible
    #[arg(long)]
    pub abort: bool,
    /// After a restore or a rollback, commit without a standby until one streams. The loss of the primary's host loses
    /// those commits
    #[arg(long, conflicts_with = "abort")]
    pub commit_alone: bool,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: ReportFormat,
}

#[derive(Debug, Args)]
pub struct Upgrade {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// The new major version, such as 18. It must be installed on every member
    #[arg(long, value_name = "VERSION")]
    pub to: Option<u8>,
    /// Only report obstacles and estimate the downtime; exits with 1 if there is an obstacle
    #[arg(long)]
    pub check: bool,
    /// The standby that stays on the old version until --finish. Default: one is chosen if there are two or more
    #[arg(long, value_name = "MEMBER")]
    pub keep: Option<String>,
    /// Copy the kept standby from the new primary and remove the old version's files. No rollback is possible afterwards
    #[arg(long)]
    pub finish: bool,
    /// Return to the kept standby, which loses all commits since the upgrade
    #[arg(long)]
    pub rollback: bool,
    /// With --rollback: commit without a standby until one is copied, instead of waiting. The loss of the primary's host
    /// loses those commits
    #[arg(long, requires = "rollback")]
    pub commit_alone: bool,
    /// With --to: output format. With json, all other text goes to standard error
    #[arg(short, long, default_value = "pretty")]
    pub format: ReportFormat,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct SwitchCluster {
    /// The cluster that has the primary now
    pub source: String,
    /// Its standby cluster, which gets the primary
    pub target: String,
    /// Configuration of the target, if it has another DCS or other credentials. Environment variables do not apply to it
    #[arg(long, value_name = "FILE")]
    pub target_config_file: Option<std::path::PathBuf>,
    /// The permanent slot on the target that the source will stream from. Default: the source's name
    #[arg(long, value_name = "NAME")]
    pub slot: Option<String>,
    /// Only report obstacles; exits with 1 if there is one
    #[arg(long)]
    pub check: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub force: bool,
}
