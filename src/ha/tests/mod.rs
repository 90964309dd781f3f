//! Table tests of the decisions: a row is one line of differences from a healthy standby, and what must come of it.

mod begin;
mod cut_off;
mod demotion;
mod down;
mod failover;
mod failsafe;
mod foreign_standby;
mod histories;
mod jobs;
mod missing_wal;
mod properties;
mod publish;
mod race;
mod requests;
mod returning;
mod slots;
mod standby_cluster;
mod standby_demotion;
mod steady;
mod strict_names;
mod sync;
mod sync_takeover;
mod together;
mod watchdog;
