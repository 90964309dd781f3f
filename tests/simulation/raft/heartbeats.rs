//! The heartbeat interval of the Raft leader, and how long it may be unreachable.

use super::client::Client;
use super::runs::{repetitions, run};
use super::world::{World, address};
use patroni::dcs::raft::protocol::{Action, Envelope, Expect, NodeStatus, Request, Response, SessionLease};
use std::time::Duration;
use tokio::time::sleep;

/// An idle store with one session. Returns the leader and the addresses of the other nodes.
async fn quiet_store(world: &World, ttl_ms: u64) -> (NodeStatus, Vec<String>) {
    let mut all: Vec<String> = (1..=3).map(address).collect();
    for address in &all {
        world.start(address, &all).await;
    }
    world.settled(&all, Duration::from_secs(20)).await;
    let session = Some(SessionLease { id: 1, ttl_ms });
    Client::new(world, &all, 0).act(session, Action::KeepAlive, Duration::from_secs(10)).await.unwrap().unwrap();
    sleep(Duration::from_millis(fastrand::u64(3000..4000))).await;
    let status = world.status(&all[0]).await.unwrap();
    let leader = &status.members.iter().find(|member| Some(member.node) == status.leader).unwrap().address;
    all.retain(|address| address != leader);
    (world.status(leader).await.unwrap(), all)
}

#[test]
fn long_leases_need_half_the_heartbeats() {
    for (ttl_ms, expected) in [(19_000, 38..=40), (20_000, 18..=20)] {
        run(1, async |world| {
            quiet_store(&world, ttl_ms).await;
            world.take_raft_calls();
            sleep(Duration::from_secs(10)).await;
            let calls = world.take_raft_calls();
            assert!(expected.contains(&calls), "{calls} calls with a ttl of {ttl_ms} ms");
        });
    }
}

#[test]
fn a_commit_takes_the_place_of_a_heartbeat() {
    run(1, async |world| {
        let (leader, _) = quiet_store(&world, 30_000).await;
        let client = Client::new(&world, &[leader.address], 0);
        let write = async || client.act(None, Action::KeepAlive, Duration::from_secs(10)).await.unwrap().unwrap();
        write().await;
        sleep(Duration::from_millis(700)).await;
        world.take_raft_calls();
        for _ in 0..10 {
            write().await;
            sleep(Duration::from_millis(700)).await;
        }
        // The entry and its commit, to each of two followers.
        assert!(world.take_raft_calls() <= 40);
    });
}

#[test]
fn a_leader_outlasts_a_lost_heartbeat_and_is_replaced_in_time_when_it_stays_unreachable() {
    for seed in 0..repetitions(60) {
        run(seed, async |world| {
            let (leader, others) = quiet_store(&world, if seed % 3 == 0 { 19_000 } else { 30_000 }).await;
            let cut = || others.iter().for_each(|other| world.cut(&leader.address, other));
            cut();
            sleep(Duration::from_millis(800)).await;
            world.mend();
            for _ in 0..150 {
                assert_eq!(world.status(&others[0]).await.unwrap().leader, Some(leader.node), "seed {seed}");
                sleep(Duration::from_millis(20)).await;
            }
            cut();
            sleep(Duration::from_millis(2600)).await;
            let now = world.status(&others[0]).await.unwrap().leader;
            assert!(now.is_some_and(|node| node != leader.node), "seed {seed}: {now:?}");
        });
    }
}

#[test]
fn an_unreachable_leader_is_replaced_within_half_of_a_very_short_lease() {
    for seed in 1..=repetitions(20) {
        run(seed, async |world| {
            let (leader, others) = quiet_store(&world, 4000).await;
            let (client, session) = (Client::new(&world, &others, 0), Some(SessionLease { id: 1, ttl_ms: 4000 }));
            client.act(session, Action::KeepAlive, Duration::from_secs(10)).await.unwrap().unwrap();
            sleep(Duration::from_millis(700)).await;
            for other in &others {
                world.cut(&leader.address, other);
                world.cut(other, &leader.address);
            }
            sleep(Duration::from_millis(1800)).await;
            let successor = world.status(&others[0]).await.unwrap().leader;
            assert!(successor.is_some_and(|node| node != leader.node), "seed {seed}");
        });
    }
}

#[test]
fn a_read_takes_the_place_of_a_heartbeat_and_fetches_no_keys_that_the_node_has() {
    run(1, async |world| {
        let (leader, others) = quiet_store(&world, 30_000).await;
        let (client, limit) = (Client::new(&world, &others[..1], 0), Duration::from_secs(10));
        let put = Action::Put { key: "/a".to_owned(), value: "x".to_owned(), expect: Expect::Anything, bound: false };
        let revision = client.act(None, put, limit).await.unwrap().unwrap();
        sleep(Duration::from_millis(700)).await;
        world.take_raft_calls();
        for _ in 0..10 {
            assert_eq!(client.read(limit).await.unwrap().1.len(), 1);
            sleep(Duration::from_millis(700)).await;
        }
        assert_eq!(world.take_raft_calls(), 20);

        for (has, gets_keys) in [(Some(revision), false), (Some(revision - 1), true), (None, true)] {
            let read = Envelope::new(limit, Request::Read { prefix: "/".to_owned() });
            let read = Envelope { forwarded: true, has_revision: has, ..read };
            let response = world.ask(&others[0], &leader.address, &read).await.unwrap();
            assert_eq!(matches!(response, Response::Items { .. }), gets_keys, "{response:?}");
        }
    });
}
