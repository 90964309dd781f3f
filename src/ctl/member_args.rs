//! The options of `member`, `rotate` and `token`.

use super::output::Format;
use clap::{Args, ValueEnum};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum MemberAction {
    List,
    Remove,
}

#[derive(Debug, Args)]
pub struct Member {
    /// List the members and witnesses, or remove one
    #[arg(default_value = "list")]
    pub action: MemberAction,
    /// The member to remove
    pub name: Option<String>,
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
