//! The leader keeps the lock, publishes its position, and releases the lock.

pub(super) mod leader;
pub(super) mod lock;
pub(super) mod release;
pub(super) mod retention;
