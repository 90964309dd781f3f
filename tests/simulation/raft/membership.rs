//! Forming a store and changing its membership.

use super::client::Client;
use super::runs::run;
use super::world::{World, address};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use openraft::testing::log_id;
use patroni::dcs::raft::protocol::{Action, Envelope, Expect, Failure, Request, Response};
use patroni::dcs::raft::types::{Entry, Types, Vote};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const TIME_LIMIT: Duration = Duration::from_secs(10);
const SOON: Duration = Duration::from_secs(20);

fn addresses(count: usize) -> Vec<String> {
    (1..=count).map(address).collect()
}

pub async fn write(client: &Client, key: &str) {
    let put = Action::Put { key: key.to_owned(), value: "x".to_owned(), expect: Expect::Anything, bound: false };
    client.act(None, put, TIME_LIMIT).await.unwrap().unwrap();
}

pub async fn keys(client: &Client) -> Vec<String> {
    client.read(TIME_LIMIT).await.unwrap().1.into_iter().map(|item| item.key).collect()
}

pub async fn formed(world: &World, count: usize) -> Vec<String> {
    let all = addresses(count);
    for address in &all {
        world.start(address, &all).await;
    }
    world.settled(&all, SOON).await;
    all
}

#[test]
fn a_node_without_partners_is_a_store_at_once() {
    run(1, async |world| {
        let all = formed(&world, 1).await;
        let client = Client::new(&world, &all, 0);
        write(&client, "/a").await;
        world.stop(&all[0]).await;
        world.start(&all[0], &all).await;
        assert_eq!(keys(&client).await, ["/a"]);
    });
}

#[test]
fn a_store_is_formed_only_when_all_are_there_and_agree() {
    run(2, async |world| {
        let all = addresses(3);
        world.start(&all[0], &all).await;
        world.start(&all[1], &all).await;
        sleep(Duration::from_secs(60)).await;
        assert!(!world.status(&all[0]).await.unwrap().initialized);
        // The third node is configured with different partners.
        world.start(&all[2], &[address(1), address(3), address(4)]).await;
        sleep(Duration::from_secs(60)).await;
        assert!(!world.status(&all[0]).await.unwrap().initialized);
        world.stop(&all[2]).await;
        world.start(&all[2], &all).await;
        world.settled(&all, SOON).await;
    });
}

#[test]
fn a_fourth_node_joins_and_leaves() {
    run(3, async |world| {
        let mut all = formed(&world, 3).await;
        write(&Client::new(&world, &all, 0), "/a").await;
        all.push(address(4));
        world.start(&all[3], &all).await;
        world.settled(&all, SOON).await;
        assert_eq!(keys(&Client::new(&world, &all, 3)).await, ["/a"]);
        // Remove the leader through another node.
        let leader = world.status(&all[0]).await.unwrap().leader.unwrap();
        let members = world.status(&all[0]).await.unwrap().members;
        let gone = members.into_iter().find(|member| member.node == leader).unwrap().address;
        all.retain(|address| *address != gone);
        let request = Request::Remove { address: gone.clone() };
        let response = world.ask(&all[0], &all[0], &Envelope::new(TIME_LIMIT, request)).await.unwrap();
        assert!(matches!(response, Response::Done), "{response:?}");
        world.settled(&all, SOON).await;
        // The removed node keeps running but does not rejoin or disturb the others.
        let term = world.status(&all[0]).await.unwrap().term;
        sleep(Duration::from_secs(120)).await;
        world.settled(&all, SOON).await;
        assert_eq!(world.status(&all[0]).await.unwrap().term, term);
        write(&Client::new(&world, &all, 0), "/b").await;
    });
}

/// Each still counts the other one, so neither can tell the other that it was removed.
#[test]
fn nodes_that_were_removed_while_they_were_down_join_again_together() {
    run(15, async |world| {
        let all = formed(&world, 5).await;
        for address in &all[..2] {
            world.stop(address).await;
        }
        for address in &all[..2] {
            let request = Request::Remove { address: address.clone() };
            let response = world.ask(&all[2], &all[2], &Envelope::new(TIME_LIMIT, request)).await.unwrap();
            assert!(matches!(response, Response::Done), "{response:?}");
        }
        world.settled(&all[2..], SOON).await;
        for address in &all[..2] {
            world.start(address, &all).await;
        }
        world.settled(&all, SOON).await;
    });
}

#[test]
fn the_last_node_is_not_removed() {
    run(4, async |world| {
        let all = formed(&world, 1).await;
        let request = Request::Remove { address: all[0].clone() };
        let response = world.ask(&all[0], &all[0], &Envelope::new(TIME_LIMIT, request)).await.unwrap();
        assert!(matches!(response, Response::Failed(Failure::Refused(_))), "{response:?}");
    });
}

#[test]
fn a_node_that_lost_its_disk_takes_its_old_place() {
    run(5, async |world| {
        let all = formed(&world, 3).await;
        let client = Client::new(&world, &all, 0);
        for number in 0..100 {
            write(&client, &format!("/{number}")).await;
        }
        for address in &all {
            world.crash(address);
            world.lose_disk(address);
            world.start(address, &all).await;
            world.settled(&all, SOON).await;
        }
        assert_eq!(keys(&client).await.len(), 100);
    });
}

/// The disk is restored from a VM snapshot that is older than the start of the leader's log.
#[test]
fn a_node_whose_disk_was_set_back_catches_up() {
    run(12, async |world| {
        let all = formed(&world, 3).await;
        let client = Client::new(&world, &all, 0);
        write(&client, "/before").await;
        let status = world.status(&all[0]).await.unwrap();
        let leader = status.members.iter().find(|member| Some(member.node) == status.leader).unwrap().address.clone();
        let others: Vec<&String> = all.iter().filter(|address| **address != leader).collect();
        world.stop(others[0]).await;
        let image = world.disk(others[0]).image();
        world.start(others[0], &all).await;
        for number in 0..200 {
            write(&client, &format!("/{number}")).await;
        }
        world.crash(others[0]);
        world.set_disk(others[0], image);
        world.start(others[0], &all).await;
        // From now on every majority needs this node. The leader is then this node or the one that was never restored.
        sleep(SOON).await;
        world.crash(others[1]);
        write(&client, "/after").await;
        world.start(others[1], &all).await;
        world.settled(&all, SOON).await;
        world.crash(&leader);
        assert_eq!(keys(&Client::new(&world, &all, 0)).await.len(), 202);
    });
}

#[test]
fn no_hole_gets_into_a_log() {
    run(13, async |world| {
        let all = formed(&world, 1).await;
        let status = world.status(&all[0]).await.unwrap();
        let entry = |index| Entry { log_id: log_id::<Types>(99, 1, index), payload: EntryPayload::Blank };
        for (before, entries) in [(None, vec![entry(7)]), (Some(log_id::<Types>(1, 1, 3)), vec![entry(4), entry(6)])] {
            let vote = Vote::new_committed(99, 1);
            let request = AppendEntriesRequest::<Types> { vote, prev_log_id: before, entries, leader_commit: None };
            let content = serde_json::value::to_raw_value(&request).unwrap();
            let request = Request::Raft { target: status.node, call: "append".to_owned(), content };
            let response = world.ask(&all[0], &all[0], &Envelope::new(TIME_LIMIT, request)).await.unwrap();
            assert!(matches!(response, Response::Failed(Failure::Refused(_))), "{response:?}");
        }
        assert_eq!(world.status(&all[0]).await.unwrap().term, status.term);
    });
}

#[test]
fn nodes_that_move_with_their_files_one_after_the_other_stay_the_same() {
    for count in [1, 3] {
        run(11, async |world| {
            let mut all = formed(&world, count).await;
            write(&Client::new(&world, &all, 0), "/a").await;
            for number in 0..count {
                let old = std::mem::replace(&mut all[number], address(number + 10));
                world.stop(&old).await;
                world.rename_disk(&old, &all[number]);
                world.start(&all[number], &all).await;
                // The store would not settle if the old address were still a voter.
                world.settled(&all, SOON).await;
            }
            assert_eq!(keys(&Client::new(&world, &all, 0)).await, ["/a"]);
        });
    }
}

#[test]
fn all_restart_at_once() {
    run(6, async |world| {
        let all = formed(&world, 3).await;
        let client = Client::new(&world, &all, 2);
        write(&client, "/a").await;
        for address in &all {
            world.crash(address);
        }
        for address in &all {
            world.start(address, &all).await;
        }
        assert_eq!(keys(&client).await, ["/a"]);
    });
}

#[test]
fn without_a_majority_nothing_is_promised_and_all_end_in_time() {
    run(7, async |world| {
        let all = formed(&world, 3).await;
        let leader = world.status(&all[0]).await.unwrap().leader.unwrap();
        let mut left = None;
        for address in &all {
            if world.status(address).await.unwrap().node == leader {
                left = Some(address.clone());
            } else {
                world.crash(address);
            }
        }
        let left = left.unwrap();
        let ask = async |request| {
            let envelope = Envelope::new(TIME_LIMIT, request);
            timeout(TIME_LIMIT, world.ask(&left, &left, &envelope)).await.unwrap().unwrap()
        };
        let read = || Request::Read { prefix: "/".to_owned() };
        assert!(matches!(ask(read()).await, Response::Failed(Failure::NotDone(_))));
        // The node now knows that it has no majority and rejects the write immediately.
        let action = Action::Delete { key: "/a".to_owned(), value: None, version: None };
        let command = patroni::dcs::raft::protocol::Command { id: 1, writer: 0, session: None, action };
        let response = ask(Request::Write(command)).await;
        assert!(matches!(response, Response::Failed(Failure::NotDone(_))), "{response:?}");
        assert_eq!(world.status(&left).await.unwrap().leader, None);
        // A watch returns immediately, so that the client checks again.
        let watch = Request::Watch { prefix: "/".to_owned(), after: 0 };
        let back = async {
            sleep(Duration::from_secs(3)).await;
            for address in all.iter().filter(|address| **address != left) {
                world.start(address, &all).await;
            }
        };
        let (response, ()) = tokio::join!(ask(watch), back);
        assert!(matches!(response, Response::Changes { regained: true, .. }), "{response:?}");
        assert!(matches!(ask(read()).await, Response::Items { .. }));
    });
}

#[test]
fn a_node_that_comes_back_does_not_unseat_the_leader() {
    run(8, async |world| {
        let all = formed(&world, 3).await;
        let status = world.status(&all[0]).await.unwrap();
        let follower = {
            let leader = status.members.iter().find(|member| Some(member.node) == status.leader).unwrap();
            all.iter().find(|address| **address != leader.address).unwrap()
        };
        for other in all.iter().filter(|other| *other != follower) {
            world.cut(follower, other);
            world.cut(other, follower);
        }
        sleep(Duration::from_secs(300)).await;
        world.mend();
        sleep(Duration::from_secs(10)).await;
        let after = world.status(follower).await.unwrap();
        assert_eq!((after.term, after.leader), (status.term, status.leader));
    });
}

#[test]
fn a_leader_that_is_stopped_or_dies_is_replaced_at_once() {
    let mut gaps = Vec::new();
    for seed in 0..40 {
        let is_stopped = seed % 2 == 0;
        gaps.push(run(seed, async |world| {
            let all = formed(&world, 3).await;
            let status = world.status(&all[0]).await.unwrap();
            let leader = status.members.iter().find(|member| Some(member.node) == status.leader).unwrap();
            // Somewhere between two heartbeats.
            sleep(Duration::from_millis(1000 + 13 * seed)).await;
            let beside = all.iter().position(|address| *address != leader.address).unwrap();
            if is_stopped {
                world.stop(&leader.address).await;
            } else {
                world.crash(&leader.address);
            }
            let client = Client::new(&world, &all, beside);
            let before = world.clock.mono();
            write(&client, "/a").await;
            world.clock.mono().since(before)
        }));
    }
    gaps.sort_unstable();
    // Much earlier than the heartbeat timeout. In one case out of four, the election needs a second round.
    assert!(gaps[15] < Duration::from_millis(500) && gaps[39] < Duration::from_secs(10), "{gaps:?}");
}

#[test]
fn a_full_disk_stops_a_node_until_there_is_free_space() {
    run(10, async |world| {
        let all = formed(&world, 1).await;
        let client = Client::new(&world, &all, 0);
        write(&client, "/a").await;
        world.disk(&all[0]).fill(true);
        let put = Action::Put { key: "/b".to_owned(), value: "x".to_owned(), expect: Expect::Anything, bound: false };
        client.act(None, put, TIME_LIMIT).await.unwrap_err();
        let Response::Failed(failure) =
            world.ask("", &all[0], &Envelope::new(TIME_LIMIT, Request::Status)).await.unwrap()
        else {
            panic!("it goes on without a disk")
        };
        assert!(failure.to_string().contains("is suspended"), "{failure}");
        world.disk(&all[0]).fill(false);
        sleep(Duration::from_secs(15)).await;
        assert!(keys(&client).await.contains(&"/a".to_owned()));
    });
}

#[test]
fn watchers_are_notified_when_the_node_stalls() {
    run(12, async |world| {
        let all = formed(&world, 1).await;
        let client = Client::new(&world, &all, 0);
        write(&client, "/a").await;
        let (after, _) = client.read(TIME_LIMIT).await.unwrap();
        // The time that an agent waits on its local node.
        let watch = Envelope::new(Duration::from_secs(300), Request::Watch { prefix: "/".to_owned(), after });
        let failing = async {
            sleep(Duration::from_secs(1)).await;
            world.disk(&all[0]).fill(true);
            let put =
                Action::Put { key: "/b".to_owned(), value: String::new(), expect: Expect::Anything, bound: false };
            client.act(None, put, TIME_LIMIT).await.unwrap_err();
        };
        let (response, ()) = tokio::join!(timeout(TIME_LIMIT, world.ask(&all[0], &all[0], &watch)), failing);
        assert!(matches!(response, Ok(Ok(Response::Failed(_)))), "{response:?}");
    });
}
