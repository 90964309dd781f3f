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

use crate::types::{Mono, UnchangedLsn};
use serde::{Deserialize, Serialize};

/// The synchronous replication state that is kept between cycles.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SyncMemory {
    /// Which standbys have confirmed what.
    pub tracker: Tracker,
    /// The rules have set the list, so the user's value must be restored when the mode is turned off.
    pub owned: bool,
    /// This process has restored the user's list. An earlier process may have left its own.
    #[serde(default)]
    pub given_back: bool,
    /// A write of the `sync` key or a change of the list was not confirmed and may still take effect. Nothing is
    /// decided until a later write has ruled that out.
    pub unsettled: bool,
    /// Until when a new list is checked for confirmation at short intervals.
    pub confirm_until: Option<Mono>,
    /// When this primary first ran in quorum mode.
    pub quorum_since: Option<Mono>,
    /// The warning that strict mode keeps its names without an active standby has been logged.
    pub holding: bool,
    /// Since when strict mode has had no synchronous standby, and whether the remedy has been logged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<(Mono, bool)>,
    /// Since when [`placeholder::doubt`] has had a reason, and whether that has been logged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placeholder_doubt: Option<(Mono, bool)>,
    /// The replay position of a standby that commits wait for, until it connects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<UnchangedLsn>,
    /// Since when too few standbys of the list are connected for commits to be confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_since: Option<Mono>,
    /// Until when a standby that is about to stop or restart waits to be released.
    pub leaving_until: Option<Mono>,
    /// The wait for which the leader has been woken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub woken_for: Option<Mono>,
    /// Standbys that had more WAL than this member when it won the election, and are not on its timeline yet. They
    /// report their own end of WAL, which would confirm commits that they do not have.
    #[serde(default, skip_serializing_if = "NameSet::is_empty")]
    pub ahead: NameSet,
}
