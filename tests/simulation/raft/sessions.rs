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
