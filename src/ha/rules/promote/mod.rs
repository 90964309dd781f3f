//! The winner of the election becomes the primary, on a new timeline.

pub(super) mod by_hand;
pub(super) mod history;
pub(super) mod promotion;
pub(super) mod takeover;
pub(super) mod timelines;
