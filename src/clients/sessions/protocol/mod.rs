//! The frontend/backend protocol as the session port sees it. Pure: no I/O, clock or randomness.

mod code;
pub mod frames;
pub mod held;
pub mod scram;
pub mod sql;
pub mod startup;
#[cfg(test)]
mod tests;
pub mod tracker;
