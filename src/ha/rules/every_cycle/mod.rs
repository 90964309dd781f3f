//! What a member does in any role: jobs, requests, maintenance mode and its own key.

pub(super) mod jobs;
pub(super) mod long_action;
pub(super) mod member_key;
pub(super) mod pause;
pub(super) mod requests;
pub(super) mod unfenced;
