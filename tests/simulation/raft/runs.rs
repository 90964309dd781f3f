//! One simulated run: clients, seeded faults, and a final phase without faults in which the store must recover.

use super::checker::{COUNTER, Checker, LOCK, Tally, member_key};
use super::client::Client;
use super::world::{Chance, Weather, World, address};
use patroni::dcs::raft::protocol::{Action, Envelope, Expect, Request, Response, SessionLease};
use std::cell::Cell;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const TTL: Duration = Duration::from_secs(8);
const TIME_LIMIT: Duration = Duration::from_secs(3);
/// The duration of the fault phase.
const STORM: Duration = Duration::from_secs(180);
/// After the last fault, the store must reopen failed files and elect a leader within this time.
const RECOVERY: Duration = Duration::from_secs(25);

/// The number of runs of a scenario that differ only in their seed. `make test` has a third of those of `make test-full`.
pub fn repetitions(full: u64) -> u64 {
    if std::env::var_os("PATRONI_TEST_FULL").is_some() { full } else { full.div_ceil(3) }
}

/// The seeds to run: only `PATRONI_RAFT_SEED`, or `PATRONI_RAFT_RUNS` seeds, or the default number.
pub fn seeds(default: u64) -> impl Iterator<Item = u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("PATRONI_SIM_FROM").unwrap_or(0);
    match number("PATRONI_RAFT_SEED") {
        Some(seed) => seed..seed + 1,
        None => first..first + number("PATRONI_RAFT_RUNS").unwrap_or(default),
    }
}

/// Prints how to reproduce a failure.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("again with PATRONI_RAFT_SEED={}", self.0);
        }
    }
}

thread_local! {
    static PANICS: Cell<u32> = const { Cell::new(0) };
}

/// Runs on a paused clock. A panic in any background task fails the test.
pub fn run<T>(seed: u64, scenario: impl AsyncFnOnce(World) -> T) -> T {
    static HOOK: std::sync::Once = std::sync::Once::new();
    HOOK.call_once(|| {
        let default = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.set(PANICS.get() + 1);
            default(info);
        }));
    });
    let _seed_reporter = Seed(seed);
    PANICS.set(0);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let result = runtime.block_on(async {
        let _printed = super::log::print();
        scenario(World::new(seed)).await
    });
    assert_eq!(PANICS.get(), 0, "something broke down");
    result
}

/// Repeatedly acquires the lock, holds it for a while, and sometimes releases it.
async fn locker(client: Client, number: usize, checker: Checker, mut chance: Chance) {
    let clock = client.world.clock.clone();
    let ttl_ms = u64::try_from(TTL.as_millis()).unwrap();
    let mut session = SessionLease { id: chance.u64(1..), ttl_ms };
    loop {
        sleep(Duration::from_millis(chance.u64(500..3000))).await;
        if chance.u8(..40) == 0 {
            // Like an agent that was killed and restarted.
            checker.forgot(number);
            session.id = chance.u64(1..);
        }
        let (key, value) = (member_key(number), chance.u8(..3).to_string());
        let before = clock.mono();
        let touch = Action::Put { key, value, expect: Expect::Anything, bound: true };
        match client.act(Some(session), touch, TIME_LIMIT).await {
            Ok(Ok(_)) => checker.renewed(number, before + TTL),
            Ok(refusal) => panic!("{refusal:?}"),
            Err(_) => checker.failed(),
        }
        let before = clock.mono();
        let hold = Action::Hold { key: LOCK.to_owned(), value: number.to_string() };
        match client.act(Some(session), hold, TIME_LIMIT).await {
            Ok(Ok(version)) => {
                checker.locked(number, before + TTL, clock.mono());
                if chance.u8(..5) == 0 {
                    checker.unlocked(number);
                    let delete = Action::Delete { key: LOCK.to_owned(), value: None, version: Some(version) };
                    if client.act(None, delete, TIME_LIMIT).await.is_err() {
                        // The release may still be in flight and must not affect a newly acquired lock.
                        checker.forgot(number);
                        session.id = chance.u64(1..);
                    }
                }
            }
            Ok(Err(_)) => checker.unlocked(number),
            Err(_) => checker.failed(),
        }
    }
}

/// Increments a counter and reads it.
async fn counter(client: Client, checker: Checker, mut chance: Chance) {
    loop {
        sleep(Duration::from_millis(chance.u64(100..1500))).await;
        let before = checker.look();
        let Ok((revision, items)) = client.read(TIME_LIMIT).await else {
            checker.failed();
            continue;
        };
        checker.read(&before, client.world.clock.mono(), revision, &items);
        let known = items.iter().find(|item| item.key == COUNTER);
        let next = known.map_or(0, |item| item.value.parse::<u64>().unwrap()) + 1;
        let expect = known.map_or(Expect::Absent, |item| Expect::Version(item.version));
        let before = checker.look();
        let count = Action::Put { key: COUNTER.to_owned(), value: next.to_string(), expect, bound: false };
        if let Ok(Ok(_)) = client.act(None, count, TIME_LIMIT).await {
            checker.counted(next, &before);
        }
    }
}

async fn fault(world: &World, all: &[String], chance: &mut Chance) {
    let one = &all[chance.usize(..all.len())];
    match chance.u8(..13) {
        0 | 1 => world.mend(),
        // Isolate one node, in one direction or both.
        2 | 3 => {
            let (hears, speaks) = (chance.u8(..4) == 0, chance.u8(..4) == 0);
            for other in all.iter().filter(|other| *other != one) {
                if !speaks {
                    world.cut(one, other);
                }
                if !hears {
                    world.cut(other, one);
                }
            }
        }
        4 => {
            let (from, to) = (one, &all[chance.usize(..all.len())]);
            world.cut(from, to);
        }
        5 | 6 => {
            let delay = Duration::from_millis([5, 50, 400, 2000][chance.usize(..4)]);
            world.set_weather(Weather { loss: [0.0, 0.02, 0.3][chance.usize(..3)], delay });
        }
        7 | 8 => world.crash(one),
        9 => world.stop(one).await,
        10 => world.disk(one).fill(true),
        11 => world.disk(one).crash_after(chance.u64(..300)),
        // Losing more than one disk at a time could lose acknowledged writes.
        _ => {
            if world.is_settled(all).await {
                world.crash(one);
                world.lose_disk(one);
            }
        }
    }
    for address in all {
        if chance.bool() && !world.is_up(address) {
            world.start(address, all).await;
        } else if chance.bool() && world.is_up(address) {
            world.disk(address).fill(false);
        }
    }
}

/// One run of a store with this number of nodes.
pub async fn random_run(world: World, nodes: usize, seed: u64) -> Tally {
    let mut chance = Chance::with_seed(seed);
    let all: Vec<String> = (1..=nodes).map(address).collect();
    for address in &all {
        world.start(address, &all).await;
        sleep(Duration::from_millis(chance.u64(..2000))).await;
    }
    let checker = Checker::default();
    let mut clients = JoinSet::new();
    for number in 0..3 {
        let client = || Client::new(&world, &all, number);
        clients.spawn(locker(client(), number, checker.clone(), chance.fork()));
        clients.spawn(counter(client(), checker.clone(), chance.fork()));
    }
    let storm = async {
        let end = world.clock.mono() + STORM;
        while world.clock.mono() < end {
            sleep(Duration::from_millis(chance.u64(500..12_000))).await;
            fault(&world, &all, &mut chance).await;
        }
    };
    tokio::select! {
        () = storm => {}
        ended = clients.join_next() => panic!("{:?}", ended.unwrap().err()),
    }
    world.mend();
    world.set_weather(Weather { loss: 0.0, delay: Duration::from_millis(5) });
    for address in &all {
        world.disk(address).fill(false);
        // A node whose power failed is down.
        world.crash(address);
        world.start(address, &all).await;
    }
    let calm = async {
        world.settled(&all, RECOVERY).await;
        all_see(&world, &all).await;
    };
    tokio::select! {
        () = calm => {}
        ended = clients.join_next() => panic!("{:?}", ended.unwrap().err()),
    }
    checker.tally()
}

/// Every node sees every change, and a client works on any node.
async fn all_see(world: &World, all: &[String]) {
    for beside in 0..all.len() {
        let client = Client::new(world, all, beside);
        let (revision, _) = client.read(TIME_LIMIT).await.unwrap();
        let key = "/seen".to_owned();
        let put = Action::Put { key: key.clone(), value: beside.to_string(), expect: Expect::Anything, bound: false };
        client.act(None, put, TIME_LIMIT).await.unwrap().unwrap();
        for address in all {
            let request = Request::Watch { prefix: key.clone(), after: revision };
            let envelope = Envelope::new(TIME_LIMIT, request);
            let response = timeout(TIME_LIMIT, world.ask(address, address, &envelope)).await.unwrap();
            let Ok(Response::Changes { changes, .. }) = response else { panic!("{response:?}") };
            assert!(changes.is_none_or(|changes| !changes.is_empty()), "{address} did not hear of it");
        }
    }
}

fn tally_of(seed: u64) -> Tally {
    let nodes = if seed % 3 == 2 { 5 } else { 3 };
    run(seed, async |world| random_run(world, nodes, seed).await)
}

/// Panics if a guarantee is broken. Returns the simulated time with faults.
pub fn run_seed(seed: u64) -> Duration {
    tally_of(seed);
    STORM
}

#[test]
fn stores_of_three_and_five_keep_their_guarantees() {
    let mut sum = Tally::default();
    for seed in seeds(repetitions(20)) {
        let tally = tally_of(seed);
        eprintln!("seed {seed}: {tally:?}");
        sum.takeovers += tally.takeovers;
        sum.counts += tally.counts;
        sum.failures += tally.failures;
    }
    // Some operations succeeded and some failed. A single run may have been partitioned throughout.
    let is_single = std::env::var_os("PATRONI_RAFT_SEED").is_some();
    assert!(is_single || sum.takeovers > 20 && sum.counts > 200 && sum.failures > 0, "{sum:?}");
}
