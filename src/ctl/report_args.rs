//! The options of the commands that only read.

use super::output::{Format, ReportFormat};
use super::query_args::Watch;
use super::select::RoleChoice;
use clap::Args;

#[derive(Debug, Args)]
pub struct ShowConfig {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Output format; pretty is YAML
    #[arg(short, long, default_value = "pretty")]
    pub format: ReportFormat,
}

#[derive(Debug, Args)]
pub struct Incidents {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: ReportFormat,
}

#[derive(Debug, Args)]
pub struct Sessions {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Also show why a switchover would close a session
    #[arg(long)]
    pub check: bool,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: Format,
}

#[derive(Debug, Args)]
pub struct Dsn {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Use the first member that has this role
    #[arg(short, long)]
    pub role: Option<RoleChoice>,
    /// Use this member. With --uri or --driver, the string names only its server
    #[arg(short, long)]
    pub member: Option<String>,
    /// Print a URI for applications instead. It names all members, and leads to the primary or to --role
    #[arg(long)]
    pub uri: bool,
    /// Like --uri, but with the syntax, timeouts and keepalives of this driver
    #[arg(long)]
    pub driver: Option<crate::client_config::Driver>,
    /// Like --uri, but for the port whose sessions survive a switchover
    #[arg(long, conflicts_with = "role")]
    pub sessions: bool,
    /// Like --uri, but for the ports of PostgreSQL instead of the proxy
    #[arg(long, conflicts_with = "sessions")]
    pub direct: bool,
    /// Like --uri, but give up a lost host after this time instead of 12 s. A COPY that stalls for as long fails too
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(2..=3600))]
    pub timeout: Option<u32>,
    /// Print a configuration for HAProxy on the application's host, and on standard error the string for it
    #[arg(long, group = "program", conflicts_with_all = ["member", "sessions", "direct", "timeout"])]
    pub haproxy: bool,
    /// Print a scrape configuration with which Prometheus finds all members
    #[arg(long, group = "program", conflicts_with_all = ["role", "member", "uri", "driver", "sessions", "direct", "timeout"])]
    pub prometheus: bool,
    /// HAProxy's port for the primary. The next one is for the standbys. Default: 5000
    #[arg(long, value_name = "PORT", requires = "haproxy")]
    pub listen_port: Option<u16>,
    /// The CA certificate on the host of HAProxy or Prometheus. Default: patroni-ca.crt in /etc/haproxy or /etc/prometheus
    #[arg(long, value_name = "FILE", requires = "program")]
    pub ca_file: Option<String>,
    /// The client certificate and key for HAProxy's checks, if the REST API requires one
    #[arg(long, value_name = "FILE", requires = "haproxy")]
    pub cert_file: Option<String>,
    /// A name in the certificates of all PostgreSQL servers, which the string for HAProxy then verifies
    #[arg(long, value_name = "NAME", requires = "haproxy")]
    pub server_name: Option<String>,
    /// The database in the string. Default in a URI: postgres
    #[arg(short, long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub dbname: Option<String>,
    /// The user in the string
    #[arg(short = 'U', long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub username: Option<String>,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: ReportFormat,
}

#[derive(Debug, Args)]
pub struct Explain {
    /// Cluster name. A single argument that matches no cluster is taken as a member of the configured cluster
    pub cluster_name: Option<String>,
    /// Explain this member only
    pub member_name: Option<String>,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: ReportFormat,
}

#[derive(Debug, Args)]
pub struct Doctor {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Further cluster names, with --all-clusters
    #[arg(requires = "all_clusters")]
    pub more_names: Vec<String>,
    /// Check every cluster in the namespace, or those that are named, and exit with the worst result
    #[arg(long, conflicts_with = "group")]
    pub all_clusters: bool,
    /// Also list the checks that have passed. This is the default for one cluster unless the output is a terminal
    #[arg(long)]
    pub all: bool,
    /// Warn when the cluster has fewer members
    #[arg(long, value_name = "NUMBER")]
    pub expect: Option<usize>,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: ReportFormat,
}

#[derive(Debug, Args)]
pub struct History {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: Format,
}

#[derive(Debug, Args)]
pub struct List {
    /// Cluster names. Default: the configured scope
    pub cluster_names: Vec<String>,
    /// Print one line for every cluster in the namespace, or for those that are named
    #[arg(long, conflicts_with_all = ["extended", "site", "group"])]
    pub all_clusters: bool,
    /// Show the optional columns even if they are empty: pending restart, scheduled restart and tags
    #[arg(short, long)]
    pub extended: bool,
    /// Show only the members of this site
    #[arg(long)]
    pub site: Option<String>,
    /// Print the current time above the table
    #[arg(short, long)]
    pub timestamp: bool,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: Format,
    #[command(flatten)]
    pub watch: Watch,
}

#[derive(Debug, Args)]
pub struct Topology {
    /// Cluster names. Default: the configured scope
    pub cluster_names: Vec<String>,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: ReportFormat,
    #[command(flatten)]
    pub watch: Watch,
}

#[derive(Debug, Args)]
pub struct Version {
    /// Also print the versions of this cluster's members
    pub cluster_name: Option<String>,
    /// Member names. Default: all
    pub member_names: Vec<String>,
    /// Output format
    #[arg(short, long, default_value = "pretty")]
    pub format: ReportFormat,
}

#[derive(Debug, Args)]
pub struct Wait {
    /// Cluster name. Default: the configured scope
    pub cluster_name: Option<String>,
    /// After this time, say what is missing and exit with 1. 0 checks once
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    pub timeout: u32,
}
