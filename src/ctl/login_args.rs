//! The options of `login` and `audit`.

use super::output::ReportFormat;
use crate::cluster::logins::LoginRole;
use clap::{Args, ValueEnum};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LoginAction {
    List,
    Create,
    Revoke,
}

#[derive(Debug, Args)]
pub struct Login {
    /// List the logins, create one and print its password, or revoke one
    #[arg(default_value = "list")]
    pub action: LoginAction,
    /// The login to create or to revoke
    pub name: Option<String>,
    /// For create: a viewer reads; an operator also pauses, switches over, restarts, reloads and takes backups; an admin
    /// may do everything
    #[arg(long)]
    pub role: Option<LoginRole>,
    /// For create: how long the login is valid, such as 12h or 90d. Default: until it is revoked
    #[arg(long, value_name = "DURATION")]
    pub expires: Option<String>,
    /// For create: accept that the password will cross the network unencrypted
    #[arg(long)]
    pub without_tls: bool,
    /// Cluster name. Default: the configured scope
    #[arg(long, value_name = "CLUSTER_NAME")]
    pub cluster: Option<String>,
    /// Output format. With json, all other text goes to standard error
    #[arg(short, long, default_value = "pretty")]
    pub format: ReportFormat,
}

#[derive(Debug, Args)]
pub struct Audit {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Show only newer entries: an age such as 30min or 7d, or a time such as '2030-01-31 14:00'
    #[arg(long, value_name = "AGE|TIME")]
    pub since: Option<String>,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: ReportFormat,
}
