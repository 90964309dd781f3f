//! `postgresql`, in each role, and `bootstrap`.

use super::{Secret, Settings};
use indexmap::IndexMap;
use serde_json::{Map, Value};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// `bootstrap`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Bootstrap {
    /// The initial dynamic configuration.
    pub dcs: Map<String, Value>,
    /// Option names and values (`None`: a flag), in order, without the rejected ones.
    pub initdb: Vec<(String, Option<String>)>,
    /// `None` for initdb.
    pub method: Option<CustomMethod>,
    /// Lines appended to the `pg_hba.conf` of a new cluster.
    pub pg_hba: Vec<String>,
    /// The command in `post_bootstrap` or `post_init`.
    pub post_bootstrap: Option<String>,
    /// Whether `users` is set. It has no effect, and the agent logs that at bootstrap.
    pub users: bool,
    /// `check_repository` is off.
    pub skips_repository_check: bool,
}

/// A custom bootstrap or replica creation method: its section as written.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CustomMethod {
    pub name: String,
    /// The method's section: `command`, `no_params`, `no_leader`, `keep_data`, `recovery_conf` and custom keys.
    pub options: Map<String, Value>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Postgresql {
    /// The hosts of `listen`, comma-separated.
    pub listen_addresses: String,
    /// Port of `listen`.
    pub port: u16,
    /// The `host:port` that other members use.
    pub connect_address: String,
    pub proxy_address: Option<String>,
    pub data_dir: PathBuf,
    /// Defaults to the data directory.
    pub config_dir: PathBuf,
    /// The name of the configuration file without `.conf`.
    pub config_base_name: String,
    /// `None`: search `PATH`.
    pub bin_dir: Option<PathBuf>,
    /// The directory of any major version, with `{version}` for its number.
    pub bin_dir_template: Option<String>,
    /// Maps a binary's standard name to its installed name.
    pub bin_name: IndexMap<String, String>,
    pub pgpass: Option<PathBuf>,
    pub database: String,
    pub superuser: PgUser,
    pub replication: PgUser,
    /// `None`: use the superuser.
    pub rewind: Option<PgUser>,
    /// The merged parameters, including the controlled ones, with values in PostgreSQL's syntax.
    pub parameters: IndexMap<String, String>,
    /// `None`: the file is left unchanged.
    pub pg_hba: Option<Vec<String>>,
    pub pg_ident: Option<Vec<String>>,
    pub pg_hosts: Option<Vec<String>>,
    /// Included instead of `postgresql.base.conf`.
    pub custom_conf: Option<String>,
    pub recovery_conf: IndexMap<String, String>,
    /// Maps an event to its command.
    pub callbacks: IndexMap<String, String>,
    /// The methods in order, each with its section; `basebackup` by default. A standby cluster uses the list in
    /// `standby_cluster`. A section given as a list of options becomes a map in which flags are null.
    pub create_replica_methods: Vec<CustomMethod>,
    /// pg_basebackup options (`None`: a flag), in order, without the rejected ones. Set even if `basebackup` is not in
    /// `create_replica_methods`.
    pub basebackup: Vec<(String, Option<String>)>,
    /// pg_rewind options, in the same form.
    pub rewind_options: Vec<(String, Option<String>)>,
    pub pg_ctl_timeout: Duration,
    pub use_unix_socket: bool,
    pub use_unix_socket_repl: bool,
    pub before_stop: Option<String>,
    pub pre_promote: Option<String>,
    pub post_upgrade: Option<String>,
    pub krbsrvname: Option<String>,
    /// Role-specific overrides such as `parameters_primary`.
    pub by_role: ByRole,
}

/// A user in `postgresql.authentication`, with its connection options.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PgUser {
    /// Optional for the superuser, where it defaults to the operating system user.
    pub username: Option<String>,
    pub password: Option<Secret>,
    /// libpq keywords: sslmode, sslkey, sslcert, sslpassword, sslrootcert, sslcrl, sslcrldir, gssencmode,
    /// channel_binding, sslnegotiation.
    pub options: IndexMap<String, String>,
}

/// A role that keys can be set for. A promoted server counts as a primary, a demoted one as a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PgRole {
    /// `*_primary`.
    Primary,
    /// `*_replica`.
    Replica,
    /// `*_standby_leader`.
    StandbyLeader,
}

/// The complete settings that replace the common ones in one role.
#[derive(Clone, Debug, PartialEq)]
pub struct RoleSettings {
    pub parameters: IndexMap<String, String>,
    pub recovery_conf: IndexMap<String, String>,
    pub pg_hba: Option<Vec<String>>,
    pub pg_ident: Option<Vec<String>>,
    pub pg_hosts: Option<Vec<String>>,
}

/// The settings of each role that has overrides.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ByRole {
    pub primary: Option<RoleSettings>,
    pub replica: Option<RoleSettings>,
    pub standby_leader: Option<RoleSettings>,
}

impl ByRole {
    fn of(&self, role: PgRole) -> Option<&RoleSettings> {
        match role {
            PgRole::Primary => self.primary.as_ref(),
            PgRole::Replica => self.replica.as_ref(),
            PgRole::StandbyLeader => self.standby_leader.as_ref(),
        }
    }
}

impl Settings {
    /// The settings for a role; `None`: the server has no role.
    #[must_use]
    pub fn in_role(self: &Arc<Self>, role: Option<PgRole>) -> Arc<Self> {
        let Some(own) = role.and_then(|role| self.postgresql.by_role.of(role)).cloned() else {
            return Arc::clone(self);
        };
        let RoleSettings { parameters, recovery_conf, pg_hba, pg_ident, pg_hosts } = own;
        let common = self.postgresql.clone();
        let mut postgresql = Postgresql { parameters, recovery_conf, pg_hba, pg_ident, pg_hosts, ..common };
        // The checkup of a standby compares its rules with those of a primary.
        let Postgresql { parameters, recovery_conf, pg_hba, pg_ident, pg_hosts, .. } = common;
        postgresql.by_role.primary.get_or_insert(RoleSettings {
            parameters,
            recovery_conf,
            pg_hba,
            pg_ident,
            pg_hosts,
        });
        Arc::new(Self { postgresql, ..Self::clone(self) })
    }
}
