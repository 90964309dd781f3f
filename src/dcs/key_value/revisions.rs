//! Tracks reads and writes for the watch of a back end that has one revision counter for all keys.

use std::collections::VecDeque;

/// How many of our own writes are remembered.
const OWN_WRITES: usize = 32;

/// The last revision read, and the revisions that this client wrote.
#[derive(Debug, Default)]
pub struct Revisions {
    /// The DCS revision at the last read, or 0.
    revision: u64,
    /// How often the revision went backwards, because the DCS was recreated or restored.
    replaced: u64,
    own: VecDeque<u64>,
}

impl Revisions {
    /// Records a read. `before` is the last known revision when it was sent.
    pub fn note_read(&mut self, before: u64, revision: u64) {
        if revision > 0 && revision < before {
            self.revision = revision;
            self.replaced += 1;
            self.own.clear();
        }
        self.revision = self.revision.max(revision);
    }

    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn replaced(&self) -> u64 {
        self.replaced
    }

    /// Records the revision of our own write.
    pub fn note_own(&mut self, revision: u64) {
        if self.own.len() == OWN_WRITES {
            self.own.pop_front();
        }
        self.own.push_back(revision);
    }

    /// Whether a change is newer than the last read and is not our own write.
    pub fn is_new(&self, revision: u64) -> bool {
        revision > self.revision && !self.own.contains(&revision)
    }
}
