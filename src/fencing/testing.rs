//! Helpers for the tests that stop a server.

use crate::cluster::Postmaster;
use crate::sys;
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};

/// Passes the server's PID to the test process that must stop it.
const SERVER: &str = "FENCING_TEST_SERVER";

/// A process that ignores SIGQUIT.
pub(super) fn stubborn_server() -> Child {
    let script = "trap '' QUIT; echo; exec sleep 1000";
    let mut server = Command::new("sh").args(["-c", script]).stdout(Stdio::piped()).spawn().unwrap();
    // Once it has printed a line, the trap is installed.
    server.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    server
}

/// Treats a child process as a postmaster.
pub(super) fn postmaster(child: &Child) -> Postmaster {
    with_pid(i32::try_from(child.id()).unwrap())
}

fn with_pid(pid: i32) -> Postmaster {
    Postmaster { pid, start_ticks: sys::stat(pid).unwrap().start_ticks }
}

/// The server that [`speaks_afterwards`] started this process to stop.
pub(super) fn server_to_stop() -> Option<Postmaster> {
    std::env::var(SERVER).ok().map(|pid| with_pid(pid.parse().unwrap()))
}

/// Reruns a test in a separate process, which must stop this server. Asserts that it logs only afterwards, because
/// standard error may be a file on a hung disk.
pub(super) fn speaks_afterwards(test: &str, stdin: Stdio, mut server: Child) {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test]).env(SERVER, server.id().to_string());
    let mut own = command.stdin(stdin).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(own.stderr.take().unwrap()).lines().map_while(Result::ok);
    let printed = lines.any(|line| line.contains("the leader lease is about to end"));
    let stopped = server.try_wait().unwrap().is_some();
    for mut process in [own, server] {
        process.kill().ok();
        process.wait().unwrap();
    }
    assert!(printed, "nothing was logged");
    assert!(stopped, "it logged before the server was stopped");
}
