//! Spare voters: when they vote, and that their absence costs nothing.

use super::client::Client;
use super::membership::{formed, keys, write};
use super::runs::run;
use super::world::{World, address};
use patroni::dcs::raft::protocol::{Envelope, Request, Response};
use std::time::Duration;
use tokio::time::sleep;

const SETTLING: Duration = Duration::from_secs(10);

/// The sorted addresses of the voters, as this node knows them after a while.
async fn voters(world: &World, node: &str) -> Vec<String> {
    sleep(SETTLING).await;
    let members = world.status(node).await.unwrap().members.into_iter();
    let mut voters: Vec<_> = members.filter(|member| member.voter).map(|member| member.address).collect();
    voters.sort();
    voters
}

#[test]
fn a_spare_votes_only_as_the_third_node() {
    for seed in 0..4 {
        run(seed, async |world| {
            let mut all = formed(&world, 3).await;
            all.push(address(4));
            world.set_spares(&all[3..]);
            for _ in 0..2 {
                world.start(&all[3], &all).await;
                assert_eq!(voters(&world, &all[3]).await, all[..3]);
                write(&Client::new(&world, &all[3..], 0), "/a").await;
                world.crash(&all[3]);
            }
            world.crash(&all[2]);
            sleep(SETTLING).await;
            write(&Client::new(&world, &all[..2], 0), "/b").await;

            world.start(&all[3], &all).await;
            let removal = Envelope::new(SETTLING, Request::Remove { address: all.remove(2) });
            assert!(matches!(world.ask(&all[0], &all[0], &removal).await, Ok(Response::Done)));
            assert_eq!(voters(&world, &all[0]).await, all);
            world.crash(&all[0]);
            sleep(SETTLING).await;
            assert_eq!(keys(&Client::new(&world, &all[1..], 0)).await, ["/a", "/b"]);
        });
    }
}

#[test]
fn any_node_gives_up_its_vote_without_an_outage_and_gets_it_back() {
    for spare in 0..4 {
        run(7, async |world| {
            let all = formed(&world, 4).await;
            let mut others = all.clone();
            world.set_spares(&[others.remove(spare)]);
            for _ in 0..30 {
                let before = world.clock.mono();
                write(&Client::new(&world, &others, 0), "/a").await;
                assert!(world.clock.mono().since(before) < Duration::from_millis(500));
                sleep(Duration::from_millis(50)).await;
            }
            assert_eq!(voters(&world, &others[0]).await, others);
            world.set_spares(&[]);
            assert_eq!(voters(&world, &others[0]).await, all);
        });
    }
}
