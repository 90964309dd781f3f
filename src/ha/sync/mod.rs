//! The state of synchronous replication: which standbys are eligible, which are synchronous, and the value of
//! `synchronous_standby_names` (the list).
//!
//! The rules that act on it are in `rules/replicate/`. The steps of quorum mode come from [`super::quorum`].

pub mod appearance;
pub mod names;
pub mod placeholder;
pub mod senders;
mod sites;
pub mod stalls;
mod tracker;
pub mod waits;

pub use crate::cluster::NameSet;
pub use sites::SitePolicy;
pub use tracker::{Observed, Tracker, Wanted};
