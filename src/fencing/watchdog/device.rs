//! A watchdog device: the kernel's, or a file in which the `testing` driver records the calls.

use crate::sys::watchdog::{MAGIC_CLOSE, OpenWatchdog, WatchdogDevice, WatchdogSupport, may_write};
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The driver that writes to an arbitrary file. Patroni's tests use it.
pub const TESTING_DRIVER: &str = "testing";

/// The kernel's default watchdog.
const DEFAULT_DEVICE: &str = "/dev/watchdog";
/// The kernel's upper limit.
const LONGEST_TIMEOUT: i64 = 0xFFFF;
/// The timeout, if accepted, for a device that cannot be disarmed while this member is not the leader. It is long
/// enough to restart the agent. Some drivers count tenths of a second in 16 bits without an overflow check.
const REST_TIMEOUT: i64 = 600;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct DeviceError(pub String);

/// How a driver opens its devices.
pub type OpenDevice = Arc<dyn Fn(&Path) -> io::Result<Box<dyn OpenWatchdog>> + Send + Sync>;

/// Looks up a driver by name: `default` or `testing`.
#[must_use]
pub fn driver(name: &str) -> Option<OpenDevice> {
    match name {
        "default" => Some(Arc::new(|path| Ok(Box::new(WatchdogDevice::open(path)?)))),
        TESTING_DRIVER => Some(Arc::new(|path| Ok(Box::new(TestingFile::open(path)?)))),
        _ => None,
    }
}

/// A device that may be open.
pub(super) struct Device {
    path: PathBuf,
    driver: OpenDevice,
    file: Option<Box<dyn OpenWatchdog>>,
    support: Option<WatchdogSupport>,
    /// The feeding interval of a device that should be disarmed but cannot be. Such a resting device is fed regardless
    /// of leadership for as long as this process runs.
    rest: Option<Duration>,
}

impl Device {
    /// Does not open the device.
    pub fn new(path: PathBuf, driver: OpenDevice) -> Self {
        Self { path, driver, file: None, support: None, rest: None }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the timer is running and is fed only while this member is the leader.
    pub fn is_armed(&self) -> bool {
        self.file.is_some() && self.rest.is_none()
    }

    /// The feeding interval, if the device could not be disarmed.
    pub fn rest(&self) -> Option<Duration> {
        self.rest
    }

    /// Whether opening the device is expected to succeed.
    pub fn is_usable(&self) -> bool {
        may_write(&self.path)
    }

    /// Opens the device, which arms it.
    pub fn open(&mut self) -> Result<(), DeviceError> {
        if self.rest.take().is_some() {
            return Ok(());
        }
        let file = (self.driver)(&self.path);
        let file = file.map_err(|e| DeviceError(format!("Can't open watchdog device: {}", shown(&e, &self.path))))?;
        self.file = Some(file);
        Ok(())
    }

    /// Disarms and closes the device. One that cannot be disarmed stays open and rests. After an error it is still
    /// armed.
    pub fn disarm(&mut self) -> Result<(), DeviceError> {
        if self.file.is_none() {
            return Ok(());
        }
        let rest = self.is_unstoppable().then(|| self.lengthen());
        if let Err(reason) = self.feed_at_rest() {
            return Err(DeviceError(format!("Error while closing {}: {reason}", self.describe())));
        }
        self.rest = rest;
        if self.rest.is_none() {
            self.file = None;
        }
        Ok(())
    }

    /// Raises the timeout to allow for a restart of the agent. Returns the feeding interval.
    fn lengthen(&mut self) -> Duration {
        let present = self.timeout().unwrap_or(1);
        let longer =
            std::iter::successors(Some(REST_TIMEOUT), |time| Some(time / 2)).take_while(|time| *time > present);
        for time in longer {
            if self.set_timeout(time).is_ok() {
                break;
            }
        }
        let actual = self.timeout().unwrap_or(present);
        Duration::from_secs(u64::try_from(actual / 3).unwrap_or(0).max(1))
    }

    /// Feeds the device with the magic character, so that closing it disarms it where that is possible.
    pub fn feed_at_rest(&mut self) -> Result<(), DeviceError> {
        let path = self.path.clone();
        self.opened()?.write(b"V").map_err(|error| DeviceError(shown(&error, &path)))
    }

    pub fn keepalive(&mut self) -> Result<(), DeviceError> {
        let path = self.path.clone();
        let written = self.opened()?.write(b"1");
        written.map_err(|e| DeviceError(format!("Could not send watchdog keepalive: {}", shown(&e, &path))))
    }

    /// Whether the device cannot be disarmed.
    pub fn is_unstoppable(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.is_unstoppable())
    }

    /// Whether the device may be disarmed when this process dies.
    pub fn may_end_with_us(&mut self) -> bool {
        !self.is_unstoppable() && self.support().is_ok_and(|support| support.options & MAGIC_CLOSE == 0)
    }

    /// Tries to set the timeout and returns the one in effect. Drivers do not always report correctly whether it can be
    /// set.
    pub fn bring_timeout_to(&mut self, seconds: i64) -> Result<i64, DeviceError> {
        let set = self.set_timeout(seconds);
        match (self.timeout(), set) {
            (Ok(actual), set) => {
                if let Err(reason) = set {
                    tracing::debug!("{reason}; the timeout in effect is {actual}");
                }
                Ok(actual)
            }
            (Err(_), Err(reason)) | (Err(reason), Ok(())) => Err(reason),
        }
    }

    fn set_timeout(&mut self, seconds: i64) -> Result<(), DeviceError> {
        let value = i32::try_from(seconds).ok().filter(|_| 0 < seconds && seconds < LONGEST_TIMEOUT);
        let value = value.ok_or_else(|| {
            DeviceError(format!("Invalid timeout {seconds}. Supported values are between 1 and 65535"))
        })?;
        let path = self.path.clone();
        let set = self.opened()?.set_timeout(value);
        set.map_err(|e| DeviceError(format!("Could not set timeout on watchdog device: {}", shown(&e, &path))))
    }

    /// The timeout in effect.
    pub fn timeout(&mut self) -> Result<i64, DeviceError> {
        let path = self.path.clone();
        let read = self.opened()?.timeout();
        read.map(i64::from)
            .map_err(|e| DeviceError(format!("Could not get timeout on watchdog device: {}", shown(&e, &path))))
    }

    /// The display name.
    pub fn describe(&mut self) -> String {
        let place = self.path.display().to_string();
        let place = if place == DEFAULT_DEVICE { String::new() } else { format!(" at {place}") };
        match self.file.is_some().then(|| self.support()) {
            Some(Ok(WatchdogSupport { identity, firmware, .. })) => {
                let firmware = if firmware > 0 { format!(" (firmware {firmware})") } else { String::new() };
                format!("{identity}{firmware}{place}")
            }
            _ => format!("Linux watchdog device{place}"),
        }
    }

    fn opened(&mut self) -> Result<&mut Box<dyn OpenWatchdog>, DeviceError> {
        self.file.as_mut().ok_or_else(|| DeviceError("Watchdog device is closed".to_owned()))
    }

    fn support(&mut self) -> Result<WatchdogSupport, DeviceError> {
        if let Some(support) = &self.support {
            return Ok(support.clone());
        }
        let failed = |reason: String| DeviceError(format!("Could not get information about watchdog device: {reason}"));
        let path = self.path.clone();
        let file = self.opened().map_err(|e| failed(e.0))?;
        let support = file.support().map_err(|e| failed(shown(&e, &path)))?;
        self.support = Some(support.clone());
        Ok(support)
    }
}

/// Formats an error with the path.
fn shown(error: &io::Error, path: &Path) -> String {
    format!("{error}: '{}'", path.display())
}

/// The `testing` driver, which writes each driver call to the file (a named pipe).
struct TestingFile {
    file: File,
    timeout: i32,
}

impl TestingFile {
    fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { file: OpenOptions::new().write(true).open(path)?, timeout: 60 })
    }
}

impl OpenWatchdog for TestingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    fn support(&self) -> io::Result<WatchdogSupport> {
        let identity = "Watchdog test harness".to_owned();
        Ok(WatchdogSupport { options: MAGIC_CLOSE, firmware: 0, identity })
    }

    fn set_timeout(&mut self, seconds: i32) -> io::Result<()> {
        self.file.write_all(format!("Ctimeout={seconds}\n").as_bytes())?;
        self.timeout = seconds;
        Ok(())
    }

    fn timeout(&self) -> io::Result<i32> {
        Ok(self.timeout)
    }
}
