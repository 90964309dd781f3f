//! `patronictl --url`: the commands read the cluster through GET /state instead of the DCS, and change it only through
//! the routes that check a login's role.

mod members;
mod store;

use super::CtlError;
use super::args::{Cli, Command};
use super::backup_args::BackupAction;
use super::console::Console;
use super::context::{Setup, store_error};
use super::error::{ON_A_MEMBER, unencrypted};
use crate::clock::Clock;
use crate::cluster::membership::API_PORT;
use crate::config::Remote;
use crate::config::read_text;
use crate::config::settings::{BasicAuth, Ctl, Secret};
use crate::net::member_http::command_options;
use crate::net::{HttpClient, HttpOptions};
use crate::types::address::api_address;
use members::Members;
use std::sync::Arc;
use std::time::Duration;

const PASSWORD_VARIABLE: &str = "PATRONICTL_PASSWORD";
const POLL: Duration = Duration::from_millis(500);

/// Whether the command sends a request that needs a login. `None`: it needs the DCS.
fn needs_login(command: &Command) -> Option<bool> {
    match command {
        Command::List(args) => (!args.all_clusters).then_some(false),
        Command::Topology(_)
        | Command::History(_)
        | Command::Incidents(_)
        | Command::Explain(_)
        | Command::Wait(_)
        | Command::Dsn(_)
        | Command::ShowConfig(_)
        | Command::Version(_)
        | Command::Completion(_) => Some(false),
        Command::Operation(args) => Some(args.abort || args.commit_alone),
        Command::Resume(args) => (!args.primary_is_off).then_some(true),
        Command::Backup(args) => {
            matches!(args.action, BackupAction::List | BackupAction::Now | BackupAction::Verify).then_some(true)
        }
        Command::Switchover(_)
        | Command::Failover(_)
        | Command::Restart(_)
        | Command::Reload(_)
        | Command::Reinit(_)
        | Command::Pause(_)
        | Command::Audit(_) => Some(true),
        Command::Doctor(_)
        | Command::EditConfig(_)
        | Command::Flush(_)
        | Command::Harden(_)
        | Command::Login(_)
        | Command::Member(_)
        | Command::Query(_)
        | Command::Raft(_)
        | Command::DemoteCluster(_)
        | Command::PromoteCluster(_)
        | Command::Remove(_)
        | Command::Restore(_)
        | Command::Rotate(_)
        | Command::Sessions(_)
        | Command::SwitchCluster(_)
        | Command::Token(_)
        | Command::Upgrade(_) => None,
    }
}

/// Finds the cluster, and replaces the DCS in `setup` with its members.
///
/// # Errors
/// The command needs the DCS, the password cannot be sent safely, or no member responds.
pub async fn connect(cli: &Cli, setup: Setup, remote: &Remote, console: &mut Console) -> Result<Setup, CtlError> {
    let needs_login =
        needs_login(&cli.command).ok_or_else(|| CtlError::message(format!("this command {ON_A_MEMBER}")))?;
    let urls = urls(remote, &setup.ctl)?;
    let login = remote.login.as_ref().filter(|_| needs_login);
    if let Some(url) = urls.iter().find(|url| login.is_some() && !setup.ctl.insecure && !url.starts_with("https:")) {
        return Err(CtlError::message(unencrypted(url)));
    }
    if matches!(&cli.command, Command::Version(args) if args.cluster_name.is_none()) {
        return Ok(setup);
    }
    let http = HttpClient::new(HttpOptions { basic_auth: None, ..command_options(&setup.ctl) }).keeping_connections();
    let members = Arc::new(Members::new(urls, http));
    // `wait` is for clusters that are still starting.
    let patience = if let Command::Wait(args) = &cli.command { args.timeout } else { 0 };
    let (clock, time_limit) = (Clock::system(), setup.time_limit);
    let deadline = clock.mono() + Duration::from_secs(patience.into());
    let state = loop {
        match members.identify(time_limit).await {
            Err(CtlError::StoreSilent(_)) if clock.mono() < deadline => tokio::time::sleep(POLL).await,
            result => break result?,
        }
    };
    let with_password = |login: &String| {
        let password = Secret::new(password(remote, login, console)?);
        Ok::<_, CtlError>(BasicAuth { username: login.clone(), password })
    };
    // Never the configuration's own password, which may be that of another cluster.
    let ctl = Ctl { authentication: login.map(with_password).transpose()?, ..setup.ctl };
    let (of_store, unavailable) = (Arc::clone(&members), || CtlError::message(format!("this {ON_A_MEMBER}")));
    Ok(Setup {
        scope: setup.scope.or(Some(state.scope)),
        name: None,
        is_remote: true,
        is_recoverable: false,
        extent: super::setup::extent(cli, state.group),
        ctl,
        open: Box::new(move |scope, group| Ok(Arc::new(store::ReadOnly::new(Arc::clone(&of_store), scope, group)))),
        groups: Box::new(move |scope| {
            let (members, scope) = (Arc::clone(&members), scope.to_owned());
            Box::pin(async move {
                let state = members.read(&scope, time_limit).await.map_err(store_error)?;
                let all = state.groups.into_iter().chain(state.group.map(|own| (own, state.cluster)));
                Ok(all.map(|(group, cluster)| (group, cluster.into_cluster())).collect())
            })
        }),
        clusters: Box::new(move |_| Box::pin(async move { Err(unavailable()) })),
        nodes: Box::new(move || Err(unavailable())),
        ..setup
    })
}

fn urls(remote: &Remote, ctl: &Ctl) -> Result<Vec<String>, CtlError> {
    let scheme = if ctl.cacert.is_some() { "https" } else { "http" };
    let url = |text: &str| match api_address(text, API_PORT) {
        Ok(url) if url.contains("://") => Ok(url),
        Ok(address) => Ok(format!("{scheme}://{address}")),
        Err(reason) => Err(CtlError::Usage(format!(
            "Invalid value for '--url': '{}': {reason}.",
            crate::types::secrets::mask(text)
        ))),
    };
    remote.urls.iter().flat_map(|list| list.split(',')).map(url).collect()
}

fn password(remote: &Remote, login: &str, console: &mut Console) -> Result<String, CtlError> {
    let from_variable = std::env::var(PASSWORD_VARIABLE).ok().filter(|text| !text.is_empty());
    let text = match (&remote.password_file, from_variable) {
        (Some(file), _) => {
            let text = std::fs::File::open(file).map_err(|error| error.to_string()).and_then(read_text);
            text.map_err(|reason| CtlError::message(format!("the password file {}: {reason}", file.display())))?
        }
        (None, Some(text)) => text,
        (None, None) => console.prompt_hidden(&format!("Password of {login}")).map_err(|error| match error {
            CtlError::Aborted => {
                CtlError::message(format!("{login} needs a password; set {PASSWORD_VARIABLE}, or give --password-file"))
            }
            other => other,
        })?,
    };
    Ok(text.trim().to_owned())
}
