//! The Raft leader is lost while it removes itself.

use super::client::Client;
use super::membership::{formed, keys, write};
use super::runs::run;
use super::world::World;
use patroni::dcs::raft::protocol::{Envelope, NodeStatus, Request};
use std::time::Duration;
use tokio::time::sleep;

const OUTAGE: Duration = Duration::from_secs(20);

#[derive(Clone, Copy)]
enum Loss {
    Crash,
    Partition,
}

/// Every majority of the old voters needs the leader. Returns whether only the leader had the final entry.
async fn lose_the_leader(world: World, count: usize, loss: Loss, messages: u64) -> bool {
    let all = formed(&world, count).await;
    write(&Client::new(&world, &all, 0), "/a").await;
    let status = world.status(&all[0]).await.unwrap();
    let leader = status.members.iter().find(|member| Some(member.node) == status.leader).unwrap().address.clone();
    let mut rest: Vec<String> = all.iter().filter(|address| **address != leader).cloned().collect();
    rest.drain(count / 2..).for_each(|address| world.crash(&address));

    world.lose_raft_calls_after(messages);
    let removal = Envelope::new(OUTAGE, Request::Remove { address: leader.clone() });
    let _any_outcome = world.ask(&leader, &leader, &removal).await;
    let counts_it = |status: Option<NodeStatus>| status.unwrap().members.iter().any(|it| it.address == leader);
    let mut is_alone = !counts_it(world.status(&leader).await);
    for address in &rest {
        is_alone &= counts_it(world.status(address).await);
    }
    if matches!(loss, Loss::Crash) {
        world.crash(&leader);
        world.start(&leader, &all).await;
    }
    world.mend();
    sleep(OUTAGE).await;
    let client = Client::new(&world, &rest, 0);
    write(&client, "/b").await;
    assert_eq!(keys(&client).await, ["/a", "/b"]);
    is_alone
}

#[test]
fn the_store_recovers_from_the_loss_of_its_leader_at_every_step() {
    for (count, loss) in [(2, Loss::Crash), (2, Loss::Partition), (4, Loss::Crash), (4, Loss::Partition)] {
        let steps = 0..4 * count as u64;
        let alone = steps.filter(|step| run(*step, async |world| lose_the_leader(world, count, loss, *step).await));
        assert!(alone.count() > 0, "no run of {count} nodes was interrupted at the final entry");
    }
}
