//! Keys as nodes: reading them all, writing and deleting them.

use super::protocol::{Refusal, Reply, Request, Stat};
use super::session::Answer;
use super::{ZooKeeperStore, of_refusal, revision};
use crate::cluster::Revision;
use crate::dcs::failover::{Effect, Patience};
use crate::dcs::key_value::{Entry, Expect, changed_by_other, refused_write};
use crate::dcs::{DcsError, countdown};
use std::time::Duration;

/// More turns than this in one operation mean that the store does not come to rest.
const TURNS: usize = 3;
/// What stands in a node in place of its deletion: a node that is made anew begins its versions anew, and a late write over an
/// old version would hit it. Patroni does the same to `sync`.
const DELETED: &str = "{}";

/// What a key that is to be written is like.
enum Place {
    /// There is a node, and it may be written over this version (`None`: any).
    Present(Option<i32>),
    /// There is none, as expected or allowed.
    Missing,
    /// It is not as expected.
    Other(Option<(Vec<u8>, Stat)>),
}

impl ZooKeeperStore {
    /// All nodes of the cluster. The leader is read first: what is read after it is at least as new, so nobody races by a
    /// `sync` key from before the end of the last leader.
    pub(super) async fn nodes(&self, budget: Duration) -> Result<Vec<(String, Vec<u8>, Stat)>, DcsError> {
        let left = countdown(&self.clock, budget);
        let root = self.root();
        let list = [Request::sync(&root), Request::children(&root, false)];
        let answer = self.data.ask(Effect::Read, Patience::Budget, left(), &list).await?;
        let mut folders = vec![(root.clone(), children(&answer, 1)?)];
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
            let answer = self.data.ask(Effect::Read, Patience::Budget, left(), &read).await?;
            let mut parents = Vec::new();
            for (path, reply) in paths.iter().zip(&answer.replies) {
                match reply.data() {
                    Ok((data, stat)) => {
                        if stat.children > 0 {
                            parents.push(path.clone());
                        }
                        nodes.push((path.clone(), data, stat));
                    }
                    // It has gone meanwhile.
                    Err(Refusal::NoNode) => {}
                    Err(refusal) => return Err(of_refusal(refusal)),
                }
            }
            folders.clear();
            if !parents.is_empty() {
                let list: Vec<Request> = parents.iter().map(|path| Request::children(path, false)).collect();
                let answer = self.data.ask(Effect::Read, Patience::Budget, left(), &list).await?;
                for (at, path) in parents.iter().enumerate() {
                    folders.push((path.clone(), children(&answer, at)?));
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
        patience: Patience,
        budget: Duration,
    ) -> Result<Revision, DcsError> {
        let (left, path) = (countdown(&self.clock, budget), self.keys.key(name));
        let _writing = self.watcher.writing(name);
        let mut perhaps_done = false;
        for _ in 0..TURNS {
            let place = self.place(&path, expect, left()).await?;
            let requests = match &place {
                Place::Present(version) => vec![Request::set(&path, value, *version)],
                Place::Missing => {
                    vec![Request::create(&path, value, &self.permissions, false), Request::exists(&path, false)]
                }
                Place::Other(present) => {
                    let present = present.as_ref().map(|(data, stat)| (data.as_slice(), revision(stat.changed)));
                    return refused_write(name, value, perhaps_done, present);
                }
            };
            let answer = self.data.ask(Effect::Write, patience, left(), &requests).await?;
            perhaps_done |= answer.perhaps_done_before;
            let refusal = answer.first()?.refusal();
            // The version stands in the answer to a change, and in the second answer after a creation.
            match refusal.map_or_else(|| answer.replies.last().map_or(Err(Refusal::NoNode), Reply::stat), Err) {
                Ok(stat) => return Ok(self.note(name, stat.changed)),
                Err(Refusal::NoNode) if matches!(place, Place::Missing) => self.make_parents(&path, left()).await?,
                Err(Refusal::NoNode | Refusal::NodeExists | Refusal::BadVersion) => {}
                Err(refusal) => return Err(of_refusal(refusal)),
            }
        }
        Err(if perhaps_done {
            DcsError::Unknown(format!("{name} changes all the time"))
        } else {
            changed_by_other(name)
        })
    }

    async fn place(&self, path: &str, expect: Expect, budget: Duration) -> Result<Place, DcsError> {
        let present = self.read(path, budget).await?;
        Ok(match (expect, present) {
            (Expect::Anything, Some(_)) => Place::Present(None),
            (Expect::Anything | Expect::Absent, None) => Place::Missing,
            (Expect::Absent, Some((data, stat))) if self.entry(path, data.clone(), stat).is_none() => {
                Place::Present(Some(stat.version))
            }
            (Expect::Version(wanted), Some((_, stat))) if revision(stat.changed) == wanted => {
                Place::Present(Some(stat.version))
            }
            (_, present) => Place::Other(present),
        })
    }

    /// A node as the leading server has it.
    pub(super) async fn read(&self, path: &str, budget: Duration) -> Result<Option<(Vec<u8>, Stat)>, DcsError> {
        let read = [Request::sync(path), Request::get(path)];
        let answer = self.data.ask(Effect::Read, Patience::Budget, budget, &read).await?;
        match answer.replies.last().map(Reply::data) {
            Some(Ok(node)) => Ok(Some(node)),
            Some(Err(Refusal::NoNode)) | None => Ok(None),
            Some(Err(refusal)) => Err(of_refusal(refusal)),
        }
    }

    /// Makes the folders above a node, as far as they are missing.
    pub(super) async fn make_parents(&self, path: &str, budget: Duration) -> Result<(), DcsError> {
        let ends = path.match_indices('/').map(|(at, _)| at).filter(|at| *at > 0);
        let folders: Vec<&str> = ends.filter_map(|at| path.get(..at)).collect();
        let make = folders.iter().map(|folder| Request::create(folder, "", &self.permissions, false));
        let answer = self.data.ask(Effect::Read, Patience::Budget, budget, &make.collect::<Vec<_>>()).await?;
        // A folder that exists may be refused as well. The deepest one whose parent exists tells why the others are missing.
        match answer.replies.iter().map(Reply::refusal).rfind(|refusal| *refusal != Some(Refusal::NoNode)).flatten() {
            None | Some(Refusal::NodeExists) => Ok(()),
            Some(refusal) => Err(of_refusal(refusal)),
        }
    }

    pub(super) async fn remove(&self, name: &str, expect: Option<Revision>, budget: Duration) -> Result<(), DcsError> {
        let (left, path) = (countdown(&self.clock, budget), self.keys.key(name));
        if let Some(expect) = expect {
            let present = self.read(&path, left()).await?;
            if present.is_none_or(|(data, stat)| self.entry(&path, data, stat).is_none()) {
                return Err(changed_by_other(name));
            }
            let written = self.write(name, DELETED, Expect::Version(expect), Patience::Budget, left()).await;
            return written.map(|_| ());
        }
        let _writing = self.watcher.writing(name);
        let delete = [Request::delete(&path, None)];
        let answer = self.data.ask(Effect::Write, Patience::Budget, left(), &delete).await?;
        match answer.first()?.refusal() {
            None | Some(Refusal::NoNode) => {
                self.watcher.note(name, None);
                Ok(())
            }
            Some(refusal) => Err(of_refusal(refusal)),
        }
    }

    /// Deletes the nodes from the leaves to the root.
    pub(super) async fn remove_all(&self, budget: Duration) -> Result<(), DcsError> {
        let left = countdown(&self.clock, budget);
        for _ in 0..TURNS {
            let mut paths: Vec<String> = self.nodes(left()).await?.into_iter().map(|(path, ..)| path).collect();
            // A folder stands before what is in it.
            paths.reverse();
            paths.push(self.root());
            let delete: Vec<Request> = paths.iter().map(|path| Request::delete(path, None)).collect();
            let answer = self.data.ask(Effect::Write, Patience::Budget, left(), &delete).await?;
            let mut refusals = answer.replies.iter().filter_map(Reply::refusal);
            match refusals.rfind(|refusal| *refusal != Refusal::NoNode) {
                None => return Ok(()),
                // A member has just written its key again.
                Some(Refusal::NotEmpty) => {}
                Some(refusal) => return Err(of_refusal(refusal)),
            }
        }
        Err(DcsError::Conflict("members that run write their keys again: stop them first".to_owned()))
    }

    fn note(&self, name: &str, transaction: i64) -> Revision {
        self.watcher.note(name, Some(transaction));
        revision(transaction)
    }
}

/// The names below a node; none if there is no such node.
fn children(answer: &Answer, at: usize) -> Result<Vec<String>, DcsError> {
    match answer.replies.get(at).map(Reply::names) {
        Some(Ok(names)) => Ok(names),
        Some(Err(Refusal::NoNode)) | None => Ok(Vec::new()),
        Some(Err(refusal)) => Err(of_refusal(refusal)),
    }
}
