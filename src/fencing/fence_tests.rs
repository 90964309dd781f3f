use super::*;
use crate::fencing::testing::{self, postmaster};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};

/// A process that outlives any test.
fn sleeper(command: &str) -> Child {
    Command::new("sh").args(["-c", command]).spawn().unwrap()
}

fn lease(fence: &Fence, length: Duration) {
    // The fence fires one margin before expiry, which leaves the server that long to exit.
    let ttl = Duration::from_secs(20);
    fence.lease(Clock::system().mono() + length + super::super::margin(ttl), ttl);
}

fn runs(child: &mut Child) -> bool {
    child.try_wait().unwrap().is_none()
}

#[test]
fn it_fires_when_the_lease_is_not_renewed() {
    let mut child = sleeper("exec sleep 1000");
    let fence = Fence::start().unwrap();
    fence.server(true, Some(postmaster(&child)));
    lease(&fence, Duration::from_millis(200));
    assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGQUIT));
    while fence.fired() == 0 {
        std::thread::yield_now();
    }
}

#[test]
fn it_kills_a_server_that_does_not_heed_the_signal_with_its_children() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backend");
    let script = format!("trap '' QUIT; sleep 1000 & echo $! > {}; while true; do sleep 1000; done", file.display());
    let mut child = sleeper(&script);
    let backend = loop {
        if let Some(pid) = std::fs::read_to_string(&file).ok().and_then(|t| t.trim().parse::<i32>().ok()) {
            break pid;
        }
        std::thread::yield_now();
    };
    let fence = Fence::start().unwrap();
    fence.server(true, Some(postmaster(&child)));
    lease(&fence, Duration::from_millis(100));
    assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGKILL));
    // The backend was killed too, and exits as soon as it is scheduled.
    let runs = || std::fs::read_to_string(format!("/proc/{backend}/stat")).is_ok_and(|stat| !stat.contains(") Z "));
    while runs() {
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn it_logs_after_the_server_is_stopped() {
    if let Some(server) = testing::server_to_stop() {
        let fence = Fence::start().unwrap();
        fence.server(true, Some(server));
        lease(&fence, Duration::from_millis(100));
        // The parent test kills this process.
        return std::thread::sleep(Duration::from_secs(60));
    }
    let test = "fencing::fence::tests::it_logs_after_the_server_is_stopped";
    testing::speaks_afterwards(test, Stdio::null(), testing::stubborn_server());
}

#[test]
fn it_waits_for_a_lease_that_is_renewed_and_leaves_alone_what_may_not_write() {
    let (mut renewed, mut standby, mut without) =
        (sleeper("exec sleep 1000"), sleeper("exec sleep 1000"), sleeper("exec sleep 1000"));
    let fences: Vec<Fence> = (0..4).map(|_| Fence::start().unwrap()).collect();
    lease(&fences[0], Duration::from_secs(2));
    fences[0].server(true, Some(postmaster(&renewed)));
    lease(&fences[0], Duration::from_secs(3600));
    lease(&fences[1], Duration::from_secs(2));
    fences[1].server(false, Some(postmaster(&standby)));
    fences[2].server(true, Some(postmaster(&without)));
    // The fourth fence fires after the deadlines of the others.
    let mut last = sleeper("exec sleep 1000");
    lease(&fences[3], Duration::from_millis(2500));
    fences[3].server(true, Some(postmaster(&last)));
    last.wait().unwrap();
    assert!(runs(&mut renewed) && runs(&mut standby) && runs(&mut without));
    for mut child in [renewed, standby, without] {
        child.kill().unwrap();
        child.wait().unwrap();
    }
}

#[test]
fn a_provisional_deadline_fires_and_never_extends_a_lease() {
    let ttl = Duration::from_secs(20);
    let after = |length: Duration| Clock::system().mono() + length + super::super::margin(ttl);
    for has_lease in [false, true] {
        let mut child = sleeper("exec sleep 1000");
        let fence = Fence::start().unwrap();
        fence.server(true, Some(postmaster(&child)));
        fence.unleased(after(Duration::from_secs(3600)), ttl);
        if has_lease {
            lease(&fence, Duration::from_millis(200));
        }
        fence.unleased(after(Duration::from_millis(if has_lease { 3_600_000 } else { 200 })), ttl);
        assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGQUIT));
    }
}

#[test]
fn a_shorter_lease_counts_at_once() {
    let mut child = sleeper("exec sleep 1000");
    let fence = Fence::start().unwrap();
    lease(&fence, Duration::from_secs(3600));
    fence.server(true, Some(postmaster(&child)));
    std::thread::sleep(Duration::from_millis(50));
    lease(&fence, Duration::from_millis(100));
    assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGQUIT));
}

/// How often this process's fence thread has gone to sleep.
fn sleeps_of_the_thread() -> u64 {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap();
    let statuses = tasks.filter_map(|task| std::fs::read_to_string(task.unwrap().path().join("status")).ok());
    let fences = statuses.filter(|status| status.starts_with("Name:\tfence\n"));
    let switches = |status: String| {
        let line = status.lines().find_map(|l| l.strip_prefix("voluntary_ctxt_switches:").map(str::to_owned));
        line.unwrap().trim().parse::<u64>().unwrap()
    };
    fences.map(switches).sum()
}

#[test]
fn a_renewal_takes_effect_without_waking_the_thread() {
    // Use a separate process, because the threads of other tests have the same name.
    const OWN: &str = "FENCE_TEST_IN_ITS_OWN_PROCESS";
    if std::env::var_os(OWN).is_none() {
        let test = "fencing::fence::tests::a_renewal_takes_effect_without_waking_the_thread";
        let own =
            Command::new(std::env::current_exe().unwrap()).args(["--exact", test]).env(OWN, "1").output().unwrap();
        let printed = String::from_utf8_lossy(&own.stdout);
        assert!(own.status.success() && printed.contains("1 passed"), "{printed}");
        return;
    }
    let mut child = sleeper("exec sleep 1000");
    let fence = Fence::start().unwrap();
    lease(&fence, Duration::from_secs(6));
    fence.server(true, Some(postmaster(&child)));
    std::thread::sleep(Duration::from_secs(2));
    let before = sleeps_of_the_thread();
    for _ in 0..25 {
        // 7.5 seconds in total, so the fence would have fired without the renewals.
        std::thread::sleep(Duration::from_millis(300));
        lease(&fence, Duration::from_secs(6));
    }
    assert_eq!(sleeps_of_the_thread(), before);
    assert!(runs(&mut child));
    assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGQUIT));
}

#[test]
fn an_expired_lease_does_not_fire_on_a_server_that_is_found_later() {
    let mut child = sleeper("exec sleep 1000");
    let fence = Fence::start().unwrap();
    lease(&fence, Duration::ZERO);
    fence.server(true, Some(postmaster(&child)));
    lease(&fence, Duration::from_secs(1));
    assert!(runs(&mut child));
    assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGQUIT));
}

#[test]
fn a_postmaster_that_becomes_known_after_the_deadline_is_stopped_at_once() {
    let mut child = sleeper("exec sleep 1000");
    let fence = Fence::start().unwrap();
    let end = Clock::system().mono() + Duration::from_millis(100);
    fence.lease(end, Duration::ZERO);
    fence.server(true, None);
    while Clock::system().mono() < end + Duration::from_millis(20) {
        std::thread::yield_now();
    }
    fence.server(true, Some(postmaster(&child)));
    assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGQUIT));
}

#[test]
fn a_server_that_has_already_exited_is_not_fenced() {
    let mut ended = sleeper("exec sleep 1000");
    let fence = Fence::start().unwrap();
    lease(&fence, Duration::from_secs(2));
    fence.server(true, Some(postmaster(&ended)));
    ended.kill().unwrap();
    ended.wait().unwrap();
    let mut other = sleeper("exec sleep 1000");
    let late = Clock::system().mono() + Duration::from_millis(2100);
    while Clock::system().mono() < late {
        std::thread::yield_now();
    }
    assert_eq!(fence.fired(), 0);
    fence.server(true, Some(postmaster(&other)));
    assert_eq!(other.wait().unwrap().signal(), Some(libc::SIGQUIT), "the lease has expired for the next server too");
}
