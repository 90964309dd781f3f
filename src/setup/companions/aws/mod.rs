//! `patroni_aws`: tags the EC2 instance and its volumes with the member's role.

mod context;
mod credentials;
mod ec2;
mod endpoint;
mod metadata;
mod variables;
mod xml;

use super::log::Log;
use super::refuse;
use crate::clock::Clock;
use crate::net::{ClientTls, HttpClient, HttpOptions};
use crate::setup::block_on;
use clap::Parser;
use ec2::Ec2;
use metadata::{Instance, Metadata};
use std::ffi::OsString;
use std::time::Duration;
use variables::Variables;

/// The exit code for invalid arguments or missing credentials.
const FAILED: u8 = 1;

/// How long each tagging step is retried.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The first retry delay; it doubles with each attempt.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// Tag this EC2 instance with the member's role, and its volumes with role, cluster and instance. Use it as the
/// on_start, on_stop and on_role_change callback.
#[derive(Parser)]
#[command(
    name = "patroni_aws",
    after_help = "Exit codes: 0 even if this is not an EC2 instance or tagging failed (see the log), \
    1 for invalid arguments or missing credentials.\n\n\
    The instance needs the permissions ec2:CreateTags and ec2:DescribeVolumes. Credentials come from AWS_ACCESS_KEY_ID and \
    AWS_SECRET_ACCESS_KEY, a web identity, the files credentials and config in ~/.aws, the container, or the instance's role."
)]
struct Arguments {
    /// Callback event (passed by the agent)
    #[arg(value_parser = ["on_start", "on_stop", "on_role_change"])]
    action: String,
    /// Member role (passed by the agent)
    role: String,
    /// Cluster name (passed by the agent)
    #[arg(value_name = "NAME")]
    cluster: String,
}

/// Returns the exit code.
pub fn main(words: Vec<OsString>) -> u8 {
    let name = words.first().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let arguments = match Arguments::try_parse_from(words) {
        Ok(arguments) => arguments,
        Err(error) if !error.use_stderr() => return refuse(&error),
        Err(_) => {
            eprintln!("Usage: {name} action role name");
            return FAILED;
        }
    };
    let log = Log::standard_error();
    let variables = Variables::of_process();
    let Err(error) = block_on(run(&arguments, &variables, &log)) else { return 0 };
    log.error(format_args!("{error:#}"));
    FAILED
}

/// The error is a log message.
async fn run(arguments: &Arguments, variables: &Variables, log: &Log) -> anyhow::Result<()> {
    let ca_file = variables.get("AWS_CA_BUNDLE").map(Into::into);
    let client = HttpClient::new(HttpOptions { tls: ClientTls { ca_file, ..ClientTls::default() }, basic_auth: None });
    let client = std::sync::Arc::new(client);
    let context = context::context(variables, &client);
    let mut metadata = Metadata::new(variables, &client);
    let instance = match metadata.instance().await {
        Ok(instance) => instance,
        Err(reason) => {
            log.error(reason);
            return Ok(());
        }
    };
    let credentials = credentials::find(variables, &context, &mut metadata, &instance.region, log).await?;
    let ec2 = Ec2::new(&context, variables, &instance.region, credentials)?;
    if !(tag_instance(&ec2, &instance, arguments, log).await && tag_volumes(&ec2, &instance, arguments, log).await) {
        log.warning(format_args!(
            "Unable to communicate to AWS when setting tags for the EC2 instance {} and attached EBS volumes",
            instance.id
        ));
    }
    Ok(())
}

async fn tag_instance(ec2: &Ec2<'_>, instance: &Instance, arguments: &Arguments, log: &Log) -> bool {
    retry(log, async || ec2.create_tags(std::slice::from_ref(&instance.id), &[("Role", &arguments.role)]).await).await
}

async fn tag_volumes(ec2: &Ec2<'_>, instance: &Instance, arguments: &Arguments, log: &Log) -> bool {
    let name = format!("spilo_{}", arguments.cluster);
    let tags = [("Name", name.as_str()), ("Role", &arguments.role), ("Instance", &instance.id)];
    let tag = async || {
        let volumes = ec2.volumes_of(&instance.id).await?;
        if volumes.is_empty() { Ok(()) } else { ec2.create_tags(&volumes, &tags).await }
    };
    retry(log, tag).await
}

/// Retries until success or timeout. An error is logged only if it differs from the previous one.
async fn retry(log: &Log, act: impl AsyncFn() -> anyhow::Result<()>) -> bool {
    let clock = Clock::system();
    let end = clock.mono() + TIMEOUT;
    let (mut pause, mut logged) = (FIRST_PAUSE, String::new());
    loop {
        let Err(reason) = act().await.map_err(|error| format!("{error:#}")) else { return true };
        if reason != logged {
            log.warning(&reason);
            logged = reason;
        }
        if clock.mono() + pause >= end {
            return false;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}
