//! Decides when the watchdog device is armed, fed and disarmed. It runs on its own thread because every step may block.

use super::device::{Device, DeviceError, OpenDevice};
use crate::config::Settings;
use crate::config::settings::{Watchdog, WatchdogMode};
use std::path::Path;
use std::time::Duration;
use tracing::{debug, error, info, warn};

/// Patroni's logger name for this component.
const LOGGER: &str = "patroni.watchdog.base";

/// The driver name that selects the guard process instead of a device. See [`crate::fencing::guard`].
pub const GUARD_DRIVER: &str = "guard";

/// The settings that affect the watchdog.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchdogPlan {
    section: Watchdog,
    ttl: i64,
    loop_wait: i64,
    /// `patroni init` or `patroni join` wrote the configuration, whose timing is meant for the guard.
    is_enrolled: bool,
}

impl WatchdogPlan {
    #[must_use]
    pub fn new(settings: &Settings) -> Self {
        let seconds = |length: Duration| i64::try_from(length.as_secs()).unwrap_or(i64::MAX);
        let mut section = settings.watchdog.clone();
        if section.driver == GUARD_DRIVER {
            // The guard is started elsewhere, and no device is used.
            section.mode = WatchdogMode::Off;
        }
        Self {
            section,
            ttl: seconds(settings.global.ttl),
            loop_wait: seconds(settings.global.loop_wait),
            is_enrolled: settings.membership.dir.is_some(),
        }
    }

    #[must_use]
    pub fn device(&self) -> &Path {
        &self.section.device
    }

    /// Whether this member needs a watchdog to be the leader.
    #[must_use]
    pub fn required(&self) -> bool {
        self.section.mode == WatchdogMode::Required
    }

    /// The device's timeout in seconds. It must expire before the lease does.
    fn timeout(&self) -> i64 {
        match self.section.safety_margin {
            -1 => self.ttl / 2,
            margin => self.ttl.saturating_sub(margin),
        }
    }

    /// The part of the timeout that remains when a cycle runs on time.
    fn slack(&self) -> i64 {
        self.timeout().saturating_sub(self.loop_wait)
    }

    /// Whether this timeout is long enough for a healthy primary. The device is fed once per cycle, and the cycle
    /// itself takes some time.
    fn allows(&self, timeout: i64) -> bool {
        timeout >= self.loop_wait.saturating_add((self.loop_wait / 5).max(2))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchdogState {
    /// `mode: required`.
    pub required: bool,
    /// The device is open and its timer is running.
    pub active: bool,
    /// No known problem prevents a required watchdog from being activated.
    pub healthy: bool,
    /// The watchdog must be activated before this member acts as the leader.
    pub wanted: bool,
    /// A device is armed or could be opened.
    pub usable: bool,
}

/// Owns the device.
pub struct Feeder {
    driver: fn(&str) -> Option<OpenDevice>,
    plan: WatchdogPlan,
    /// The plan that the device was set up with. `None` if an earlier process set it up.
    applied: Option<WatchdogPlan>,
    /// `None` if no device is configured, or if it failed under the current plan.
    device: Option<Device>,
    /// Devices that are no longer used but cannot be disarmed.
    retired: Vec<Device>,
}

impl Feeder {
    /// Does not open the device yet.
    ///
    /// # Errors
    /// A watchdog is required, and the configured driver does not exist.
    pub fn new(plan: WatchdogPlan, driver: fn(&str) -> Option<OpenDevice>) -> Result<Self, String> {
        let mut feeder = Self { driver, applied: None, plan, device: None, retired: Vec::new() };
        feeder.renew_device();
        if feeder.plan.required() && feeder.device.is_none() {
            return Err("Configuration requires a watchdog, but watchdog is not supported on this platform.".to_owned());
        }
        Ok(feeder)
    }

    #[must_use]
    pub fn state(&self) -> WatchdogState {
        let required = self.plan.required();
        let usable = self.device.as_ref().is_some_and(|d| d.is_armed() || d.is_usable());
        WatchdogState {
            required,
            active: self.is_armed(),
            healthy: !required || self.plan.allows(self.plan.timeout()) && usable,
            wanted: self.plan.section.mode != WatchdogMode::Off && (required || self.device.is_some()),
            usable,
        }
    }

    /// Arms the device. Returns `false`, with no device armed, if one is required and cannot be armed safely. An
    /// optional device that cannot be armed is not tried again until the settings change.
    pub fn activate(&mut self) -> bool {
        if !self.is_armed() && self.applied.as_ref() != Some(&self.plan) {
            self.renew_device();
        }
        self.arm()
    }

    /// Feeds an armed device and applies any changed settings to it.
    pub fn keepalive(&mut self) {
        let Some(device) = self.device.as_mut().filter(|d| d.is_armed()) else { return };
        let fed = device.keepalive();
        if let Err(reason) = fed.and_then(|()| self.adapt()) {
            error!(target: LOGGER, "Error while sending keepalive: {reason}");
        }
    }

    pub fn disable(&mut self) {
        let Some(device) = self.device.as_mut().filter(|d| d.is_armed()) else { return };
        if let Err(reason) = disarm(device) {
            error!(target: LOGGER, "Error while disabling watchdog: {reason}");
        }
    }

    /// Adopts new settings. They are applied to an armed device at the next keepalive, together with the lease. A
    /// watchdog that is switched off is disarmed immediately.
    pub fn adopt(&mut self, plan: WatchdogPlan) {
        self.plan = plan;
        if self.plan.section.mode == WatchdogMode::Off {
            self.disable();
        }
        if !self.is_armed() && self.applied.as_ref() != Some(&self.plan) {
            self.renew_device();
        }
    }

    /// Takes over a device that an earlier process left running. This does not feed it: a leader feeds it in time, and
    /// any other member disarms it.
    pub fn take_over(&mut self) {
        let Some(device) = self.device.as_mut() else { return };
        match device.open() {
            Ok(()) => {
                info!(target: LOGGER, "Taking over {}, which is still armed from an earlier run", device.describe());
                self.applied = None;
            }
            Err(reason) => debug!(target: LOGGER, "The watchdog is in use by another process: {reason}"),
        }
    }

    /// Feeds the devices that could not be disarmed. Returns the time until the next feed, or `None` if there are none.
    pub fn feed_at_rest(&mut self) -> Option<Duration> {
        let resting = self.device.iter_mut().chain(&mut self.retired).filter(|device| device.rest().is_some());
        let fed = resting.map(|device| {
            if let Err(reason) = device.feed_at_rest() {
                error!(target: LOGGER, "Error while sending keepalive: {reason}");
            }
            device.rest()
        });
        fed.flatten().min()
    }

    fn is_armed(&self) -> bool {
        self.device.as_ref().is_some_and(Device::is_armed)
    }

    /// Replaces the device according to the current plan.
    fn renew_device(&mut self) {
        self.retire();
        let section = &self.plan.section;
        let driver = (section.mode != WatchdogMode::Off).then(|| (self.driver)(&section.driver)).flatten();
        self.device = driver.map(|driver| {
            let known = self.retired.iter().position(|device| device.path() == section.device);
            known.map_or_else(|| Device::new(section.device.clone(), driver), |at| self.retired.swap_remove(at))
        });
        self.applied = Some(self.plan.clone());
    }

    /// Stops using the device. One that cannot be disarmed stays open, because closing it would reset the host.
    fn retire(&mut self) {
        self.retired.extend(self.device.take().filter(|device| device.rest().is_some()));
    }

    fn arm(&mut self) -> bool {
        let (required, wanted) = (self.plan.required(), self.plan.timeout());
        self.applied = Some(self.plan.clone());
        if !self.plan.allows(wanted) && self.plan.section.mode != WatchdogMode::Off {
            let WatchdogPlan { ttl, loop_wait, .. } = self.plan;
            let has_device = rustix::fs::access(self.plan.device(), rustix::fs::Access::WRITE_OK).is_ok();
            if self.plan.is_enrolled && !required && !has_device {
                debug!(target: LOGGER, "No watchdog device is set up");
            } else if self.plan.slack() < 0 {
                warn!(
                    target: LOGGER,
                    "Watchdog not supported because leader TTL {ttl} is less than 2x loop_wait {loop_wait}"
                );
            } else {
                warn!(target: LOGGER, "loop_wait of {loop_wait} seconds is too long for watchdog {wanted} second timeout");
            }
            self.give_up();
        }
        let actual = self.set_up();
        if let Some(device) = self.device.as_mut().filter(|d| d.is_armed()) {
            warn_of_its_end(device);
        }
        match actual {
            None if required => {
                error!(target: LOGGER, "Configuration requires watchdog, but watchdog could not be configured.");
                false
            }
            None => true,
            Some(actual) if actual > wanted && required => {
                error!(
                    target: LOGGER,
                    "Configuration requires watchdog, but a safe watchdog timeout {wanted} could not be configured. \
                     Watchdog timeout is {actual}."
                );
                // Only a leader feeds the device, so leaving it open would reset the host.
                self.give_up();
                false
            }
            Some(actual) => {
                if actual > wanted {
                    warn!(
                        target: LOGGER,
                        "Watchdog timeout {actual} seconds does not ensure safe termination within {wanted} seconds"
                    );
                }
                self.tell("activated", actual);
                true
            }
        }
    }

    /// Opens the device and sets its timeout. `None` if there is no device or it had to be given up.
    fn set_up(&mut self) -> Option<i64> {
        let device = self.device.as_mut()?;
        let opened = if device.is_armed() { Ok(()) } else { device.open() };
        let set = opened.and_then(|()| device.bring_timeout_to(self.plan.timeout()));
        // Some devices (IPMI) start their timer at the first write.
        match set.and_then(|actual| device.keepalive().map(|()| actual)) {
            Ok(actual) if !self.plan.allows(actual) => {
                let loop_wait = self.plan.loop_wait;
                error!(
                    target: LOGGER,
                    "loop_wait of {loop_wait} seconds is too long for watchdog {actual} second timeout"
                );
                info!(target: LOGGER, "Disabling watchdog due to unsafe timeout.");
                self.give_up();
                None
            }
            Ok(actual) => Some(actual),
            Err(reason) => {
                let name = device.describe();
                if self.plan.required() {
                    warn!(target: LOGGER, "Could not activate {name}: {reason}");
                } else {
                    debug!(target: LOGGER, "Could not activate {name}: {reason}");
                }
                self.give_up();
                None
            }
        }
    }

    /// Applies a new plan to an armed device.
    fn adapt(&mut self) -> Result<(), DeviceError> {
        let Some(applied) = self.applied.take_if(|applied| *applied != self.plan) else {
            if self.applied.is_none() {
                self.arm();
            }
            return Ok(());
        };
        let (before, now) = (&applied.section, &self.plan.section);
        if (&before.driver, &before.device) != (&now.driver, &now.device) {
            self.disable();
            self.renew_device();
            self.arm();
            return Ok(());
        }
        if !self.plan.allows(self.plan.timeout()) || self.plan.required() && !applied.required() {
            // Repeat all the activation checks.
            self.arm();
            return Ok(());
        }
        self.applied = Some(self.plan.clone());
        if self.plan.timeout() != applied.timeout()
            && let Some(device) = self.device.as_mut()
        {
            let actual = device.bring_timeout_to(self.plan.timeout())?;
            self.tell("updated", actual);
        }
        Ok(())
    }

    fn tell(&mut self, what: &str, timeout: i64) {
        let slack = self.plan.slack();
        if let Some(device) = self.device.as_mut() {
            let name = device.describe();
            info!(target: LOGGER, "{name} {what} with {timeout} second timeout, timing slack {slack} seconds");
        }
    }

    /// Runs without a watchdog until the plan changes.
    fn give_up(&mut self) {
        self.disable();
        self.retire();
    }
}

/// Logs what will happen to the device when the agent exits.
fn warn_of_its_end(device: &mut Device) {
    if device.is_unstoppable() {
        warn!(
            target: LOGGER,
            "Watchdog implementation can't be disabled. When this agent exits, the system will reboot unless \
             another agent is started in time."
        );
    } else if device.may_end_with_us() {
        info!(target: LOGGER, "The watchdog may be disabled if this agent dies: it does not advertise magic close.");
    }
}

fn disarm(device: &mut Device) -> Result<(), DeviceError> {
    device.disarm()?;
    if device.rest().is_some() {
        let left = device.timeout()?;
        warn!(
            target: LOGGER,
            "Watchdog implementation can't be disabled. It is fed while this agent runs; the system will reboot {left} \
             seconds after the agent exits unless another agent is started."
        );
    }
    Ok(())
}

#[cfg(test)]
#[path = "feeder_tests.rs"]
mod tests;
