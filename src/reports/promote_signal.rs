//! The request that ends recovery, which PostgreSQL does not show.

use serde::{Deserialize, Serialize};

/// The supervisor records this before it sends the signal, and keeps it until that
/// postmaster has exited or is a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PromoteSignal {
    /// It is being sent, or PostgreSQL has it.
    Pending,
    /// It may never have arrived, or PostgreSQL has forgotten it in the crash of a backend.
    Unconfirmed,
}
