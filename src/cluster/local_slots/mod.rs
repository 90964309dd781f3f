//! What becomes of each slot of the local server under a plan. The slot manager and the simulation both carry out
//! these decisions.

pub mod drops;
pub mod step;
pub mod unplanned;
