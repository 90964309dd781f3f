//! The fence against a real server: if a lease is not renewed, no server process is left when it expires.

use patroni::clock::Clock;
use patroni::cluster::Postmaster;
use patroni::fencing::{Fence, Fencing};
use patroni::sys;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const TTL: Duration = Duration::from_secs(20);

/// A command that runs as an unprivileged user, as PostgreSQL requires.
fn as_postgres(program: &Path) -> Command {
    let mut command = if rustix::process::geteuid().is_root() {
        let mut command = Command::new("runuser");
        command.args(["-u", "postgres", "--"]).arg(program);
        command
    } else {
        Command::new(program)
    };
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).current_dir("/tmp");
    command
}

/// A primary that listens only on a Unix socket.
struct Server {
    dir: tempfile::TempDir,
    bin: PathBuf,
    clients: Vec<Child>,
}

impl Server {
    fn start() -> Self {
        let bin = crate::common::installed::pg_bin();
        let dir = tempfile::tempdir().unwrap();
        if rustix::process::geteuid().is_root() {
            assert!(Command::new("chown").arg("postgres").arg(dir.path()).status().unwrap().success());
        }
        let server = Self { dir, bin, clients: Vec::new() };
        let initdb = as_postgres(&server.bin.join("initdb"))
            .args(["-N", "-A", "trust", "-U", "postgres", "-D"])
            .arg(server.data())
            .status();
        assert!(initdb.unwrap().success());
        let options = format!("-c listen_addresses='' -k {} -c fsync=off", server.dir.path().display());
        let mut start = as_postgres(&server.bin.join("pg_ctl"));
        start
            .args(["-w", "-D"])
            .arg(server.data())
            .args(["-o", &options, "-l"])
            .arg(server.dir.path().join("log"))
            .arg("start");
        assert!(start.status().unwrap().success());
        server
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn postmaster(&self) -> Postmaster {
        let file = std::fs::read_to_string(self.data().join("postmaster.pid")).unwrap();
        let pid = file.lines().next().unwrap().parse().unwrap();
        Postmaster { pid, start_ticks: sys::stat(pid).unwrap().start_ticks }
    }

    /// Starts a client that commits in an endless loop. Returns its backend.
    fn busy(&mut self) -> i32 {
        let before = self.backends();
        let sql = "DO $$ BEGIN LOOP INSERT INTO t VALUES (1); COMMIT; END LOOP; END $$";
        let mut psql = as_postgres(&self.bin.join("psql"));
        psql.arg("-h").arg(self.dir.path()).args([
            "-U",
            "postgres",
            "-d",
            "postgres",
            "-c",
            "CREATE TABLE IF NOT EXISTS t(x int)",
            "-c",
            sql,
        ]);
        self.clients.push(psql.spawn().unwrap());
        let end = Instant::now() + Duration::from_secs(20);
        loop {
            assert!(Instant::now() < end, "no backend");
            if let Some(new) = self.backends().into_iter().find(|pid| !before.contains(pid)) {
                return new;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Backends that run a DO statement.
    fn backends(&self) -> Vec<i32> {
        let runs_do = |pid: &i32| sys::command_line(*pid).is_some_and(|title| title.ends_with(" DO"));
        self.processes().into_iter().filter(runs_do).collect()
    }

    fn processes(&self) -> Vec<i32> {
        sys::server_processes(&self.data(), "postgres", None).iter().map(|p| p.pid).collect()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        for pid in self.processes() {
            let pid = rustix::process::Pid::from_raw(pid).unwrap();
            rustix::process::kill_process(pid, rustix::process::Signal::KILL).ok();
        }
        for client in &mut self.clients {
            client.wait().ok();
        }
    }
}

fn signal(pid: i32, which: rustix::process::Signal) {
    rustix::process::kill_process(rustix::process::Pid::from_raw(pid).unwrap(), which).unwrap();
}

/// Arms a fence with a deadline in two seconds and a lease of four, and waits until the server has exited.
fn fence_in_time(server: &Server) {
    let fence = Fence::start().unwrap();
    let clock = Clock::system();
    let end = clock.mono() + Duration::from_secs(4);
    fence.lease(end, TTL);
    fence.server(true, Some(server.postmaster()));
    std::thread::sleep(Duration::from_millis(1000));
    // If this thread is scheduled late, the fence was right to fire.
    let runs = !server.processes().is_empty();
    assert!(runs || clock.mono() + Duration::from_secs(2) >= end, "it fired too early");
    let (mut last, mut stood_still) = (clock.mono(), false);
    while (clock.mono() < end || stood_still) && !server.processes().is_empty() {
        std::thread::sleep(Duration::from_millis(5));
        // Deadlines cannot be met if the whole machine stalls.
        stood_still |= clock.mono().since(last) > Duration::from_millis(500);
        last = clock.mono();
    }
    assert_eq!(server.processes(), Vec::<i32>::new(), "left at the end of the lease");
    eprintln!("all processes are gone {:?} before the end of the lease", end.since(clock.mono()));
    while fence.fired() == 0 {
        std::thread::yield_now();
    }
}

#[apply(system_test)]
#[real_time]
fn a_busy_primary_is_gone_before_its_lease_ends() {
    let mut server = Server::start();
    server.busy();
    fence_in_time(&server);
}

#[apply(system_test)]
#[real_time]
fn a_backend_that_heeds_no_signal_is_gone_before_the_lease_ends() {
    let mut server = Server::start();
    server.busy();
    let stuck = server.busy();
    signal(stuck, rustix::process::Signal::STOP);
    fence_in_time(&server);
}

#[apply(system_test)]
#[real_time]
fn a_suspended_postmaster_is_gone_before_its_lease_ends() {
    let mut server = Server::start();
    server.busy();
    signal(server.postmaster().pid, rustix::process::Signal::STOP);
    fence_in_time(&server);
}
