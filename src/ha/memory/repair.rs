//! What has been tried to repair this member, and what a repair must not forget about its data.
//!
//! A restart or a copy that does not help would be repeated for ever, so each is noted, and is not repeated at once or
//! in the same way. A failed pg_rewind can make the removal of the data directory due. That is cancelled as soon as the
//! server runs or the operator has had control, because the data may be the only copy by then.
//!
//! A data directory that has started as a standby no longer shows that it was a primary's, and with that, that it can have
//! commits of its own. `primary_timeline` keeps this until the server streams on another timeline or the data is replaced.

use crate::types::{Mono, Timeline};
use serde::{Deserialize, Serialize};

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RepairMemory {
    /// The cluster's timeline for which the standby was restarted to leave an abandoned one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restarted_for: Option<Timeline>,
    /// The timeline on which the local server last ran as a primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    primary_timeline: Option<Timeline>,
    /// The data that the `timeline` key records as promoted by hand has been replaced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_replaced: bool,
    /// The server has been started since pg_rewind last failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_started_unrewound: bool,
    /// A rewind failed, and a setting requires removing the data directory.
    remove_data: bool,
    /// When the data directory was last reinitialized because of missing WAL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copied_for_wal_at: Option<Mono>,
    /// When a copy last found no room beside the old data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lacked_room_at: Option<Mono>,
    /// The restored timeline for which this agent has begun to replace the data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copied_for: Option<Timeline>,
}

impl RepairMemory {
    /// The standby is restarted in order to follow this timeline.
    pub fn restart_for(&mut self, timeline: Timeline) {
        self.restarted_for = Some(timeline);
    }

    /// The server is, or has stopped as, a primary on this timeline.
    pub fn observe_primary(&mut self, timeline: Timeline) {
        self.primary_timeline = Some(timeline);
    }

    /// The server streams on this timeline.
    pub fn observe_streaming(&mut self, timeline: Option<Timeline>) {
        self.primary_timeline.take_if(|own| Some(*own) != timeline);
    }

    /// The data directory is a new copy.
    pub fn replace_data(&mut self) {
        (self.primary_timeline, self.is_replaced) = (None, true);
    }

    /// Returns whether the `timeline` key has a record about data that has been replaced.
    pub fn observe_record(&mut self, is_recorded: bool) -> bool {
        self.is_replaced &= is_recorded && self.primary_timeline.is_none();
        self.is_replaced
    }

    /// An operation replaces the files of the server.
    pub fn forget_files(&mut self) {
        (self.restarted_for, self.primary_timeline) = (None, None);
    }

    /// The next start comes before another attempt.
    pub fn rewind_failed(&mut self) {
        self.has_started_unrewound = false;
    }

    pub fn start_standby(&mut self, is_unrewound: bool) {
        self.has_started_unrewound = is_unrewound;
    }

    /// A setting requires the removal of the data directory after a failed pg_rewind.
    pub fn require_removal(&mut self) {
        self.remove_data = true;
    }

    /// The data directory is gone, or must be kept.
    pub fn cancel_removal(&mut self) {
        self.remove_data = false;
    }

    /// A copy because of missing WAL has begun.
    pub fn copy_for_wal(&mut self, now: Mono) {
        self.copied_for_wal_at = Some(now);
    }

    /// That copy has failed and left the old data, so it may be repeated. `lacked_room_at`: the disk was too small.
    pub fn fail_copy(&mut self, lacked_room_at: Option<Mono>) {
        (self.copied_for_wal_at, self.lacked_room_at) = (None, lacked_room_at);
    }

    /// A copy has begun because a restore has led to this timeline.
    pub fn copy_for_restore(&mut self, timeline: Timeline) {
        self.copied_for = Some(timeline);
    }

    #[must_use]
    pub fn restarted_for(&self) -> Option<Timeline> {
        self.restarted_for
    }

    #[must_use]
    pub fn primary_timeline(&self) -> Option<Timeline> {
        self.primary_timeline
    }

    #[must_use]
    pub fn has_started_unrewound(&self) -> bool {
        self.has_started_unrewound
    }

    #[must_use]
    pub fn is_removal_due(&self) -> bool {
        self.remove_data
    }

    #[must_use]
    pub fn copied_for_wal_at(&self) -> Option<Mono> {
        self.copied_for_wal_at
    }

    #[must_use]
    pub fn lacked_room_at(&self) -> Option<Mono> {
        self.lacked_room_at
    }

    #[must_use]
    pub fn copied_for(&self) -> Option<Timeline> {
        self.copied_for
    }
}
