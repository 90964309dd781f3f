//! `patroni_barman`: restores a backup or switches a Barman server's configuration through pg-backup-api.

mod api;
mod known;
mod operation;

use super::log::Log;
use super::refuse;
use crate::net::{ClientTls, KeyPair};
use crate::setup::block_on;
use api::Api;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use operation::{End, Operation};
use serde_json::json;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// No command was given.
const NO_COMMAND: u8 = 255;
/// pg-backup-api is unreachable or unhealthy.
const API_NOT_OK: u8 = 254;
/// Invalid arguments.
const USAGE: u8 = 2;

/// The polling interval for a configuration switch.
const SWITCH_WAIT: Duration = Duration::from_secs(5);

/// Restore a backup or switch a server's configuration on a remote Barman host, through pg-backup-api.
#[derive(Parser)]
#[command(name = "patroni_barman", infer_long_args = true, args_override_self = true, disable_help_subcommand = true)]
#[command(after_help = "Exit codes: 254 if pg-backup-api is unreachable or unhealthy, 255 without a command; \
    each command's --help lists its own. Unknown options are ignored, because the agent adds some.")]
struct Arguments {
    /// Base address of pg-backup-api, such as http://localhost:7480
    #[arg(long, value_name = "URL")]
    api_url: String,
    /// Client certificate for TLS connections to the API
    #[arg(long, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// Private key of the client certificate, if it is in a separate file
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    key_file: Option<PathBuf>,
    /// Delay before a failed request is retried
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    retry_wait: u32,
    /// Maximum attempts per request when the response is missing or invalid
    #[arg(long, value_name = "NUMBER", default_value_t = 5)]
    max_retries: u32,
    /// Append the log to this file instead of standard error
    #[arg(long, value_name = "FILE")]
    log_file: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    Recover(Recover),
    ConfigSwitch(ConfigSwitch),
}

/// Restore a backup to this host; use it as a bootstrap or replica creation method
#[derive(Args)]
#[command(infer_long_args = true, args_override_self = true)]
#[command(
    after_help = "Exit codes: 0 if the backup was restored, 1 if the restore failed, 2 if a request to pg-backup-api failed."
)]
struct Recover {
    /// Barman server that holds the backup
    #[arg(long, value_name = "NAME")]
    barman_server: String,
    /// Backup to restore: an ID or any alias that `barman recover` accepts
    #[arg(long, value_name = "ID", default_value = "latest")]
    backup_id: String,
    /// SSH command with which Barman logs in to this host
    #[arg(long, value_name = "COMMAND", allow_hyphen_values = true)]
    ssh_command: String,
    /// Destination directory (passed by the agent)
    #[arg(long, visible_alias = "datadir", value_name = "DIR")]
    data_directory: String,
    /// Polling interval while the restore runs; increase it for large backups
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    loop_wait: u32,
}

/// Switch a Barman server's configuration model; use it as the on_role_change callback
#[derive(Args)]
#[command(infer_long_args = true, args_override_self = true)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(false))]
#[command(
    after_help = "Exit codes: 0 if the configuration was switched, 1 if this role needs no switch, 2 if the switch \
    failed, 3 if a request to pg-backup-api failed, 4 if --barman-model is empty."
)]
struct ConfigSwitch {
    /// Callback event (passed by the agent)
    #[arg(value_parser = ["on_role_change"])]
    action: String,
    /// New role of this member (passed by the agent)
    #[arg(value_parser = ["primary", "promoted", "standby_leader", "replica", "demoted"])]
    role: String,
    /// Cluster name (passed by the agent)
    cluster: String,
    /// Barman server to reconfigure
    #[arg(long, value_name = "NAME")]
    barman_server: String,
    /// Configuration model to activate
    #[arg(long, value_name = "NAME", group = "change")]
    barman_model: Option<String>,
    /// Deactivate the current model, if any
    #[arg(long, group = "change")]
    reset: bool,
    /// Role change that triggers the switch: `promoted` (to primary), `demoted` (to replica) or `always`
    #[arg(long, value_name = "WHEN", value_parser = ["promoted", "demoted", "always"])]
    switch_when: String,
}

/// Returns the exit code.
pub fn main(words: Vec<OsString>) -> u8 {
    let mut definition = Arguments::command();
    definition.build();
    let words = known::only(&definition, words);
    let matches = definition.clone().try_get_matches_from(words);
    let arguments = match matches.and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(arguments) => arguments,
        Err(error) => return refuse(&error),
    };
    let log = match Log::to(arguments.log_file.as_deref()) {
        Ok(log) => log,
        Err(reason) => {
            eprintln!("{reason:#}");
            return USAGE;
        }
    };
    let Some(command) = &arguments.command else {
        // The output may be closed.
        drop(definition.print_help());
        return NO_COMMAND;
    };
    block_on(async { Ok(run(&arguments, command, &log).await) }).unwrap_or_else(|reason| {
        log.error(reason);
        API_NOT_OK
    })
}

async fn run(arguments: &Arguments, command: &Command, log: &Log) -> u8 {
    let key_pair =
        arguments.cert_file.clone().map(|cert| KeyPair { cert, key: arguments.key_file.clone(), password: None });
    let tls = ClientTls { key_pair, ..ClientTls::default() };
    let wait = Duration::from_secs(arguments.retry_wait.into());
    let api = Api::new(&arguments.api_url, tls, wait, arguments.max_retries, log);
    if let Err(reason) = api.check().await {
        log.error(format_args!("pg-backup-api is not working: {reason}"));
        return API_NOT_OK;
    }
    match command {
        Command::Recover(recover) => recover.run(&api, log).await,
        Command::ConfigSwitch(switch) => switch.run(&api, log).await,
    }
}

impl Recover {
    async fn run(&self, api: &Api<'_>, log: &Log) -> u8 {
        let operation = Operation {
            name: "recovery",
            method: "create_recovery_operation",
            body: json!({
                "type": "recovery",
                "backup_id": self.backup_id,
                "remote_ssh_command": self.ssh_command,
                "destination_directory": self.data_directory,
            }),
            wait: Duration::from_secs(self.loop_wait.into()),
        };
        match operation.run(api, &self.barman_server, log).await {
            End::Done => 0,
            End::Failed => 1,
            End::NotAsked => 2,
        }
    }
}

impl ConfigSwitch {
    async fn run(&self, api: &Api<'_>, log: &Log) -> u8 {
        let (role, when) = (self.role.as_str(), self.switch_when.as_str());
        let wanted = match when {
            "promoted" => matches!(role, "primary" | "promoted"),
            "demoted" => matches!(role, "replica" | "demoted"),
            _ => true,
        };
        if !wanted {
            log.info(format_args!("Config switch operation was skipped (role={role}, switch_when={when})."));
            return 1;
        }
        let body = match self.barman_model.as_deref() {
            Some(model) if !model.is_empty() => json!({"type": "config_switch", "model_name": model}),
            _ if self.reset => json!({"type": "config_switch", "reset": true}),
            _ => {
                log.error("One, and only one among 'barman_model' ('') and 'reset' ('False') should be given");
                return 4;
            }
        };
        let operation =
            Operation { name: "config switch", method: "create_config_switch_operation", body, wait: SWITCH_WAIT };
        match operation.run(api, &self.barman_server, log).await {
            End::Done => 0,
            End::Failed => 2,
            End::NotAsked => 3,
        }
    }
}
