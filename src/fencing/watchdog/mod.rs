//! The watchdog: a device that resets the machine when a leader no longer feeds it.

mod device;
mod feeder;
mod line;

pub use device::{OpenDevice, TESTING_DRIVER, driver};
pub use feeder::{Feeder, GUARD_DRIVER, WatchdogPlan, WatchdogState};
pub use line::{WatchdogLine, WatchdogOrder, WatchdogResponse};
