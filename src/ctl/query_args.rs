//! Arguments of `patronictl query`, and the watch options that it shares with other commands.

use super::output::Format;
use super::select::RoleChoice;
use clap::Args;
use std::path::PathBuf;

#[derive(Clone, Copy, Debug, Args)]
pub struct Watch {
    /// Repeat every 2 seconds
    #[arg(short = 'W')]
    pub every_two_seconds: bool,
    /// Repeat every X seconds
    #[arg(short = 'w', long, value_name = "X")]
    pub watch: Option<f64>,
}

#[derive(Debug, Args)]
pub struct Query {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Output format
    #[arg(long, default_value = "tsv")]
    pub format: Format,
    /// Read the SQL from this file; - reads standard input
    #[arg(short, long)]
    pub file: Option<PathBuf>,
    /// Prompt for the database password
    #[arg(long)]
    pub password: bool,
    /// Connect as this user. Default: PGUSER, then the operating system user
    #[arg(short = 'U', long)]
    pub username: Option<String>,
    #[command(flatten)]
    pub watch: Watch,
    /// Use the first member that has this role. Default: the leader
    #[arg(short, long)]
    pub role: Option<RoleChoice>,
    /// Use this member
    #[arg(short, long)]
    pub member: Option<String>,
    /// Column separator for the tsv format. Default: tab
    #[arg(long, default_value = "\t", hide_default_value = true)]
    pub delimiter: String,
    /// SQL to run
    #[arg(short, long)]
    pub command: Option<String>,
    /// Connect to this database. Default: PGDATABASE, then the user name
    #[arg(short, long)]
    pub dbname: Option<String>,
}
