//! A member gets its data directory, and starts its server.

pub(super) mod bootstrap;
pub(super) mod data_dir;
pub(super) mod primary;
pub(super) mod recover;
pub(super) mod restored;
pub(super) mod starting;
