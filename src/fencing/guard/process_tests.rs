use super::*;
use crate::cluster::Postmaster;
use crate::fencing::testing::{self, postmaster};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};

/// The arguments of a guard whose agent has exited.
fn words() -> impl Iterator<Item = OsString> {
    ["/nonexistent", "member", "postgres", "0", "0"].into_iter().map(OsString::from)
}

/// The agent's and the guard's end of a connection.
fn line() -> (OwnedFd, OwnedFd) {
    socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).unwrap()
}

#[test]
fn it_logs_after_the_server_is_stopped() {
    if testing::server_to_stop().is_some() {
        return run(words()).unwrap();
    }
    let server = testing::stubborn_server();
    let Postmaster { pid, start_ticks } = postmaster(&server);
    let grace = 500_000_000;
    let late = Order { sequence: 1, armed: true, deadline: 1, grace, pid, start_ticks, ..Order::default() };
    let (ours, its) = line();
    send(&ours, &late.to_bytes(), SendFlags::NOSIGNAL).unwrap();
    let test = "fencing::guard::process::tests::it_logs_after_the_server_is_stopped";
    testing::speaks_afterwards(test, Stdio::from(its), server);
}

#[test]
fn the_end_of_an_agent_is_noticed_without_pidfd() {
    let mut agent = testing::stubborn_server();
    let Postmaster { pid, start_ticks } = postmaster(&agent);
    let (_ours, its) = line();
    let guard = Guard {
        clock: Clock::system(),
        arguments: Arguments::read(words()).unwrap(),
        executable: "postgres".to_owned(),
        line: Some(its),
        timer: timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK).unwrap(),
        agent: Some(Target::open(pid, start_ticks & 0xFFFF_FFFF).unwrap().without_pidfd()),
        look: (Vec::new(), None),
        order: Order::default(),
        server: None,
        server_gone: false,
        reporter: None,
    };
    let guarding = std::thread::spawn(move || guard.run());
    std::thread::sleep(Duration::from_millis(50));
    assert!(!guarding.is_finished(), "its agent is running");
    agent.kill().unwrap();
    guarding.join().unwrap();
    agent.wait().unwrap();
}

#[test]
fn the_guards_of_a_member_are_recognized() {
    for (line, expected) in [
        ("pg-lease-guard|guard|/%70atroni/data|s/a|postgres|1|2", true),
        ("pg-lease-guard|guard|/%70atroni/data|s/b|postgres|1|2", false),
        ("pg-lease-guard|guard|/%70atroni/other|s/a|postgres|1|2", false),
        ("vi|guard|/patroni/data|s/a|postgres|1|2", false),
        ("pg-lease-guard", false),
    ] {
        let words: Vec<Vec<u8>> = line.split('|').map(Vec::from).collect();
        assert_eq!(is_guard_of(&words, Path::new("/patroni/data"), OsStr::new("s/a")), expected, "{line}");
    }
}
