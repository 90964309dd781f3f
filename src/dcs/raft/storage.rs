//! A node's persistent state: its ID, the Raft vote and log, and the last snapshot.
//!
//! Each change is one transaction on a single file, and is durable when its method returns. The commit index is not
//! stored: a node learns it from the leader.

use super::protocol::NodeId;
use super::types::{Entry, LogId, Snapshot, Types, Vote};
use crate::sys::durable;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, RaftLogReader};
use parking_lot::Mutex;
use redb::{Database, Error, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition, WriteTransaction};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Log entries by index, as JSON.
const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
/// Single values, as JSON.
const FACTS: TableDefinition<&str, &[u8]> = TableDefinition::new("facts");
const NODE: &str = "node";
const VOTE: &str = "vote";
const PURGED: &str = "purged";
const SNAPSHOT: &str = "snapshot";
/// A snapshot that openraft is about to install.
const ARRIVING: &str = "arriving";

/// The log is short and is read from its end, so a small cache is enough.
const CACHE: usize = 256 << 10;
/// A message to a follower must be sent and stored within the timeout of a heartbeat.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// The file of the node with this address.
#[must_use]
pub fn node_file(data_dir: &Path, address: &str) -> PathBuf {
    data_dir.join(format!("{address}.redb"))
}

/// The node's file. Clones share it, and closing one closes all.
#[derive(Clone)]
pub struct Storage {
    node: NodeId,
    /// `None` once closed.
    database: Arc<Mutex<Option<Database>>>,
    /// The entries of the last append, which are already on disk. openraft reads each one back for every follower, and
    /// to apply it.
    appended: Arc<Mutex<Vec<Entry>>>,
}

impl Storage {
    /// Opens the file, or creates it with a new node ID.
    ///
    /// # Errors
    /// Another process has it open, it is damaged, or the disk fails.
    pub fn open(path: &Path) -> Result<Self, Error> {
        // An inaccessible file must not count as missing, or it would be replaced.
        if !path.try_exists()? {
            make(path)?;
        }
        Self::with(builder().create(path)?)
    }

    /// Like [`Storage::open`], on a custom backend.
    ///
    /// # Errors
    /// See [`Storage::open`].
    pub fn on(backend: impl StorageBackend) -> Result<Self, Error> {
        Self::with(builder().create_with_backend(backend)?)
    }

    fn with(database: Database) -> Result<Self, Error> {
        let mut storage = Self { node: 0, database: Arc::new(Mutex::new(Some(database))), appended: Arc::default() };
        storage.node = storage.fact(NODE)?.unwrap_or_else(|| fastrand::u64(1..));
        // Write even if the ID exists, to detect an unwritable disk now instead of at the first vote.
        storage.change(|transaction| {
            transaction.open_table(LOG)?;
            write(transaction, NODE, &storage.node)
        })?;
        Ok(storage)
    }

    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// Closes the file. Later operations fail.
    ///
    /// # Errors
    /// The disk fails. The file is closed regardless.
    pub fn close(&self) -> Result<(), Error> {
        let database = self.database.lock().take();
        self.appended.lock().clear();
        database.map_or(Ok(()), |database| Ok(database.close()?))
    }

    /// Call at startup. The leader from before the stop may no longer be the leader. If it was this node, it must be
    /// re-elected, because it does not know what was committed.
    ///
    /// # Errors
    /// The disk fails.
    pub fn forget_leader(&self) -> Result<(), Error> {
        match self.fact::<Vote>(VOTE)? {
            Some(vote) if vote.committed => self.store(VOTE, &Vote { committed: false, ..vote }),
            _ => Ok(()),
        }
    }

    /// The last snapshot.
    ///
    /// # Errors
    /// The disk fails or the file is damaged.
    pub fn snapshot(&self) -> Result<Option<Snapshot>, Error> {
        let place = |snapshot: &Option<Snapshot>| snapshot.as_ref().and_then(|snapshot| snapshot.meta.last_log_id);
        let kept: Option<Snapshot> = self.fact(SNAPSHOT)?;
        let purged: Option<LogId> = self.fact(PURGED)?;
        if purged <= place(&kept) {
            return Ok(kept);
        }
        let arriving = self.fact(ARRIVING)?;
        Ok(if place(&arriving) >= purged { arriving } else { kept })
    }

    /// Stores a snapshot from the leader before openraft gets it. openraft purges the entries that a snapshot replaces
    /// before it installs the snapshot, so a crash in between would otherwise lose both.
    ///
    /// # Errors
    /// The disk fails.
    pub fn expect_snapshot(&self, snapshot: &Snapshot) -> Result<(), Error> {
        self.store(ARRIVING, snapshot)
    }

    /// Replaces the stored snapshot.
    ///
    /// # Errors
    /// The disk fails.
    pub fn keep_snapshot(&self, snapshot: &Snapshot) -> Result<(), Error> {
        self.store(SNAPSHOT, snapshot)
    }

    /// Gives a new file the state of a node whose log ends with this snapshot.
    pub(super) fn begin_with(&self, snapshot: &Snapshot, last: LogId) -> Result<(), Error> {
        self.change(|transaction| {
            write(transaction, SNAPSHOT, snapshot)?;
            write(transaction, PURGED, &last)?;
            write(transaction, VOTE, &Vote::new(last.leader_id.term, self.node))
        })
    }

    fn read<T>(&self, work: impl FnOnce(&redb::ReadTransaction) -> Result<T, Error>) -> Result<T, Error> {
        let held = self.database.lock();
        let database = held.as_ref().ok_or(Error::DatabaseClosed)?;
        work(&database.begin_read()?)
    }

    fn change<T>(&self, work: impl FnOnce(&WriteTransaction) -> Result<T, Error>) -> Result<T, Error> {
        let held = self.database.lock();
        let database = held.as_ref().ok_or(Error::DatabaseClosed)?;
        self.appended.lock().clear();
        let transaction = database.begin_write()?;
        let result = work(&transaction)?;
        transaction.commit()?;
        Ok(result)
    }

    fn fact<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Error> {
        self.read(|transaction| {
            let facts = match transaction.open_table(FACTS) {
                Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
                facts => facts?,
            };
            facts.get(name)?.map(|text| parse(name, text.value())).transpose()
        })
    }

    fn store(&self, name: &str, value: &impl Serialize) -> Result<(), Error> {
        self.change(|transaction| write(transaction, name, value))
    }

    pub(super) fn entries(&self, range: impl RangeBounds<u64>) -> Result<Vec<Entry>, Error> {
        if let Some(entries) = self.among_appended(&range) {
            return Ok(entries);
        }
        self.read(|transaction| {
            let log = transaction.open_table(LOG)?;
            let entries = log.range((range.start_bound().cloned(), range.end_bound().cloned()))?;
            entries.map(|entry| entry.map_err(Error::from).and_then(|(_, text)| parse("log", text.value()))).collect()
        })
    }

    /// Where a message with the entries from `start` must end. It has at least one.
    fn batch_end(&self, start: u64, end: u64) -> Result<u64, Error> {
        if end <= start + 1 {
            return Ok(end);
        }
        self.read(|transaction| {
            let (log, mut bytes) = (transaction.open_table(LOG)?, 0);
            for entry in log.range(start..end)? {
                let (index, text) = entry?;
                bytes += text.value().len();
                if bytes > MAX_BATCH_BYTES {
                    return Ok(index.value().max(start + 1));
                }
            }
            Ok(end)
        })
    }

    /// The entries of a range, if it is within the last append.
    fn among_appended(&self, range: &impl RangeBounds<u64>) -> Option<Vec<Entry>> {
        let appended = self.appended.lock();
        let (Bound::Included(start), Bound::Excluded(end)) = (range.start_bound(), range.end_bound()) else {
            return None;
        };
        let first = appended.first()?.log_id.index;
        let place = |index: &u64| usize::try_from(index.checked_sub(first)?).ok();
        appended.get(place(start)?..place(end)?).map(<[_]>::to_vec)
    }

    fn log_state(&self) -> Result<LogState<Types>, Error> {
        let last_purged_log_id: Option<LogId> = self.fact(PURGED)?;
        let last = self.read(|transaction| {
            let log = transaction.open_table(LOG)?;
            log.last()?.map(|(_, text)| parse::<Entry>("log", text.value())).transpose()
        })?;
        Ok(LogState { last_purged_log_id, last_log_id: last.map(|entry| entry.log_id).or(last_purged_log_id) })
    }
}

/// Creates the file under a temporary name, because redb cannot open a new file that a full disk or a crash left
/// incomplete.
fn make(path: &Path) -> Result<(), Error> {
    let draft = path.with_extension("new");
    durable::remove_file(&draft)?;
    builder().create(&draft)?.close()?;
    // The dynamic configuration may contain credentials.
    std::fs::set_permissions(&draft, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    Ok(durable::rename(&draft, path)?)
}

fn builder() -> redb::Builder {
    let mut builder = Database::builder();
    // The file is small, so the check is cheap. Without it, a damaged file could crash the process.
    builder.set_cache_size(CACHE).set_check_integrity_on_open(true);
    builder
}

fn write(transaction: &WriteTransaction, name: &str, value: &impl Serialize) -> Result<(), Error> {
    transaction.open_table(FACTS)?.insert(name, text(value)?.as_slice())?;
    Ok(())
}

fn text(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(value).map_err(|error| Error::Corrupted(format!("cannot be written: {error}")))
}

fn parse<T: DeserializeOwned>(what: &str, text: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(text).map_err(|error| Error::Corrupted(format!("{what}: {error}")))
}

impl RaftLogReader<Types> for Storage {
    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.fact(VOTE).map_err(io::Error::other)
    }

    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        self.entries(range).map_err(io::Error::other)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let batch = self.batch_end(start, end).and_then(|end| self.entries(start..end));
        batch.map_err(io::Error::other)
    }
}

impl RaftLogStorage<Types> for Storage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        self.log_state().map_err(io::Error::other)
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.store(VOTE, vote).map_err(io::Error::other)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let done = self.change(|transaction| {
            let mut log = transaction.open_table(LOG)?;
            for entry in &entries {
                log.insert(entry.log_id.index, text(entry)?.as_slice())?;
            }
            Ok(())
        });
        done.map_err(io::Error::other)?;
        *self.appended.lock() = entries;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let since = last.map_or(0, |id| id.index + 1);
        let done = self.change(|transaction| Ok(transaction.open_table(LOG)?.retain_in(since.., |_, _| false)?));
        done.map_err(io::Error::other)
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let done = self.change(|transaction| {
            transaction.open_table(LOG)?.retain_in(..=upto.index, |_, _| false)?;
            write(transaction, PURGED, &upto)
        });
        done.map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_limited_in_bytes_but_has_one_entry() {
        let dir = tempfile::tempdir().unwrap();
        let storage = Storage::open(&dir.path().join("node")).unwrap();
        let sizes = [10, 10, MAX_BATCH_BYTES, 2 * MAX_BATCH_BYTES, 10, 10];
        let fill = |transaction: &WriteTransaction| {
            let mut log = transaction.open_table(LOG)?;
            for (index, size) in (0..).zip(sizes) {
                log.insert(index, vec![b' '; size].as_slice())?;
            }
            Ok(())
        };
        storage.change(fill).unwrap();
        assert_eq!([0, 2, 3, 4].map(|start| storage.batch_end(start, 6).unwrap()), [2, 3, 4, 6]);
    }
}
