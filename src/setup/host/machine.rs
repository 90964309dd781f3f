//! The host as `init` and `join` find it: its name, the agent's user, and what an earlier run has left.

use super::args::HostArguments;
use crate::cluster::membership::Certificate;
use crate::config::membership::directory;
use crate::membership::join::{is_host, is_name};
use crate::membership::{self, OwnFiles, Stage, State, pki};
use crate::sys::{self, Account};
use anyhow::{Context as _, Error, Result, anyhow, bail};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The agent's user if root runs the command.
pub const SERVICE_USER: &str = "postgres";
pub const SERVICE_HOME: &str = "/var/lib/postgresql";
/// The key of a `join` that has not finished.
pub const PENDING_KEY: &str = "join.key";

pub struct Machine<'a> {
    pub args: &'a HostArguments,
    pub name: String,
    /// The agent's user.
    pub user: String,
    /// `None` if that is the current user, or does not exist yet.
    pub account: Option<Account>,
    pub home: PathBuf,
    pub dir: PathBuf,
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().to_ascii_lowercase()
}

pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

impl<'a> Machine<'a> {
    pub fn new(args: &'a HostArguments) -> Result<Self> {
        let name = args.member.clone().unwrap_or_else(|| host_name().split('.').next().unwrap_or_default().to_owned());
        if !is_name(&name) {
            bail!("the host name '{name}' cannot be a member's name; give one with --member");
        }
        let user = if is_root() { Some(SERVICE_USER.to_owned()) } else { sys::user_name() };
        let user =
            user.filter(|user| is_name(user)).context("the current user has no usable name; run this as root")?;
        let home = sys::home(&user).or_else(|| std::env::home_dir().filter(|_| !is_root()));
        let home = home.unwrap_or_else(|| SERVICE_HOME.into());
        let dir = args.dir.clone().or_else(|| directory(&args.config)).unwrap_or_else(|| home.join("patroni"));
        let folder = args.config.ancestors().skip(1).find(|folder| folder.exists());
        if !args.config.exists()
            && !args.dry_run
            && folder.is_some_and(|folder| !may(folder, rustix::fs::Access::WRITE_OK))
        {
            bail!("{user} cannot write {}; use sudo, or --config", args.config.display());
        }
        // The agent's user must be able to enter the directories that root creates.
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        let machine = Self { args, name, account: sys::account(&user).filter(|_| is_root()), user, home, dir };
        match folder
            .filter(|folder| machine.as_user(|| Ok(may(folder, rustix::fs::Access::EXEC_OK))).is_ok_and(|may| !may))
        {
            Some(folder) => {
                Err(anyhow!("{} cannot enter {}; allow that, or use --config", machine.user, folder.display()))
            }
            None => Ok(machine),
        }
    }

    /// Runs `work` with the rights of the agent's user.
    pub fn as_user<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        match self.account {
            Some(account) => sys::run_as(&self.user, account, work).with_context(|| format!("user {}", self.user))?,
            None => work(),
        }
    }

    pub fn require_user(&self) -> Result<()> {
        match is_root() && self.account.is_none() {
            true => Err(anyhow!("the user {SERVICE_USER} does not exist; install PostgreSQL first")),
            false => Ok(()),
        }
    }

    /// The host's names for certificates.
    pub fn host_names(&self) -> Vec<String> {
        let mut names = vec![self.name.to_ascii_lowercase(), host_name()];
        names.retain(|name| is_host(name));
        names.dedup();
        names
    }

    /// The state, if an earlier run has written all files.
    pub fn completed(&self) -> Result<Option<State>> {
        let (dir, config) = (self.dir.display(), self.args.config.display());
        let state = self.as_user(|| State::load(&self.dir).map_err(Error::from))?;
        match (state, self.args.config.symlink_metadata().is_ok()) {
            (Some(state), _) if state.stage == Stage::Removed => {
                Err(anyhow!("this host was removed from {}. To use it again, run `patroni leave` first", state.scope))
            }
            (Some(state), true) if directory(&self.args.config).as_ref() == Some(&self.dir) => Ok(Some(state)),
            (_, true) => Err(anyhow!("{config} exists and is not overwritten; move it away, or use --config")),
            (Some(state), false) if state.stage == Stage::Started => Err(anyhow!(
                "{dir} belongs to the member {} of {}, but {config} is missing; restore it, or use --config or --dir",
                state.name,
                state.scope
            )),
            (Some(_), false) => Ok(None),
            (None, false) => {
                let is_foreign = |name: &String| name != PENDING_KEY && !name.ends_with(".tmp");
                match entries(&self.dir)?.iter().any(is_foreign) {
                    true => Err(anyhow!("{dir} is not empty; choose another directory with --dir")),
                    false => Ok(None),
                }
            }
        }
    }

    /// The data directory for a new server.
    pub fn empty_data_dir(&self, scope: &str) -> Result<PathBuf> {
        let dir = self.args.data_dir.clone().unwrap_or_else(|| self.home.join(scope).join("data"));
        if self.dir.starts_with(&dir) || self.args.config.starts_with(&dir) {
            bail!("--dir and --config must be outside the data directory, which a new copy replaces");
        }
        match entries(&dir)?.is_empty() {
            true => Ok(dir),
            false => Err(anyhow!(
                "the data directory {} is not empty; choose an empty or new one with --data-dir",
                dir.display()
            )),
        }
    }

    /// The operator's files and certificate, if given and usable for this address.
    pub fn own_files(&self, address: &str) -> Result<Option<(OwnFiles, Certificate, String)>> {
        let (Some(cert), Some(key), Some(ca)) = (&self.args.cert_file, &self.args.key_file, &self.args.ca_file) else {
            return Ok(None);
        };
        let read = |file: &PathBuf| {
            self.as_user(|| membership::read(file).map_err(|error| anyhow!("{error:#}; {} must be able to", self.user)))
        };
        let invalid = |error| anyhow!("{}: {error:#}", cert.display());
        let chain = pki::certificates(&read(cert)?).map_err(invalid)?;
        pki::verify(&chain, &read(ca)?, address).map_err(invalid)?;
        if !pki::fits(&read(key)?, &chain) {
            bail!("{} is encrypted, or is not the key of {}", key.display(), cert.display());
        }
        // PostgreSQL's rule.
        if key.metadata().is_ok_and(|meta| meta.mode() & if meta.uid() == 0 { 0o037 } else { 0o077 } != 0) {
            bail!("others can read {0}; run: chown {1} {0}; chmod 600 {0}", key.display(), self.user);
        }
        let files = OwnFiles { cert: cert.clone(), key: key.clone(), ca: ca.clone() };
        Ok(Some((files, pki::describe(&chain).map_err(invalid)?, chain)))
    }
}

pub fn may(path: &Path, access: rustix::fs::Access) -> bool {
    rustix::fs::access(path, access).is_ok()
}

/// Empty if the directory does not exist.
fn entries(dir: &Path) -> Result<Vec<String>> {
    match std::fs::read_dir(dir) {
        Ok(entries) => Ok(entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(anyhow!("cannot read the directory {}: {error:#}", dir.display())),
    }
}
