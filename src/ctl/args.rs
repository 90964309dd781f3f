//! Commands and options.

use super::backup_args::{Backup, Restore};
use super::complete::Completion;
use super::harden_args::Harden;
use super::login_args::{Audit, Login};
use super::member_args::{Member, Rotate, Token};
use super::operation_args::{Operation, SwitchCluster, Upgrade};
use super::output::{Format, ReportFormat};
use super::query_args::Query;
use super::report_args::{
    Doctor, Dsn, Explain, History, Incidents, List, Sessions, ShowConfig, Topology, Version, Wait,
};
use super::select::RoleChoice;
use super::{help, usage};
use clap::{Arg, ArgAction, Args, CommandFactory, FromArgMatches, Parser, Subcommand, value_parser};
use std::ffi::OsString;
use std::path::PathBuf;

/// Inspect and manage a Patroni cluster
#[derive(Debug, Parser)]
#[command(
    name = "patronictl",
    version = crate::PATRONI_VERSION,
    max_term_width = 80,
    disable_help_subcommand = true,
    arg_required_else_help = true,
    after_help = "LOGLEVEL, PATRONI_LOGLEVEL or PATRONI_LOG_LEVEL sets the log level on standard error. The default is WARNING."
)]
pub struct Cli {
    /// Configuration file or directory. Default: PATRONICTL_CONFIG_FILE, then patroni/patronictl.yaml in
    /// XDG_CONFIG_HOME or ~/.config, then the file that `patroni init` or `patroni join` wrote
    #[arg(short, long, value_name = "FILE")]
    pub config_file: Option<OsString>,
    /// DCS to use, such as etcd3://host:port/namespace or raft://host:port. Default: DCS_URL, then the configuration
    #[arg(short, long, visible_alias = "dcs", value_name = "URL")]
    pub dcs_url: Option<String>,
    /// Use these members instead of the DCS: HOST, HOST:PORT or URLs of their REST APIs, separated by commas. Default:
    /// ctl.url
    #[arg(long, value_name = "MEMBERS")]
    pub url: Option<String>,
    /// The CA of the REST APIs' certificates. With it, HOST in --url means https://HOST. Default: ctl.cacert
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// With --url: the login for commands that need one. Default: ctl.login
    #[arg(long, value_name = "NAME")]
    pub login: Option<String>,
    /// With --url: the file with its password. Default: ctl.password_file, then PATRONICTL_PASSWORD, then a prompt
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Do not verify the TLS certificates of the members' REST APIs. With --url, also send the password without TLS
    #[arg(short = 'k', long)]
    pub insecure: bool,
    /// Exit with 1 if an action is refused or fails. Default: PATRONICTL_STRICT
    #[arg(long, global = true)]
    pub strict: bool,
    #[command(subcommand)]
    pub command: Command,
    /// The command's `--group` option.
    #[arg(skip)]
    pub group: Option<u32>,
}

/// An option of most commands; read by [`Cli::read`].
const GROUP: &str = "group";

impl Cli {
    /// Parses the arguments.
    ///
    /// # Errors
    /// The arguments are invalid or request help.
    pub fn read<I>(definition: &mut clap::Command, arguments: I) -> Result<Self, clap::Error>
    where
        I: IntoIterator<Item: Into<OsString> + Clone>,
    {
        let matches = definition.try_get_matches_from_mut(arguments)?;
        let (_, command) = matches.subcommand().unzip();
        // Not every command defines the option.
        let group = command.and_then(|command| command.try_get_one(GROUP).ok().flatten().copied());
        Ok(Self { group, ..Self::from_arg_matches(&matches)? })
    }

    /// The command definition, with Patroni's parsing rules: the last occurrence of an option wins, and an option's
    /// value may start with a hyphen.
    #[must_use]
    pub fn definition() -> clap::Command {
        fn click_compat(command: clap::Command) -> clap::Command {
            let usage = usage::words(&command);
            command.override_usage(usage).mut_args(|arg| {
                if arg.is_positional() {
                    return arg;
                }
                let id = arg.get_id().clone();
                let arg = if arg.get_action().takes_values() { arg.allow_hyphen_values(true) } else { arg };
                // Repeatable options keep all their values.
                if matches!(arg.get_action(), ArgAction::Set | ArgAction::SetTrue) {
                    arg.overrides_with(id)
                } else {
                    arg
                }
            })
        }
        let root = Self::command();
        let template = help::template(&root);
        click_compat(root.help_template(template)).mut_subcommands(|command| click_compat(with_group(command)))
    }
}

/// Adds `--group` to the commands that can apply to a single group.
fn with_group(command: clap::Command) -> clap::Command {
    if matches!(
        command.get_name(),
        "raft" | "member" | "rotate" | "token" | "completion" | "demote-cluster" | "promote-cluster" | "switch-cluster"
    ) {
        return command;
    }
    let group = Arg::new(GROUP).long(GROUP).value_name("NUMBER").value_parser(value_parser!(u32));
    command.arg(group.help("Citus group; 0 is the coordinator"))
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show who has changed what, and who was refused
    Audit(Audit),
    /// Enable, list, take and verify backups
    Backup(Box<Backup>),
    /// Print the host and port of the leader, or of another member, as a connection string
    Dsn(Dsn),
    /// Check clocks, certificates, disks, slots, lag and settings; exits with 0, 1, 2 or 3 for monitoring
    Doctor(Doctor),
    /// Change the dynamic configuration, in an editor or from options
    EditConfig(EditConfig),
    /// Explain what each member is doing and why, and what a failover would do
    Explain(Explain),
    /// Promote a chosen replica, even if the cluster has no leader; may lose data
    Failover(Failover),
    /// Cancel scheduled restarts or a scheduled switchover
    Flush(Flush),
    /// Give a migrated or older cluster the guarantees and the fast failover of a new one
    Harden(Harden),
    /// List past timeline changes with their position, time and new leader
    History(History),
    /// List changes of leader and outages with their cause, downtime and data loss
    Incidents(Incidents),
    /// Show each member's role, state, timeline and lag
    List(List),
    /// List, create or revoke the named logins of the REST API
    Login(Login),
    /// List the members of a cluster that `patroni init` created, set the role of one, or remove one
    Member(Member),
    /// Show, wait for or abort the current rolling restart, upgrade, switch, rotation or change of members
    Operation(Operation),
    /// Enter maintenance mode, in which there is no automatic failover
    Pause(Pause),
    /// Run SQL on the leader or on another member
    Query(Query),
    /// List the nodes of the embedded store, or remove one that is permanently lost
    Raft(Raft),
    /// Turn this cluster into a standby of a remote cluster
    DemoteCluster(DemoteCluster),
    /// Detach a standby cluster from its source and promote its leader
    PromoteCluster(PromoteCluster),
    /// Delete a replica's data directory and clone it again
    Reinit(Reinit),
    /// Make agents reread their local configuration
    Reload(Reload),
    /// Delete all keys of a cluster from the DCS
    Remove(Remove),
    /// Restart PostgreSQL on members, now or at a scheduled time
    Restart(Restart),
    /// Restore the cluster, or a side copy, to a point in time
    Restore(Box<Restore>),
    /// Leave maintenance mode and enable automatic failover again
    Resume(Resume),
    /// Replace the passwords or certificates of a cluster that `patroni init` created, without downtime
    Rotate(Rotate),
    /// List the clients of the session port with their true addresses
    Sessions(Sessions),
    /// Print the dynamic configuration
    ShowConfig(ShowConfig),
    /// Move the primary to a standby cluster without data loss; the old cluster follows it
    SwitchCluster(SwitchCluster),
    /// Hand the leader role to a replica cleanly, now or at a scheduled time
    Switchover(Switchover),
    /// List, create or revoke the tokens for `patroni join`
    Token(Token),
    /// Show the members as a replication tree
    Topology(Topology),
    /// Upgrade all members to a new major version of PostgreSQL
    Upgrade(Upgrade),
    /// Print the version of patronictl and, given a cluster, the versions of its members
    Version(Version),
    /// Wait until all members but the reporting ones are in service and a failover is possible
    Wait(Wait),
    /// Print a shell completion script
    Completion(Completion),
}

#[derive(Debug, Args)]
pub struct DemoteCluster {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub force: bool,
    /// Host to stream WAL from
    #[arg(long)]
    pub host: Option<String>,
    /// PostgreSQL port on that host
    #[arg(long, allow_negative_numbers = true)]
    pub port: Option<i64>,
    /// Shell command that fetches WAL from the remote cluster's archive
    #[arg(long)]
    pub restore_command: Option<String>,
    /// Existing replication slot to use on that host
    #[arg(long)]
    pub primary_slot_name: Option<String>,
    /// Name under which the standby leader connects to that host. Default: the member's name
    #[arg(long)]
    pub application_name: Option<String>,
}

#[derive(Debug, Args)]
pub struct PromoteCluster {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct EditConfig {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Do not print the diff
    #[arg(short, long)]
    pub quiet: bool,
    /// Set a key to a YAML value, as in ttl=20; an empty value removes the key. Repeatable
    #[arg(short, long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Set a key in postgresql.parameters, as in work_mem=8MB. Repeatable
    #[arg(short, long, value_name = "NAME=VALUE")]
    pub pg: Vec<String>,
    /// Merge this YAML file into the configuration; - reads standard input
    #[arg(long, value_name = "FILE")]
    pub apply: Option<PathBuf>,
    /// Replace the whole configuration with this YAML file; - reads standard input
    #[arg(long, value_name = "FILE")]
    pub replace: Option<PathBuf>,
    /// Only compare the configuration with the file of --replace; exits with 1 if they differ
    #[arg(long, requires = "replace")]
    pub check: bool,
    /// Only show and check the change; exits with 1 if it has a problem
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct Failover {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Member to promote
    #[arg(long)]
    pub candidate: Option<String>,
    /// Offer only the members of this site as candidates
    #[arg(long)]
    pub site: Option<String>,
    /// Only show who would take over and what would be lost; exits with 1 if no member would
    #[arg(long)]
    pub dry_run: bool,
    /// State that the former primary's host is off, or that its PostgreSQL is stopped. With strict_failover, this is needed
    /// if the primary was lost in maintenance mode, or if the candidate is not in the failsafe key
    #[arg(long)]
    pub primary_is_off: bool,
    /// Promote the candidate without catching up from other standbys, and rewind those that are ahead. Their newer
    /// commits are lost. Without strict_failover, every failover does that
    #[arg(long)]
    pub discard_newer_commits: bool,
    /// Skip all prompts; requires --candidate
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct Switchover {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Refuse unless this member is the leader
    #[arg(long, visible_alias = "primary")]
    pub leader: Option<String>,
    /// Member to promote. Default: the best available replica
    #[arg(long)]
    pub candidate: Option<String>,
    /// Promote the best available replica of this site, instead of --candidate
    #[arg(long)]
    pub site: Option<String>,
    /// When to switch over: now, or an ISO 8601 time such as 2030-01-31T02:00+00:00
    #[arg(long)]
    pub scheduled: Option<String>,
    /// Only show who would take over and what would be lost; exits with 1 if no member would
    #[arg(long)]
    pub dry_run: bool,
    /// Output format. With json, all other text goes to standard error
    #[arg(short, long, default_value = "pretty")]
    pub format: ReportFormat,
    /// Skip all prompts
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct Flush {
    /// Cluster name
    pub cluster_name: String,
    /// Member names (default: all), then what to cancel: restart or switchover
    #[arg(required = true, value_name = "[MEMBER_NAMES]... {restart|switchover}")]
    pub members_and_target: Vec<String>,
    /// Cancel restarts only on members that have this role
    #[arg(short, long, default_value = "any")]
    pub role: RoleChoice,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct Pause {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Wait for every member to report the change
    #[arg(long)]
    pub wait: bool,
}

#[derive(Debug, Args)]
pub struct Resume {
    #[command(flatten)]
    pub common: Pause,
    /// State that the primary's host is off, or that its PostgreSQL is stopped. With strict_failover, no standby is
    /// promoted without this if the primary was lost in maintenance mode
    #[arg(long)]
    pub primary_is_off: bool,
}

/// The action of `patronictl raft`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum RaftAction {
    List,
    Remove,
}

#[derive(Debug, Args)]
pub struct Raft {
    /// List the nodes or remove one
    #[arg(default_value = "list")]
    pub action: RaftAction,
    /// The node to remove, as HOST:PORT
    pub node: Option<String>,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: Format,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct Reinit {
    /// Cluster name
    pub cluster_name: String,
    /// Replicas to reinitialize. Default: prompt for one
    pub member_names: Vec<String>,
    /// Skip all prompts and cancel any operation that is running on the member
    #[arg(long)]
    pub force: bool,
    /// Clone from the leader with pg_basebackup, ignoring clonefrom tags and other replica methods
    #[arg(long)]
    pub from_leader: bool,
    /// Wait for the clone to finish and show its progress
    #[arg(long)]
    pub wait: bool,
}

#[derive(Debug, Args)]
pub struct Reload {
    /// Cluster name
    pub cluster_name: String,
    /// Member names. Default: all
    pub member_names: Vec<String>,
    /// Limit the reload to members that have this role
    #[arg(short, long, default_value = "any")]
    pub role: RoleChoice,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct Remove {
    /// Cluster name
    pub cluster_name: String,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: Format,
}

#[derive(Debug, Args)]
pub struct Restart {
    /// Cluster name
    pub cluster_name: String,
    /// Member names. Default: all
    pub member_names: Vec<String>,
    /// Limit the restart to members that have this role
    #[arg(short, long, default_value = "any")]
    pub role: RoleChoice,
    /// Pick one of the selected members at random
    #[arg(long)]
    pub any: bool,
    /// When to restart: now, or an ISO 8601 time such as 2030-01-31T02:00+00:00
    #[arg(long)]
    pub scheduled: Option<String>,
    /// Only restart servers older than this version, such as 16.4
    #[arg(long)]
    pub pg_version: Option<String>,
    /// Only restart servers with a parameter change that needs a restart
    #[arg(long)]
    pub pending: bool,
    /// How long PostgreSQL may take to start, such as 60 or 2min. After that the command fails and a primary may fail
    /// over
    #[arg(long)]
    pub timeout: Option<String>,
    /// Restart all members one at a time, the leader by a switchover. This continues if patronictl exits
    #[arg(long)]
    pub rolling: bool,
    /// Skip all prompts and replace a restart that is already scheduled
    #[arg(long)]
    pub force: bool,
}
