//! The options of `backup` and `restore`.

use super::output::ReportFormat;
use crate::config::backup::names;
use clap::{Args, ValueEnum, value_parser};
use std::path::PathBuf;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BackupAction {
    List,
    Enable,
    Now,
    Verify,
    Release,
    Disable,
}

#[derive(Debug, Args)]
pub struct Backup {
    /// List the backups, enable them, take one now, verify one by a test restore, delete a kept one, or disable them
    #[arg(default_value = "list")]
    pub action: BackupAction,
    /// Cluster name. Default: the configured scope. For release, the name of the kept backup follows
    #[arg(num_args = 0..=2, value_name = "CLUSTER_NAME")]
    pub words: Vec<String>,
    /// A further repository. Default: the first one, and all for list
    #[arg(long, value_name = "REPOSITORY", value_parser = names::parse)]
    pub name: Option<String>,
    /// For now: take a full backup that no retention removes, under this name
    #[arg(long, value_name = "NAME", value_parser = names::parse)]
    pub keep: Option<String>,
    /// For verify: restore the backup with this label, or this kept backup, up to its own end. Default: the newest
    /// one, with all WAL since
    #[arg(long, value_name = "LABEL|NAME")]
    pub backup: Option<String>,
    /// For list: show the last 100 verifications instead of the backups
    #[arg(long)]
    pub verifications: bool,
    #[command(flatten)]
    pub enable: Enable,
    /// For now: take a full backup instead of a differential one
    #[arg(long)]
    pub full: bool,
    /// For list, now and verify: output format
    #[arg(short, long, default_value = "pretty")]
    pub format: ReportFormat,
    /// For release and disable: skip the confirmation prompt
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Default, PartialEq, Args)]
pub struct Enable {
    /// For enable: a directory that all members share, or s3://BUCKET/PATH, gs://... or azure://...
    #[arg(long, value_name = "URL")]
    pub repo: Option<String>,
    /// The cluster's name in the repository. Default: its scope
    #[arg(long, value_name = "NAME")]
    pub stanza: Option<String>,
    /// A pgBackRest option, such as repo1-s3-region=eu-west-1; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE")]
    pub option: Vec<String>,
    /// Lines such as repo1-s3-key=..., repo1-s3-key-secret=... and repo1-cipher-pass=...; - is standard input
    #[arg(long, value_name = "FILE")]
    pub secrets_file: Option<PathBuf>,
    /// Interval between backups. Default: 1d
    #[arg(long, value_name = "INTERVAL")]
    pub every: Option<String>,
    /// Interval between full backups. Default: 7d
    #[arg(long, value_name = "INTERVAL")]
    pub full_every: Option<String>,
    /// Time of day, in UTC, from which --every counts
    #[arg(long, value_name = "HH:MM")]
    pub at: Option<String>,
    /// How far back a restore stays possible. Default: 14d
    #[arg(long, value_name = "INTERVAL")]
    pub retention: Option<String>,
    /// Interval between test restores. Default: 0, which means none
    #[arg(long, value_name = "INTERVAL")]
    pub verify_every: Option<String>,
    /// Do not encrypt the repository
    #[arg(long)]
    pub no_encryption: bool,
    /// Stop using the present archive_command or archive_library
    #[arg(long)]
    pub replace_archive_command: bool,
    /// Continue a stanza that has backups of this database already
    #[arg(long)]
    pub reuse: bool,
    /// Create the cluster's stanza again, after its repository has lost it
    #[arg(long)]
    pub start_anew: bool,
    /// Keep the passphrase and the storage keys that a removed host has not erased, because its disk is destroyed
    #[arg(long)]
    pub keep_secrets: bool,
}

#[derive(Debug, Args)]
pub struct Restore {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// A time, such as '2027-01-05 14:02' or '10 minutes ago', or latest
    #[arg(long, value_name = "TIME")]
    pub to: Option<String>,
    /// Stop before the WAL record at this position
    #[arg(long, value_name = "LSN")]
    pub to_lsn: Option<String>,
    /// A name given to pg_create_restore_point
    #[arg(long, value_name = "NAME")]
    pub to_name: Option<String>,
    /// Stop before the last commit that dropped or truncated this table
    #[arg(long, value_name = "DB.SCHEMA.TABLE")]
    pub before_drop: Option<String>,
    /// Follow this timeline, for a target in WAL that an earlier restore has discarded
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u32).range(1..))]
    pub timeline: Option<u32>,
    /// Use only the backup with this label, or this kept backup, which needs no target. Default: the newest intact one
    /// that leads to the target
    #[arg(long, value_name = "LABEL|NAME")]
    pub backup: Option<String>,
    /// Use only this further repository. Default: the first one, or else another that reaches the target
    #[arg(long, value_name = "REPOSITORY", value_parser = names::parse)]
    pub name: Option<String>,
    /// The stanza of the kept backup, if it is from before the loss of all hosts. Default: the cluster's
    #[arg(long, value_name = "NAME", requires_all = ["backup", "copy"])]
    pub stanza: Option<String>,
    /// Restore into this directory on this member's host, and start a private server there. The cluster is not changed
    #[arg(long, value_name = "DIR")]
    pub copy: Option<PathBuf>,
    /// The member that recovers and becomes the primary. Default: a standby
    #[arg(long, value_name = "MEMBER")]
    pub member: Option<String>,
    /// Restore although the present state is not in the repository, and give up --rollback
    #[arg(long)]
    pub no_rollback: bool,
    /// If no standby is ready, commit without one until it streams, instead of waiting. The loss of the primary's host
    /// loses those commits
    #[arg(long, conflicts_with_all = ["copy", "finish"])]
    pub commit_alone: bool,
    /// Continue a restore that waits for its confirmation
    #[arg(long)]
    pub confirm: bool,
    /// Accept the restore and remove the replaced files. No rollback is possible afterwards
    #[arg(long)]
    pub finish: bool,
    /// Return to the state before the restore, which discards all commits since
    #[arg(long)]
    pub rollback: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub force: bool,
}
