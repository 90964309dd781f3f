//! Conclusions from what the store and the members report, shared by `patronictl` and the page at `/ui`. No I/O.

pub mod answer;
pub mod doctor;
pub mod explain;
pub mod units;
