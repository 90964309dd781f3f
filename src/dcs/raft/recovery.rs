//! Makes a new store of one node from the file of a node that has lost its majority. All functions block.

use super::protocol::{Action, Command, Expect, Item};
use super::security::Security;
use super::settings::RaftSettings;
use super::state::State;
use super::storage::Storage;
use super::types::{LogId, Snapshot, SnapshotMeta, StoredMembership};
use crate::sys::durable;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::{BasicNode, EntryPayload, Membership};
use redb::StorageBackend as _;
use redb::backends::InMemoryBackend;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// What a node's file holds. Empty if there is no file.
#[derive(Default)]
pub struct Contents {
    pub items: Vec<Item>,
    /// Their addresses.
    pub voters: Vec<String>,
}

/// Reads a copy of the file, so the node may be running. The entire log is applied, because any entry can have been
/// committed.
pub fn read(file: &Path) -> anyhow::Result<Contents> {
    if !file.try_exists()? {
        return Ok(Contents::default());
    }
    let (bytes, copy) = (std::fs::read(file)?, InMemoryBackend::new());
    copy.set_len(bytes.len().try_into()?)?;
    copy.write(0, &bytes)?;
    let storage = Storage::on(copy)?;
    let (meta, mut state) = storage.snapshot()?.map(|it| (it.meta, it.state)).unwrap_or_default();
    let mut membership = meta.last_membership.membership().clone();
    for entry in storage.entries(meta.last_log_id.map_or(0, |id| id.index + 1)..)? {
        match entry.payload {
            EntryPayload::Blank => {}
            // A refused command changes nothing, as on a running node.
            EntryPayload::Normal(command) => drop(state.apply(entry.log_id.index, &command)),
            EntryPayload::Membership(next) => membership = next,
        }
    }
    let voters = membership.voter_ids().filter_map(|id| Some(membership.get_node(&id)?.addr.clone())).collect();
    Ok(Contents { items: state.items(""), voters })
}

/// Replaces the file atomically. The node gets a new ID, so it accepts no entries from the old store.
pub fn replace(file: &Path, address: &str, keys: BTreeMap<String, String>) -> anyhow::Result<()> {
    let mut state = State::default();
    for (id, (key, value)) in (1..).zip(keys) {
        let action = Action::Put { key, value, expect: Expect::Anything, bound: false };
        anyhow::ensure!(state.apply(0, &Command { id, writer: 0, session: None, action }).is_ok(), "a key was refused");
    }
    let draft = file.with_extension("recovered");
    file.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    durable::remove_file(&draft)?;
    let storage = Storage::open(&draft)?;
    let node = storage.node();
    let last = LogId::new(LeaderId { term: 1, node_id: node }, 1);
    let alone = Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, BasicNode::new(address))]))?;
    let last_membership = StoredMembership::new(Some(last), alone);
    let meta = SnapshotMeta { last_log_id: Some(last), last_membership };
    storage.begin_with(&Snapshot { meta, state }, last)?;
    storage.close()?;
    Ok(durable::rename(&draft, file)?)
}

/// Whether a node has the file open.
#[must_use]
pub fn is_in_use(file: &Path) -> bool {
    file.exists() && matches!(Storage::open(file).and_then(|it| it.close()), Err(redb::Error::DatabaseAlreadyOpen))
}

/// The file that keeps this host out of every store, because a node has rejected its key as revoked.
#[must_use]
pub fn removal_marker(raft: &RaftSettings) -> Option<PathBuf> {
    Security::new(raft).ok()?.removal_marker()
}
