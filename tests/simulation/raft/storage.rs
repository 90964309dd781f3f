//! The node's file: openraft's own suite, and what is left after a power failure.

use super::disk::Disk;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::testing::log_id;
use openraft::{EntryPayload, RaftLogReader, StorageError};
use patroni::clock::Clock;
use patroni::dcs::raft::machine::Machine;
use patroni::dcs::raft::protocol::{Action, Command};
use patroni::dcs::raft::storage::Storage;
use patroni::dcs::raft::types::{Entry, LogId, Types, Vote};
use std::ops::Range;

struct Build;

impl StoreBuilder<Types, Storage, Machine, ()> for Build {
    async fn build(&self) -> Result<((), Storage, Machine), StorageError<Types>> {
        let storage = Storage::on(Disk::default().open()).unwrap();
        let machine = Machine::new(storage.clone(), Clock::system()).unwrap();
        Ok(((), storage, machine))
    }
}

#[tokio::test]
async fn openraft_finds_nothing_wrong() {
    Suite::test_all(Build).await.unwrap();
}

/// What the file should hold.
#[derive(Clone, Debug, Default, PartialEq)]
struct Content {
    vote: Option<Vote>,
    purged: Option<LogId>,
    log: Vec<Entry>,
}

impl Content {
    async fn of(storage: &mut Storage) -> Self {
        let state = storage.get_log_state().await.unwrap();
        let log = storage.try_get_log_entries(..).await.unwrap();
        assert_eq!(state.last_log_id, log.last().map(|entry| entry.log_id).or(state.last_purged_log_id));
        Self { vote: storage.read_vote().await.unwrap(), purged: state.last_purged_log_id, log }
    }

    fn next(&self) -> u64 {
        self.log.last().map(|entry| entry.log_id.index).or(self.purged.map(|id| id.index)).map_or(0, |last| last + 1)
    }
}

#[derive(Debug)]
enum Change {
    Vote(Vote),
    Append(Vec<Entry>),
    Truncate(LogId),
    Purge(LogId),
}

fn entries(chance: &mut fastrand::Rng, term: u64, indices: Range<u64>) -> Vec<Entry> {
    let entry = |index| {
        let key = "x".repeat(chance.usize(..3000));
        let action = Action::Delete { key, value: None, version: None };
        let command = Command { id: index, writer: 0, session: None, action };
        Entry { log_id: log_id::<Types>(term, 1, index), payload: EntryPayload::Normal(command) }
    };
    indices.map(entry).collect()
}

impl Change {
    fn random(chance: &mut fastrand::Rng, content: &Content, term: u64) -> Self {
        let some = (!content.log.is_empty()).then(|| content.log[chance.usize(..content.log.len())].log_id);
        match (chance.u8(..10), some) {
            (0, _) => Self::Vote(Vote::new(term, chance.u64(..))),
            (1, Some(id)) => Self::Truncate(id),
            (2, Some(id)) => Self::Purge(id),
            _ => {
                let end = content.next() + chance.u64(1..5);
                Self::Append(entries(chance, term, content.next()..end))
            }
        }
    }

    fn apply(&self, content: &mut Content) {
        match self {
            Self::Vote(vote) => content.vote = Some(*vote),
            Self::Append(entries) => content.log.extend(entries.clone()),
            Self::Truncate(id) => content.log.retain(|entry| entry.log_id.index <= id.index),
            Self::Purge(id) => {
                content.purged = Some(*id);
                content.log.retain(|entry| entry.log_id.index > id.index);
            }
        }
    }

    async fn carry_out(&self, storage: &mut Storage) -> std::io::Result<()> {
        match self {
            Self::Vote(vote) => storage.save_vote(vote).await,
            Self::Append(entries) => Ok(storage.blocking_append(entries.clone()).await?),
            Self::Truncate(id) => storage.truncate_after(Some(*id)).await,
            Self::Purge(id) => storage.purge(*id).await,
        }
    }
}

/// Creates a node on a disk, with a few power failures during the creation.
fn opened(disk: &Disk) -> Storage {
    Storage::on(disk.open()).unwrap_or_else(|error| panic!("does not open: {error}"))
}

#[tokio::test]
async fn what_was_acknowledged_outlives_every_power_failure() {
    for seed in super::runs::seeds(super::runs::repetitions(150)) {
        eprintln!("seed {seed}");
        let mut chance = fastrand::Rng::with_seed(seed);
        let disk = Disk::default();
        let mut storage = opened(&disk);
        let node = storage.node();
        let mut content = Content::default();
        for term in 1..6 {
            disk.crash_after(chance.u64(..400));
            // A write that was in flight when the power failed is either complete or absent.
            let under_way = loop {
                let change = Change::random(&mut chance, &content, term);
                match change.carry_out(&mut storage).await {
                    Ok(()) => change.apply(&mut content),
                    Err(_) => break change,
                }
            };
            drop(storage);
            disk.crash(&mut chance);
            storage = opened(&disk);
            assert_eq!(storage.node(), node);
            let found = Content::of(&mut storage).await;
            if found != content {
                under_way.apply(&mut content);
                assert_eq!(found, content);
            }
        }
    }
}

/// Damage is reported. It neither crashes the process nor yields a valid file with different entries.
#[tokio::test]
async fn a_damaged_file_is_refused_or_intact() {
    let mut refused = 0;
    for seed in super::runs::seeds(300) {
        let mut chance = fastrand::Rng::with_seed(seed);
        let disk = Disk::default();
        let mut storage = opened(&disk);
        storage.blocking_append(entries(&mut chance, 1, 0..20)).await.unwrap();
        let content = Content::of(&mut storage).await;
        if chance.bool() {
            storage.close().unwrap();
        }
        drop(storage);
        disk.damage(&mut chance);
        match Storage::on(disk.open()) {
            Ok(mut storage) => assert_eq!(Content::of(&mut storage).await, content, "seed {seed}"),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > 0);
}
