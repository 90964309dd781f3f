//! When the keys of a session expire.

use super::client::Client;
use super::runs::run;
use super::world::{World, address};
use patroni::dcs::raft::protocol::{Action, Expect, SessionLease};
use std::time::Duration;
use tokio::time::sleep;

const TIME_LIMIT: Duration = Duration::from_secs(10);
const TTL: SessionLease = SessionLease { id: 0, ttl_ms: 20_000 };

async fn renew(client: &Client, id: u64) {
    let action = Action::Put { key: format!("/{id}"), value: "x".to_owned(), expect: Expect::Anything, bound: true };
    client.act(Some(SessionLease { id, ..TTL }), action, TIME_LIMIT).await.unwrap().unwrap();
}

/// The keys with their versions.
async fn keys(client: &Client) -> Vec<(String, u64)> {
    client.read(TIME_LIMIT).await.unwrap().1.into_iter().map(|item| (item.key, item.version)).collect()
}

#[test]
fn an_outage_expires_only_the_sessions_of_dead_clients() {
    run(1, async |world: World| {
        let all: Vec<String> = (1..=3).map(address).collect();
        for address in &all {
            world.start(address, &all).await;
        }
        world.settled(&all, Duration::from_secs(20)).await;
        let client = Client::new(&world, &all, 0);
        renew(&client, 1).await;
        renew(&client, 2).await;
        let before = keys(&client).await;
        for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            world.cut(&all[from], &all[to]);
        }
        sleep(Duration::from_secs(60)).await;
        world.mend();
        // The first client renews as quickly as an agent that sees the store return.
        world.settled(&all, Duration::from_secs(20)).await;
        sleep(Duration::from_secs(1)).await;
        renew(&client, 1).await;
        assert_eq!(keys(&client).await, before);
        sleep(Duration::from_secs(6)).await;
        // Its key was never deleted, so it has the same version.
        assert_eq!(keys(&client).await, before[..1]);
    });
}

/// Three nodes, and a client beside each, with a member key under a short lease.
async fn short_leases(world: &World) -> (Vec<String>, Vec<Client>) {
    let all: Vec<String> = (1..=3).map(address).collect();
    for address in &all {
        world.start(address, &all).await;
    }
    world.settled(&all, Duration::from_secs(20)).await;
    let clients = Vec::from_iter((0..3).map(|beside| Client::new(world, &all, beside)));
    for (client, id) in clients.iter().zip(1..) {
        touch(client, id).await;
    }
    (all, clients)
}

async fn touch(client: &Client, id: u64) {
    let action = Action::Put { key: format!("/{id}"), value: "x".to_owned(), expect: Expect::Anything, bound: true };
    client.act(Some(SessionLease { id, ttl_ms: 5000 }), action, TIME_LIMIT).await.unwrap().unwrap();
}

#[test]
fn the_member_keys_are_renewed_in_the_sync_of_the_lock() {
    run(1, async |world: World| {
        let (all, clients) = short_leases(&world).await;
        let before = keys(&clients[0]).await;
        all.iter().for_each(|address| _ = world.disk(address).take_syncs());
        for _ in 0..20 {
            let hold = Action::Hold { key: "/leader".to_owned(), value: "a".to_owned() };
            clients[0].act(Some(SessionLease { id: 1, ttl_ms: 5000 }), hold, TIME_LIMIT).await.unwrap().unwrap();
            for (client, id) in clients.iter().zip(1..).skip(1) {
                sleep(Duration::from_millis(330)).await;
                touch(client, id).await;
            }
            sleep(Duration::from_millis(330)).await;
        }
        let syncs = Vec::from_iter(all.iter().map(|address| world.disk(address).take_syncs()));
        assert!(syncs.iter().all(|count| (20..=25).contains(count)), "{syncs:?}");
        assert_eq!(keys(&clients[1]).await[..3], before);
    });
}

#[test]
fn a_renewed_member_key_outlasts_the_raft_leader_and_an_abandoned_one_expires() {
    for seed in 0..10 {
        run(seed, async |world: World| {
            let (all, clients) = short_leases(&world).await;
            let before = keys(&clients[0]).await;
            let status = world.status(&all[0]).await.unwrap();
            let leader = &status.members.iter().find(|member| Some(member.node) == status.leader).unwrap().address;
            let survivor = &clients[all.iter().position(|address| address != leader).unwrap()];
            // No lock is renewed, so no write takes the renewals along.
            for second in 0..15 {
                touch(survivor, 1).await;
                sleep(Duration::from_millis(fastrand::u64(800..1200))).await;
                if second == 7 {
                    assert_eq!(keys(survivor).await, before[..1]);
                    world.crash(leader);
                }
            }
            assert_eq!(keys(survivor).await, before[..1], "seed {seed}");
        });
    }
}
