//! Starts the agent through systemd, or prints the command.

use super::machine::{Machine, SERVICE_HOME, SERVICE_USER, is_root, may};
use super::{block_on, files, say};
use crate::config::membership::CONFIG_FILE;
use crate::sys;
use anyhow::{Context as _, Result, anyhow, bail};
use std::path::{Path, PathBuf};
use std::time::Duration;

const UNIT: &str = include_str!("../../../deploy/systemd/patroni.service");
const UNIT_PROGRAM: &str = "ExecStart=/usr/local/bin/patroni";
const NEEDRESTART: &str = include_str!("../../../deploy/systemd/needrestart.conf");
const NEEDRESTART_FILE: &str = "/etc/needrestart/conf.d/patroni.conf";
/// In systemd's order of precedence.
pub const UNIT_FILES: [&str; 3] = [
    "/etc/systemd/system/patroni.service",
    "/usr/lib/systemd/system/patroni.service",
    "/lib/systemd/system/patroni.service",
];
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// How the agent is started.
pub enum Service {
    /// The operator runs this command.
    Manual(String),
    /// There is no unit yet; this is its text.
    NewUnit(String),
    /// The installed unit reads this configuration file.
    Installed(PathBuf),
}

/// For a shell.
pub fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    shlex::try_quote(&text).map_or_else(|_| text.to_string(), Into::into)
}

/// A unit of `deploy/systemd` for this program, without its instructions.
pub fn unit_text(unit: &str, program: &Path) -> Result<String> {
    let word = sys::unit::program_word(program).with_context(|| {
        format!("systemd cannot run a program at {}; install it in /usr/local/bin", quoted(program))
    })?;
    let body = unit.split_once("\n\n").map_or(unit, |(_, body)| body);
    Ok(body.replace(UNIT_PROGRAM, &format!("ExecStart={word}")))
}

impl Service {
    pub fn plan(machine: &Machine<'_>) -> Result<Self> {
        let program = std::env::current_exe().context("cannot find this program")?;
        if machine.as_user(|| Ok(may(&program, rustix::fs::Access::EXEC_OK))).is_ok_and(|may| !may) {
            bail!("{} cannot run {}; install it in /usr/local/bin", machine.user, program.display());
        }
        let has_systemd = is_root() && Path::new("/run/systemd/system").is_dir();
        if machine.args.no_start || !has_systemd || machine.args.config != Path::new(CONFIG_FILE) {
            let user = if is_root() { format!("runuser -u {} -- ", machine.user) } else { String::new() };
            return Ok(Self::Manual(format!("{user}{} {}", quoted(&program), quoted(&machine.args.config))));
        }
        let Some((file, unit)) = UNIT_FILES.iter().find_map(|file| Some((file, std::fs::read_to_string(file).ok()?)))
        else {
            return unit_text(UNIT, &program).map(Self::NewUnit);
        };
        let command = unit.lines().filter_map(|line| line.strip_prefix("ExecStart=")).next_back();
        let command = command.and_then(|line| shlex::split(&line.replace("%%", "%")));
        let is_same = |one: &str, other: &Path| Path::new(one).canonicalize().is_ok_and(|one| one == other);
        match command.as_deref() {
            Some([runs, config]) if is_same(runs, &program) => {
                let is_link = std::fs::read_link(config).is_ok_and(|target| target == Path::new(CONFIG_FILE));
                match config == CONFIG_FILE || is_link || Path::new(config).symlink_metadata().is_err() {
                    true => Ok(Self::Installed(config.into())),
                    false => Err(anyhow!("the patroni service has a configuration, {config}; move it away first")),
                }
            }
            _ => Err(anyhow!("{file} is masked or does not run {}; remove it, or use --no-start", program.display())),
        }
    }

    /// For `--dry-run`.
    pub fn steps(&self) -> Vec<String> {
        let start = "enable and start patroni.service".to_owned();
        match self {
            Self::Manual(command) => vec![format!("leave it to you to run: {command}")],
            Self::NewUnit(_) => {
                let files = missing_needrestart_file().into_iter().chain([Path::new(UNIT_FILES[0])]);
                files.map(|file| format!("write {}", file.display())).chain([start]).collect()
            }
            Self::Installed(config) if config == Path::new(CONFIG_FILE) => vec![start],
            Self::Installed(config) => vec![format!("link {} to {CONFIG_FILE}", config.display()), start],
        }
    }

    /// Returns whether it changed anything.
    pub fn start(&self) -> Result<bool> {
        match self {
            Self::Manual(command) => {
                say(format!("Start the agent, unless it is running:\n  {command}"));
                return Ok(false);
            }
            Self::NewUnit(text) => {
                if let Some(file) = missing_needrestart_file() {
                    files::create(file, NEEDRESTART.as_bytes(), 0o644, None)?;
                }
                files::create(Path::new(UNIT_FILES[0]), text.as_bytes(), 0o644, None)?;
            }
            // The unit of the Debian package reads config.yml, as that of Python Patroni does.
            Self::Installed(config) if config.symlink_metadata().is_err() => {
                let linked = std::os::unix::fs::symlink(CONFIG_FILE, config);
                linked.with_context(|| format!("cannot create {}", config.display()))?;
            }
            Self::Installed(_) if is_enabled_and_active("patroni") => return Ok(false),
            Self::Installed(_) => {}
        }
        run("systemctl", &["daemon-reload"])?;
        run("systemctl", &["enable", "patroni"])?;
        run("systemctl", &["start", "--no-block", "patroni"])?;
        say("Started patroni.service");
        Ok(true)
    }

    /// Runs `systemctl` on the unit, if there is one.
    pub fn control(&self, verb: &str) -> Result<()> {
        if matches!(self, Self::Installed(_)) { run("systemctl", &[verb, "patroni"]) } else { Ok(()) }
    }

    /// The file with the variables of the agent and of its server.
    pub fn environment_file(&self) -> Option<String> {
        let unit = match self {
            Self::Manual(_) => return None,
            Self::NewUnit(text) => text.clone(),
            Self::Installed(_) => UNIT_FILES.iter().find_map(|file| std::fs::read_to_string(file).ok())?,
        };
        unit.lines().find_map(|line| Some(line.strip_prefix("EnvironmentFile=")?.trim_start_matches('-').to_owned()))
    }

    /// Where to look if the agent does not get ready.
    pub fn log(&self) -> &'static str {
        if matches!(self, Self::Manual(_)) { "the agent's output" } else { "`journalctl -u patroni`" }
    }
}

/// `None` if needrestart is not installed, or has the file already.
fn missing_needrestart_file() -> Option<&'static Path> {
    Some(Path::new(NEEDRESTART_FILE)).filter(|file| file.parent().is_some_and(Path::is_dir) && !file.exists())
}

pub fn is_enabled_and_active(unit: &str) -> bool {
    ["is-enabled", "is-active"].into_iter().all(|verb| run("systemctl", &[verb, unit]).is_ok())
}

/// A witness needs no PostgreSQL package, which would have created the user.
pub fn create_user(machine: &mut Machine<'_>) -> Result<()> {
    if machine.require_user().is_err() {
        run("useradd", &["--system", "--user-group", "--home-dir", SERVICE_HOME, SERVICE_USER])?;
        say(format!("Created the user {SERVICE_USER}"));
        machine.account = sys::account(SERVICE_USER);
    }
    machine.require_user()
}

pub fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let failed = |reason: &str| format!("`{program} {}` failed: {}", arguments.join(" "), reason.trim());
    block_on(async {
        let output =
            sys::output(tokio::process::Command::new(sys::system_program(program)).args(arguments), TIMEOUT).await;
        let output = output.map_err(|error| anyhow!(failed(&error.to_string())))?;
        output.status.success().then_some(()).with_context(|| failed(&String::from_utf8_lossy(&output.stderr)))
    })
}
