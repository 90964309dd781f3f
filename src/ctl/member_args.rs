//! The options of `member`, `rotate` and `token`.

use super::output::Format;
use crate::cluster::purpose::{MemberRole, parse_delay};
use clap::{Args, ValueEnum};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum MemberAction {
    List,
    Set,
    Remove,
}

#[derive(Debug, Args)]
pub struct Member {
    /// List the members and witnesses, set the role, delay or parameters of one, or remove one
    #[arg(default_value = "list")]
    pub action: MemberAction,
    /// The member to change or to remove
    pub name: Option<String>,
    /// For set: what the member is for
    #[arg(long)]
    pub role: Option<MemberRole>,
    /// For set: let a reporting member replay each commit this much later, such as 1h; 0 ends the delay
    #[arg(long, value_name = "DURATION", value_parser = parse_delay)]
    pub delay: Option<u64>,
    /// For set: a PostgreSQL parameter of this member alone; an empty value removes it. Repeatable
    #[arg(short, long, value_name = "NAME=VALUE")]
    pub pg: Vec<String>,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: Format,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Secrets {
    Passwords,
    Certificates,
}

#[derive(Debug, Args)]
pub struct Rotate {
    /// The passwords of the superuser and the REST API, or the keys and certificates of all members
    pub what: Secrets,
    /// With certificates: also replace the certificate authority
    #[arg(long)]
    pub authority: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TokenAction {
    List,
    Create,
    Revoke,
}

#[derive(Debug, Args)]
pub struct Token {
    /// List the valid tokens, create one, or revoke one
    #[arg(default_value = "list")]
    pub action: TokenAction,
    /// The token to revoke, or its ID
    pub id: Option<String>,
    /// With create: how long the token is valid, such as 30min, 12h or 7d. Default: 1h
    #[arg(long, value_name = "DURATION")]
    pub ttl: Option<String>,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: Format,
}
