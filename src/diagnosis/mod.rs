//! Diagnoses a cluster from the DCS and the members' reports, for `patronictl` and `/ui`. Only [`probes`] does I/O.

pub mod backups;
pub mod doctor;
pub mod explain;
pub mod handover;
pub mod harden;
pub mod incident;
pub mod probes;
pub mod response;
pub mod sites;
pub mod succession;
pub mod units;
