//! The primary loses the DCS, hangs or cannot write, and another member may have to take over.

pub(super) mod cut_off;
pub(super) mod dcs_unreachable;
pub(super) mod failsafe;
pub(super) mod full_disk;
pub(super) mod long_recovery;
pub(super) mod postmaster;
pub(super) mod unresponsive;
pub(super) mod wal_stall;
