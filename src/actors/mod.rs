//! The actors. Each owns one external resource or one piece of state and communicates through typed messages. Actors
//! hold handles and timers, never rules.

mod archive;
pub mod audit;
mod backup;
pub mod callback_runner;
mod certificates;
pub mod citus;
pub mod client_manager;
pub mod config_store;
pub mod coordinator;
pub mod dcs_session;
pub mod incidents;
mod initialized;
pub mod journal;
pub mod lifecycle;
mod logins;
pub mod membership;
pub mod messages;
pub mod monitor;
pub mod peers;
pub mod rest;
mod side_file;
pub mod slot_manager;
pub mod supervisor;
pub mod sync_manager;
mod tasks;
#[cfg(test)]
mod testing;
pub mod vip;
pub mod watchdog;

pub use callback_runner::CallbackRunner;
pub use monitor::PostgresMonitor;
pub use slot_manager::SlotManager;
pub use supervisor::PostgresSupervisor;
pub use sync_manager::SyncManager;
