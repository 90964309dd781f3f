//! Unique timelines: skipping reserved numbers at a promotion, and the identity of a timeline.

pub mod archiver;
mod checksums;
mod extent;
pub mod files;
pub mod first_record;
pub mod head;
pub mod identity;
mod placeholders;
