//! The members choose a leader, in an automatic failover or on request.

pub(super) mod candidates;
pub(super) mod election_log;
pub(super) mod failover;
pub(super) mod former_primary;
pub(super) mod link_check;
pub(super) mod poll;
pub(super) mod probe;
pub(super) mod race;
