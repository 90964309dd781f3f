//! Starting programs as the right user, and killing them.

pub use super::installed::pg_bin;
pub use super::ports::free_ports;
pub use super::signal::kill;
use super::signal::{kill_all, runs};
use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A child process of the test.
pub struct Program {
    child: Child,
}

impl Program {
    /// Starts the process with stdout and stderr appended to a file.
    pub fn start(mut command: Command, log: &Path) -> Self {
        let file = File::options().create(true).append(true).open(log).unwrap();
        command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        own_session(&mut command);
        let program = format!("{command:?}");
        Self { child: command.spawn().unwrap_or_else(|e| panic!("{program}: {e}")) }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal by name. Does nothing if the process has exited.
    pub fn signal(&self, name: &str) {
        kill(name, self.child.id());
    }

    /// The exit code if the process has exited, or -1 if a signal killed it.
    pub fn ended(&mut self) -> Option<i32> {
        self.child.try_wait().unwrap().map(|status| status.code().unwrap_or(-1))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.signal("CONT");
        self.signal("KILL");
        self.child.wait().unwrap();
    }
}

/// Linux divides CPU time among sessions (autogroups), and each process of PostgreSQL has its own. In the session of the
/// test runner, all agents and DCS servers together would get as much as one backend, and miss their deadlines.
#[expect(unsafe_code, reason = "no safe interface starts a session")]
fn own_session(command: &mut Command) {
    let prepare = || {
        rustix::process::setsid()?;
        // Ctrl-C does not reach another session, so the process ends with the thread that started it.
        Ok(rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?)
    };
    // SAFETY: the closure makes two system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(prepare) };
}

/// Runs a program to completion. Returns the exit code and the combined output.
pub fn run(mut command: Command) -> (i32, String) {
    own_session(&mut command);
    let program = format!("{command:?}");
    let output = command.stdin(Stdio::null()).output().unwrap_or_else(|e| panic!("{program}: {e}"));
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    (output.status.code().unwrap_or(-1), text)
}

/// The user and group `postgres`, when we are root.
pub fn postgres_ids() -> Option<(u32, u32)> {
    if !rustix::process::geteuid().is_root() {
        return None;
    }
    let passwd = std::fs::read_to_string("/etc/passwd").unwrap();
    let line = passwd.lines().find(|l| l.starts_with("postgres:")).expect("a user postgres, since we are root");
    let mut fields = line.split(':').skip(2).map(|f| f.parse().unwrap());
    Some((fields.next().unwrap(), fields.next().unwrap()))
}

/// A command that runs as the PostgreSQL user.
pub fn as_postgres(program: &str) -> Command {
    let mut command = Command::new(program);
    if let Some((uid, gid)) = postgres_ids() {
        command.uid(uid).gid(gid).env("HOME", "/tmp").env("USER", "postgres");
    }
    for (name, _) in std::env::vars() {
        if name.starts_with("PATRONI_") || name.starts_with("PG") {
            command.env_remove(name);
        }
    }
    command.env("LC_ALL", "C.UTF-8").envs(KUBECONFIG.lock().unwrap().iter().map(|file| ("KUBECONFIG", file)));
    command
}

static KUBECONFIG: std::sync::Mutex<Option<PathBuf>> = std::sync::Mutex::new(None);

/// Sets the kubeconfig of all programs started from now on.
pub fn use_kubeconfig(file: &Path) {
    *KUBECONFIG.lock().unwrap() = Some(file.to_owned());
}

/// Makes the PostgreSQL user the owner of a directory tree.
pub fn give_to_postgres(dir: &Path) {
    if let Some((uid, gid)) = postgres_ids() {
        let status = Command::new("chown").arg("-R").arg(format!("{uid}:{gid}")).arg(dir).status().unwrap();
        assert!(status.success());
    }
}

/// Tests specify timeouts for an idle machine. The deadline adds a margin for a busy one.
pub fn deadline(seconds: u64) -> Instant {
    Instant::now() + 3 * Duration::from_secs(seconds)
}

/// Kills every process whose working directory or binary is under `dir`. Servers outlive their agents.
pub fn kill_everything_below(dir: &Path) {
    for _ in 0..50 {
        let found = processes_below(dir);
        if found.is_empty() {
            return;
        }
        stop_servers(&found);
        kill_all("KILL", &found);
    }
}

/// Unlike SIGKILL, an immediate shutdown removes the server's shared memory.
fn stop_servers(pids: &[u32]) {
    let is_postmaster = |pid: &u32| {
        let file = std::fs::read_to_string(format!("/proc/{pid}/cwd/postmaster.pid")).unwrap_or_default();
        file.lines().next() == Some(&pid.to_string())
    };
    let postmasters: Vec<u32> = pids.iter().copied().filter(is_postmaster).collect();
    kill_all("CONT", pids);
    kill_all("QUIT", &postmasters);
    let end = Instant::now() + Duration::from_secs(2);
    while postmasters.iter().any(|pid| runs(*pid)) && Instant::now() < end {
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Live processes whose working directory or binary is under `dir`.
pub fn processes_below(dir: &Path) -> Vec<u32> {
    let pattern = format!("{}*", dir.display());
    let look = |mut find: Command| {
        let words = ["/proc", "-mindepth", "2", "-maxdepth", "2", "(", "-name", "cwd", "-o", "-name", "exe", ")"];
        let output = find.args(words).args(["-lname", &pattern]).stdin(Stdio::null()).stderr(Stdio::null()).output();
        let text = String::from_utf8_lossy(&output.unwrap().stdout).into_owned();
        text.lines().filter_map(|path| path.split('/').nth(2)?.parse().ok()).collect::<Vec<u32>>()
    };
    // In a container, root cannot read these links for processes of other users.
    let mut found = look(as_postgres("find"));
    if rustix::process::geteuid().is_root() {
        found.extend(look(Command::new("find")));
    }
    found.sort_unstable();
    found.dedup();
    found.retain(|pid| *pid != std::process::id() && !is_zombie(*pid));
    found
}

fn is_zombie(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(')').is_some_and(|(_, rest)| rest.trim_start().starts_with('Z'))
}

/// The last lines of a file.
pub fn tail(file: &Path, lines: usize) -> String {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let mut all: Vec<&str> = text.lines().collect();
    // The lines of idle cycles would push the cause of a failure out of the tail.
    all.dedup_by(|line, previous| line.contains("no action") && previous.contains("no action"));
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// Fails the test if one of these logs of agents reports a violated invariant.
pub fn check_invariants(logs: impl IntoIterator<Item = impl AsRef<Path>>) {
    for log in logs.into_iter().filter(|_| !std::thread::panicking()) {
        let text = std::fs::read(log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        assert_eq!(text.lines().find(|line| line.contains("violates an invariant")), None);
    }
}

/// The commands that a program's `--help` lists. Options begin with a hyphen, and continuation lines with more spaces.
pub fn commands_in(help: &str) -> Vec<&str> {
    let entries = help.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    entries.filter(|name| name.starts_with(|c: char| c.is_ascii_lowercase())).collect()
}
