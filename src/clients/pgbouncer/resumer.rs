//! PAUSE has no timeout in PgBouncer. While pools are paused, a separate process therefore waits to resume them in case
//! the agent is killed or frozen. The agent terminates that process after resuming the pools.

use super::console::{self, Address, Console};
use crate::config::settings::{PgBouncer, Secret};
use crate::sys::detach::{hold, spawn_detached};
use crate::sys::{self, guarding};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::ffi::{CStr, OsStr, OsString};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The first argument that makes the binary run as a resumer.
pub const RESUMER_COMMAND: &str = "resume-pools";
/// It does not contain "patroni", so that `pkill patroni` does not match it.
const TITLE: &CStr = c"pg-pool-resumer";
/// Lets a working agent resume the pools first.
const MARGIN: Duration = Duration::from_secs(2);
/// Timeout for replacing the resumer. After it, the pause continues without one.
const START_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of attempts to reach a PgBouncer, and the pause between them.
const TRIES: usize = 30;
const RETRY: Duration = Duration::from_secs(1);

/// Passed on standard input, because it holds the password.
#[derive(Serialize, Deserialize)]
struct Order {
    delay: Duration,
    consoles: Vec<Address>,
    username: String,
    password: Option<String>,
    databases: Vec<String>,
}

/// Terminates the resumers for the `former` databases file, and starts one for the `next` settings.
pub async fn replace(former: Option<PathBuf>, next: Option<PgBouncer>) -> io::Result<()> {
    let work = tokio::task::spawn_blocking(move || {
        let words = former.as_deref().map(command_line).transpose()?;
        let file = former.map(std::path::absolute).transpose()?;
        let directory = file.as_deref().and_then(Path::parent).unwrap_or(Path::new("/"));
        let is_former = |pid| {
            let given = sys::arguments(pid);
            words.as_ref().is_some_and(|words| given.iter().map(|word| OsStr::from_bytes(word)).eq(words))
                && !sys::sees_other_directory(pid, directory)
        };
        let running: Vec<_> = sys::process_stats().into_iter().filter(|process| is_former(process.pid)).collect();
        // In this order the pools are never without a resumer.
        next.as_ref().map_or(Ok(()), start)?;
        for process in running {
            hold(process)?.map(|process| process.signal(rustix::process::Signal::KILL)).transpose()?;
        }
        Ok(())
    });
    tokio::time::timeout(START_TIMEOUT, work).await??
}

/// The databases file distinguishes the resumers of different members.
fn command_line(file: &Path) -> io::Result<[OsString; 3]> {
    let file = guarding::escape_argument(std::path::absolute(file)?.as_os_str());
    Ok([OsStr::from_bytes(TITLE.to_bytes()).to_owned(), RESUMER_COMMAND.into(), file])
}

fn start(config: &PgBouncer) -> io::Result<()> {
    let order = Order {
        delay: config.pause_timeout + config.resume_timeout + MARGIN,
        consoles: config.consoles.clone(),
        username: config.username.clone(),
        password: config.password.as_ref().map(|password| password.reveal().to_owned()),
        databases: config.databases.keys().cloned().collect(),
    };
    let [title, arguments @ ..] = command_line(&config.databases_file)?;
    let (input, mut pipe) = io::pipe()?;
    spawn_detached(Command::new("/proc/self/exe").arg0(title).args(arguments).stdin(input).stdout(Stdio::null()))?;
    pipe.write_all(&serde_json::to_vec(&order)?)
}

/// Runs as a resumer.
///
/// # Errors
/// It was not started by an agent, or a PgBouncer could not be resumed.
pub fn run_resumer() -> io::Result<()> {
    rustix::thread::set_name(TITLE)?;
    let order: Order = serde_json::from_reader(io::stdin().lock())?;
    std::thread::sleep(order.delay);
    let config = PgBouncer {
        databases: order.databases.into_iter().map(|name| (name, Secret::new(""))).collect(),
        databases_file: PathBuf::new(),
        consoles: order.consoles,
        username: order.username,
        password: order.password.map(Secret::new),
        pause_timeout: Duration::ZERO,
        resume_timeout: Duration::ZERO,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let results = runtime.block_on(join_all(config.consoles.iter().map(|address| resume(&config, address))));
    runtime.shutdown_background();
    // Written last, because standard error may be a pipe without a reader.
    if results.contains(&Ok(true)) {
        writeln!(io::stderr(), "WARNING: resumed PgBouncer, because the agent that paused it has not")?;
    }
    results.into_iter().try_for_each(|result| result.map(drop)).map_err(io::Error::other)
}

async fn resume(config: &PgBouncer, address: &Address) -> Result<bool, String> {
    let mut tries = 1;
    loop {
        match console::resume(&mut Console::new(config, address), config).await {
            Err(_) if tries < TRIES => tokio::time::sleep(RETRY).await,
            result => return result.map_err(|error| console::at(address, &error)),
        }
        tries += 1;
    }
}
