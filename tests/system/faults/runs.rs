//! The tests: which faults in which clusters.

use super::cluster::{Make, Mode, NODES};
use super::kinds::{Fault, HANG, Lasts};
use super::scenario::{Outcome, Testbed, Trouble, violations};
use crate::cluster::harness::store::is_embedded;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Injects the faults one after another. None may cause split brain or, in a synchronous mode, lose a write.
fn none_does_harm(test: &str, make: Make, faults: &[Fault]) {
    let mode = make.mode;
    let mut testbed = Testbed::set(test, make);
    let outcomes: Vec<_> = faults.iter().map(|fault| testbed.suffer(&(*fault).into())).collect();
    judge(testbed, mode, &outcomes);
}

fn judge(testbed: Testbed, mode: Mode, outcomes: &[Outcome]) {
    let found = violations(mode, outcomes);
    assert!(found.is_empty(), "{}\n{}", found.join("\n"), testbed.cluster.logs());
    assert_eq!(testbed.end(), []);
}

/// The faults in `PATRONI_FAULTS_ONLY`, or all of them.
fn chosen() -> Vec<Fault> {
    let only = std::env::var("PATRONI_FAULTS_ONLY").unwrap_or_default();
    for name in only.split(',').filter(|name| !name.is_empty()) {
        assert!(Fault::every().any(|fault| fault.name() == name), "PATRONI_FAULTS_ONLY: there is no fault '{name}'");
    }
    let all = Fault::all().into_iter();
    all.filter(|fault| only.is_empty() || only.split(',').any(|part| fault.name() == part)).collect()
}

#[apply(system_test)]
#[needs(Network)]
#[also_on(Raft)]
fn a_few_faults_do_no_harm() {
    // The endurance test has a switchover and a partition.
    let faults = [Fault::AgentAndPostmasterKilled, Fault::AgentFrozen];
    // Faults that apply only to the embedded store.
    let embedded = [Fault::StoreLeaderKilled, Fault::AllAgentsKilled];
    let faults = if is_embedded() { &embedded[..] } else { &faults[..] };
    none_does_harm("faults", Make::ours(Mode::Synchronous), faults);
}

/// The faults that end in lease expiry, with a lease of 3 s. Only one mode is tested without `PATRONI_TEST_FULL`.
#[apply(system_test)]
#[needs(Etcd3, Network)]
#[real_time]
fn the_shortest_lease_gives_no_second_primary() {
    let faults =
        [Fault::PowerLost, Fault::PowerLostWithStoreLeader, Fault::ServerFrozen, Fault::AgentFrozen, Fault::CutOff];
    let modes = [Mode::Synchronous, Mode::Asynchronous, Mode::Quorum];
    let count = if crate::runner::is_full() { modes.len() } else { 1 };
    for mode in modes.into_iter().take(count) {
        none_does_harm(&format!("faults-short-{mode:?}"), Make { ttl: 3, ..Make::ours(mode) }, &faults);
    }
}

/// The promotion copies a WAL segment. Without space for it, the server would crash in each attempt and keep the lock.
#[apply(system_test)]
#[needs(Network)]
fn a_standby_without_space_for_a_wal_segment_leaves_the_promotion_to_another() {
    let mut testbed = Testbed::set("faults-segment", Make::ours(Mode::Quorum));
    testbed.steady();
    let leader = testbed.until("a leader", || testbed.cluster.leader());
    let (tight, other) = ((leader + 1) % NODES, (leader + 2) % NODES);
    testbed.cluster.fill_disk_but(tight, 8 << 20);
    testbed.cluster.wait("the report of a full disk", 30, || testbed.cluster.status(tight)["disk_full"] == true);
    testbed.cluster.kill_agent(leader);
    testbed.cluster.kill_postmaster(leader);
    testbed.cluster.wait("a failover to the other standby", 90, || testbed.cluster.leader() == Some(other));
}

#[apply(system_test)]
#[needs(Full, Network)]
fn no_fault_does_harm_without_synchronous_standbys() {
    none_does_harm("faults-async", Make::ours(Mode::Asynchronous), &chosen());
}

#[apply(system_test)]
#[needs(Full, Network)]
fn no_fault_does_harm_with_synchronous_standbys() {
    none_does_harm("faults-sync", Make::ours(Mode::Synchronous), &chosen());
}

#[apply(system_test)]
#[needs(Full, Network)]
fn no_fault_does_harm_with_a_quorum() {
    none_does_harm("faults-quorum", Make::ours(Mode::Quorum), &chosen());
}

#[apply(system_test)]
#[needs(Full, Network)]
fn failsafe_mode_keeps_the_primary_without_the_dcs() {
    let make = Make { failsafe: true, ..Make::ours(Mode::Synchronous) };
    let mut testbed = Testbed::set("faults-failsafe", make);
    let outcome = testbed.suffer(&Fault::StoreStopped.into());
    assert!(!outcome.moved && outcome.outage < Duration::from_secs(5), "{outcome:?}\n{}", testbed.cluster.logs());
    let mut outcomes = vec![outcome];
    outcomes.extend([Fault::CutOff, Fault::NodeFrozen].map(|fault| testbed.suffer(&fault.into())));
    judge(testbed, Mode::Synchronous, &outcomes);
}

/// Before 3.4.31 and 3.5.13, an etcd leader whose disk stalled revokes, when it resumes, leases that were renewed in
/// the meantime. The primary that would lose its key cannot notice, because it has just been isolated.
#[apply(system_test)]
#[needs(Full, Etcd3, Network)]
fn a_stalled_etcd_leader_causes_no_takeover_during_a_lease() {
    let mut testbed = Testbed::set("faults-slow-etcd", Make::ours(Mode::Asynchronous));
    let faults = vec![(Fault::StoreDiskHangs, Duration::ZERO), (Fault::CutOff, HANG - Duration::from_secs(2))];
    let outcome = testbed.suffer(&Trouble { faults, lasts: Lasts::UntilTakeover });
    judge(testbed, Mode::Asynchronous, &[outcome]);
}

/// Shows that the checker detects the split brain that the other tests rule out.
#[apply(system_test)]
#[needs(Full, Network)]
fn without_a_guard_the_checker_finds_two_primaries() {
    let mut testbed = Testbed::set("faults-bare", Make::unguarded(Mode::Asynchronous));
    for fault in [Fault::AgentKilled, Fault::AgentFrozen] {
        let outcome = testbed.suffer(&fault.into());
        let sent_after: usize = outcome.overlaps.iter().map(|overlap| overlap.sent_after).sum();
        assert!(sent_after > 0 && !violations(Mode::Asynchronous, &[outcome]).is_empty(), "{fault:?}");
    }
}

/// Draws a mode and one or two faults at a time from a seed. See `PATRONI_FAULTS_SEED` and `PATRONI_FAULTS_MINUTES`
/// (default 10).
#[apply(system_test)]
#[needs(Full, Network)]
fn no_mix_of_faults_does_harm() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seed = number("PATRONI_FAULTS_SEED").unwrap_or_else(|| fastrand::u64(0..1_000_000));
    let time = Duration::from_secs(60 * number("PATRONI_FAULTS_MINUTES").unwrap_or(10));
    eprintln!("PATRONI_FAULTS_SEED={seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let mode = [Mode::Asynchronous, Mode::Synchronous, Mode::Quorum][rng.usize(0..3)];
    let make = Make { failsafe: rng.bool(), ..Make::ours(mode) };
    let mut testbed = Testbed::set("faults-mix", make);
    let end = Instant::now() + time;
    let mut outcomes = Vec::new();
    while Instant::now() < end {
        let mut faults = vec![(rng.choice(Fault::all()).unwrap(), Duration::ZERO)];
        if rng.u8(0..3) == 0 {
            let other = rng.choice(Fault::all()).unwrap();
            if !other.conflicts(faults[0].0) {
                faults.push((other, Duration::from_millis(rng.u64(0..8000))));
            }
        }
        let trouble = Trouble { faults, lasts: Lasts::Seconds(rng.u64(1..35)) };
        outcomes.push(testbed.suffer(&trouble));
    }
    judge(testbed, mode, &outcomes);
}

/// Runs the same faults with another agent and only reports the results. `PATRONI_FAULTS_AGENT` is the binary, and
/// `PATRONI_FAULTS_MODE` is `async`, `sync` or `quorum`.
#[apply(system_test)]
#[needs(Request, NotRaft, Network)]
fn what_another_agent_makes_of_the_faults() {
    let program = PathBuf::from(std::env::var_os("PATRONI_FAULTS_AGENT").expect("set PATRONI_FAULTS_AGENT"));
    let mode = match std::env::var("PATRONI_FAULTS_MODE").as_deref() {
        Ok("sync") => Mode::Synchronous,
        Ok("quorum") => Mode::Quorum,
        _ => Mode::Asynchronous,
    };
    let mut testbed = Testbed::set("faults-other", Make::other(program, mode));
    for fault in chosen() {
        testbed.suffer(&fault.into());
    }
}
