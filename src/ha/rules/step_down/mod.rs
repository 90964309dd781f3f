//! A server is demoted, restarted or stopped.

pub(super) mod demote;
pub(super) mod restart;
mod restart_primary;
pub(super) mod senders;
pub(super) mod stop;
