//! A server is demoted, restarted or stopped.

pub(super) mod demote;
pub(super) mod restart;
pub(super) mod senders;
pub(super) mod stop;
