//! Reads, writes and deletes keys as ZooKeeper nodes.

use super::protocol::{Refusal, Reply, Request, Stat};
use super::session::Response;
use super::{ZooKeeperStore, of_refusal, revision};
use crate::cluster::Revision;
use crate::dcs::failover::{Effect, Retries};
use crate::dcs::key_value::{Entry, Expect, changed_by_other, refused_write};
use crate::dcs::{DcsError, countdown};
use std::time::Duration;

/// An operation gives up if the node changes this many times.
const TURNS: usize = 3;
/// Written instead of deleting the node. A recreated node restarts its versions, so a late write for an old version
/// could match it. Patroni does the same for `sync`.
const DELETED: &str = "{}";

/// The state of a node before a write.
enum NodeState {
    /// The node exists and may be overwritten at this version (`None`: any).
    Present(Option<i32>),
    /// The node is missing and may be created.
    Missing,
    /// The precondition does not hold.
    Other(Option<(Vec<u8>, Stat)>),
}

impl ZooKeeperStore {
    /// Reads all nodes of the cluster. The leader key is read first, so the others are at least as recent. No member
    /// therefore races with a `sync` key from before the last leader lost the lock.
    pub(super) async fn nodes(&self, time_limit: Duration) -> Result<Vec<(String, Vec<u8>, Stat)>, DcsError> {
        let left = countdown(&self.clock, time_limit);
        let root = self.root();
        let list = [Request::sync(&root), Request::children(&root, false)];
        let response = self.data.ask(Effect::Read, Retries::UntilTimeout, left(), &list).await?;
        let mut folders = vec![(root.clone(), children(&response, 1)?)];
        let mut nodes = Vec::new();
        while !folders.is_empty() {
            let mut paths: Vec<String> = folders
                .iter()
                .flat_map(|(path, names)| names.iter().map(move |name| format!("{path}/{name}")))
                .collect();
            let leader = self.keys.key("leader");
            paths.sort_by_key(|path| *path != leader);
            if paths.is_empty() {
                break;
            }
            let read: Vec<Request> = paths.iter().map(|path| Request::get(path)).collect();
            let response = self.data.ask(Effect::Read, Retries::UntilTimeout, left(), &read).await?;
            let mut parents = Vec::new();
            for (path, reply) in paths.iter().zip(&response.replies) {
                match reply.data() {
                    Ok((data, stat)) => {
                        if stat.children > 0 {
                            parents.push(path.clone());
                        }
                        nodes.push((path.clone(), data, stat));
                    }
                    // It was deleted in the meantime.
                    Err(Refusal::NoNode) => {}
                    Err(refusal) => return Err(of_refusal(refusal)),
                }
            }
            folders.clear();
            if !parents.is_empty() {
                let list: Vec<Request> = parents.iter().map(|path| Request::children(path, false)).collect();
                let response = self.data.ask(Effect::Read, Retries::UntilTimeout, left(), &list).await?;
                for (at, path) in parents.iter().enumerate() {
                    folders.push((path.clone(), children(&response, at)?));
                }
            }
        }
        Ok(nodes)
    }

    pub(super) fn entry(&self, path: &str, data: Vec<u8>, stat: Stat) -> Option<Entry> {
        let is_folder = data.is_empty() && stat.children > 0;
        let is_deleted = data == DELETED.as_bytes() && path == self.keys.key("sync");
        let own = self.lease.id();
        (!is_folder && !is_deleted).then(|| Entry {
            key: path.strip_prefix(&self.chroot).unwrap_or(path).to_owned(),
            value: data,
            revision: revision(stat.changed),
            own_session: own != 0 && stat.owner == own,
        })
    }

    pub(super) async fn write(
        &self,
        name: &str,
        value: &str,
        expect: Expect,
        retries: Retries,
        time_limit: Duration,
    ) -> Result<Revision, DcsError> {
        let (left, path) = (countdown(&self.clock, time_limit), self.keys.key(name));
        let _writing = self.watcher.writing(name);
        let mut perhaps_done = false;
        for _ in 0..TURNS {
            let place = self.place(&path, expect, left()).await?;
            let requests = match &place {
                NodeState::Present(version) => vec![Request::set(&path, value, *version)],
                NodeState::Missing => {
                    vec![Request::create(&path, value, &self.permissions, false), Request::exists(&path, false)]
                }
                NodeState::Other(present) => {
                    let present = present.as_ref().map(|(data, stat)| (data.as_slice(), revision(stat.changed)));
                    return refused_write(name, value, perhaps_done, present);
                }
            };
            let response = self.data.ask(Effect::Write, retries, left(), &requests).await?;
            perhaps_done |= response.perhaps_done_before;
            let refusal = response.first()?.refusal();
            // The version is in the response to `set`, or to the `exists` that follows `create`.
            match refusal.map_or_else(|| response.replies.last().map_or(Err(Refusal::NoNode), Reply::stat), Err) {
                Ok(stat) => return Ok(self.note(name, stat.changed)),
                Err(Refusal::NoNode) if matches!(place, NodeState::Missing) => self.make_parents(&path, left()).await?,
                Err(Refusal::NoNode | Refusal::NodeExists | Refusal::BadVersion) => {}
                Err(refusal) => return Err(of_refusal(refusal)),
            }
        }
        Err(if perhaps_done { DcsError::Unknown(format!("{name} keeps changing")) } else { changed_by_other(name) })
    }

    async fn place(&self, path: &str, expect: Expect, time_limit: Duration) -> Result<NodeState, DcsError> {
        let present = self.read(path, time_limit).await?;
        Ok(match (expect, present) {
            (Expect::Anything, Some(_)) => NodeState::Present(None),
            (Expect::Anything | Expect::Absent, None) => NodeState::Missing,
            (Expect::Absent, Some((data, stat))) if self.entry(path, data.clone(), stat).is_none() => {
                NodeState::Present(Some(stat.version))
            }
            (Expect::Version(wanted), Some((_, stat))) if revision(stat.changed) == wanted => {
                NodeState::Present(Some(stat.version))
            }
            (_, present) => NodeState::Other(present),
        })
    }

    /// Reads a node as the ZooKeeper leader has it.
    pub(super) async fn read(&self, path: &str, time_limit: Duration) -> Result<Option<(Vec<u8>, Stat)>, DcsError> {
        let read = [Request::sync(path), Request::get(path)];
        let response = self.data.ask(Effect::Read, Retries::UntilTimeout, time_limit, &read).await?;
        match response.replies.last().map(Reply::data) {
            Some(Ok(node)) => Ok(Some(node)),
            Some(Err(Refusal::NoNode)) | None => Ok(None),
            Some(Err(refusal)) => Err(of_refusal(refusal)),
        }
    }

    /// Creates the missing parents of a node.
    pub(super) async fn make_parents(&self, path: &str, time_limit: Duration) -> Result<(), DcsError> {
        let ends = path.match_indices('/').map(|(at, _)| at).filter(|at| *at > 0);
        let folders: Vec<&str> = ends.filter_map(|at| path.get(..at)).collect();
        let make = folders.iter().map(|folder| Request::create(folder, "", &self.permissions, false));
        let response =
            self.data.ask(Effect::Read, Retries::UntilTimeout, time_limit, &make.collect::<Vec<_>>()).await?;
        // Creating an existing node may be denied too. The deepest node whose parent exists shows why the others are
        // missing.
        match response.replies.iter().map(Reply::refusal).rfind(|refusal| *refusal != Some(Refusal::NoNode)).flatten() {
            None | Some(Refusal::NodeExists) => Ok(()),
            Some(refusal) => Err(of_refusal(refusal)),
        }
    }

    pub(super) async fn remove(
        &self,
        name: &str,
        expect: Option<Revision>,
        time_limit: Duration,
    ) -> Result<(), DcsError> {
        let (left, path) = (countdown(&self.clock, time_limit), self.keys.key(name));
        if let Some(expect) = expect {
            let present = self.read(&path, left()).await?;
            if present.is_none_or(|(data, stat)| self.entry(&path, data, stat).is_none()) {
                return Err(changed_by_other(name));
            }
            let written = self.write(name, DELETED, Expect::Version(expect), Retries::UntilTimeout, left()).await;
            return written.map(|_| ());
        }
        let _writing = self.watcher.writing(name);
        let delete = [Request::delete(&path, None)];
        let response = self.data.ask(Effect::Write, Retries::UntilTimeout, left(), &delete).await?;
        match response.first()?.refusal() {
            None | Some(Refusal::NoNode) => {
                self.watcher.note(name, None);
                Ok(())
            }
            Some(refusal) => Err(of_refusal(refusal)),
        }
    }

    /// Deletes the nodes from the leaves to the root.
    pub(super) async fn remove_all(&self, time_limit: Duration) -> Result<(), DcsError> {
        let left = countdown(&self.clock, time_limit);
        for _ in 0..TURNS {
            let mut paths: Vec<String> = self.nodes(left()).await?.into_iter().map(|(path, ..)| path).collect();
            // `nodes` returns parents before their children.
            paths.reverse();
            paths.push(self.root());
            let delete: Vec<Request> = paths.iter().map(|path| Request::delete(path, None)).collect();
            let response = self.data.ask(Effect::Write, Retries::UntilTimeout, left(), &delete).await?;
            let mut refusals = response.replies.iter().filter_map(Reply::refusal);
            match refusals.rfind(|refusal| *refusal != Refusal::NoNode) {
                None => return Ok(()),
                // A member has just written its key again.
                Some(Refusal::NotEmpty) => {}
                Some(refusal) => return Err(of_refusal(refusal)),
            }
        }
        Err(DcsError::Conflict("running members keep recreating their keys: stop them first".to_owned()))
    }

    fn note(&self, name: &str, transaction: i64) -> Revision {
        self.watcher.note(name, Some(transaction));
        revision(transaction)
    }
}

/// The names of a node's children. Empty if the node is missing.
fn children(response: &Response, at: usize) -> Result<Vec<String>, DcsError> {
    match response.replies.get(at).map(Reply::names) {
        Some(Ok(names)) => Ok(names),
        Some(Err(Refusal::NoNode)) | None => Ok(Vec::new()),
        Some(Err(refusal)) => Err(of_refusal(refusal)),
    }
}
