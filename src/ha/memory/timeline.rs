//! The timeline of the local standby.
//!
//! A standby without a WAL receiver shows its timeline only to a replication connection, so the last known one is kept. A
//! promotion changes the timeline without any such report. The value is therefore forgotten as soon as the server is or
//! may become a primary, because an old number would hide that a former primary has diverged.

use crate::types::Timeline;
use serde::{Deserialize, Serialize};

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KnownTimeline {
    known: Option<Timeline>,
}

impl KnownTimeline {
    /// The standby has reported this timeline.
    pub fn observe(&mut self, timeline: Timeline) {
        self.known = Some(timeline);
    }

    /// The server is promoted, or its files are replaced.
    pub fn forget(&mut self) {
        self.known = None;
    }

    #[must_use]
    pub fn get(&self) -> Option<Timeline> {
        self.known
    }
}
