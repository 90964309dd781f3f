//! The ioctls of `<linux/watchdog.h>`.

use rustix::fd::AsFd;
use rustix::ioctl::{Getter, Opcode, Updater, ioctl, opcode};
use std::ffi::c_int;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The ioctl type of watchdog devices.
const GROUP: u8 = b'W';
const GET_SUPPORT: Opcode = opcode::read::<Info>(GROUP, 0);
const SET_TIMEOUT: Opcode = opcode::read_write::<c_int>(GROUP, 6);
const GET_TIMEOUT: Opcode = opcode::read::<c_int>(GROUP, 7);

/// `WDIOF_MAGICCLOSE`: closing the device disarms it only after a `V` was written. Without this flag every close
/// disarms it, including the one at process exit. Some drivers (IPMI) behave this way without reporting the flag.
pub const MAGIC_CLOSE: u32 = 0x0100;
/// The device number of `/dev/watchdog`, a separate device that refers to the first watchdog.
const FIRST: (u32, u32) = (10, 130);

/// `struct watchdog_info`.
#[repr(C)]
#[derive(Clone, Copy)]
struct Info {
    options: u32,
    firmware: u32,
    identity: [u8; 32],
}

/// The result of `WDIOC_GETSUPPORT`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchdogSupport {
    /// [`MAGIC_CLOSE`] and other flags.
    pub options: u32,
    /// The firmware version, or 0 if it is not reported.
    pub firmware: u32,
    pub identity: String,
}

/// An open watchdog. It is armed when opened (with some drivers, on the first write), and stays armed if it is dropped
/// without a `V`. Any call may block in the driver.
pub trait OpenWatchdog: Send {
    /// Any byte feeds the watchdog. A `V` disarms it at the following close.
    ///
    /// # Errors
    /// The write fails.
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// # Errors
    /// The ioctl fails.
    fn support(&self) -> io::Result<WatchdogSupport>;

    /// Sets the timeout in seconds. The driver may round it.
    ///
    /// # Errors
    /// The ioctl fails.
    fn set_timeout(&mut self, seconds: i32) -> io::Result<()>;

    /// The current timeout in seconds.
    ///
    /// # Errors
    /// The ioctl fails.
    fn timeout(&self) -> io::Result<i32>;

    /// Whether it cannot be disarmed (`nowayout`).
    fn is_unstoppable(&self) -> bool {
        false
    }
}

#[derive(Debug)]
pub struct WatchdogDevice {
    file: File,
    path: PathBuf,
}

impl WatchdogDevice {
    /// Opens the device for writing, which arms it.
    ///
    /// # Errors
    /// It is missing, not writable, or already open.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { file: OpenOptions::new().write(true).open(path)?, path: path.to_owned() })
    }
}

impl OpenWatchdog for WatchdogDevice {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    #[expect(unsafe_code)]
    fn support(&self) -> io::Result<WatchdogSupport> {
        // SAFETY: this ioctl fills one `struct watchdog_info`, which `Info` matches. Any bit pattern is valid for it.
        let info: Info = unsafe { ioctl(self.file.as_fd(), Getter::<GET_SUPPORT, Info>::new()) }?;
        let length = info.identity.iter().position(|byte| *byte == 0).unwrap_or(info.identity.len());
        let identity = String::from_utf8_lossy(info.identity.get(..length).unwrap_or_default()).into_owned();
        Ok(WatchdogSupport { options: info.options, firmware: info.firmware, identity })
    }

    #[expect(unsafe_code)]
    fn set_timeout(&mut self, seconds: i32) -> io::Result<()> {
        let mut value: c_int = seconds;
        // SAFETY: this ioctl reads and writes one int, which lives until the call returns.
        unsafe { ioctl(self.file.as_fd(), Updater::<SET_TIMEOUT, c_int>::new(&mut value)) }?;
        Ok(())
    }

    #[expect(unsafe_code)]
    fn timeout(&self) -> io::Result<i32> {
        // SAFETY: this ioctl writes one int.
        Ok(unsafe { ioctl(self.file.as_fd(), Getter::<GET_TIMEOUT, c_int>::new()) }?)
    }

    fn is_unstoppable(&self) -> bool {
        Standing::of(&self.path).unstoppable
    }
}

/// A watchdog's state from sysfs, read without opening the device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// It cannot be disarmed once it is armed (`nowayout`).
    pub unstoppable: bool,
    /// It is armed: a process has it open, or closed it without disarming it.
    pub counts: bool,
}

impl Standing {
    /// Both fields are false if the path is not a watchdog.
    #[must_use]
    pub fn of(path: &Path) -> Self {
        let Ok(device) = std::fs::metadata(path) else { return Self::default() };
        let number = device.rdev();
        Self::from_sysfs(Path::new("/sys"), (rustix::fs::major(number), rustix::fs::minor(number)))
    }

    fn from_sysfs(sys: &Path, number: (u32, u32)) -> Self {
        let read = |file: &Path| std::fs::read_to_string(sys.join(file)).unwrap_or_default();
        let (major, minor) = number;
        let folder = match number {
            FIRST => PathBuf::from("class/watchdog/watchdog0"),
            _ => PathBuf::from(format!("dev/char/{major}:{minor}")),
        };
        // The IPMI driver does not use the watchdog class.
        let ipmi = || number == FIRST && read(Path::new("module/ipmi_watchdog/parameters/nowayout")).starts_with('Y');
        Self {
            unstoppable: read(&folder.join("nowayout")).starts_with('1') || ipmi(),
            counts: read(&folder.join("state")).starts_with("active"),
        }
    }
}

/// Whether this process may write to the path, which exists.
#[must_use]
pub fn may_write(path: &Path) -> bool {
    rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    #[test]
    fn the_numbers_are_those_of_the_kernel_header() {
        assert_eq!((GET_SUPPORT, SET_TIMEOUT, GET_TIMEOUT), (0x8028_5700, 0xC004_5706, 0x8004_5707));
    }

    #[test]
    fn nowayout_and_state_are_read_from_sysfs() {
        let sys = tempfile::tempdir().unwrap();
        let tell = |file: &str, text: &str| {
            let file = sys.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        };
        let standing = |number| {
            let Standing { unstoppable, counts } = Standing::from_sysfs(sys.path(), number);
            (unstoppable, counts)
        };
        assert_eq!(standing(FIRST), (false, false));
        tell("class/watchdog/watchdog0/nowayout", "0\n");
        tell("class/watchdog/watchdog0/state", "inactive\n");
        tell("dev/char/248:1/nowayout", "1\n");
        tell("dev/char/248:1/state", "active\n");
        assert_eq!(
            (standing(FIRST), standing((248, 1)), standing((1, 3))),
            ((false, false), (true, true), (false, false))
        );
        tell("module/ipmi_watchdog/parameters/nowayout", "Y\n");
        assert_eq!((standing(FIRST), standing((1, 3))), ((true, false), (false, false)));
        assert_eq!(Standing::of(Path::new("/dev/null")), Standing::default());
    }

    #[test]
    fn ioctls_fail_on_a_regular_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut device = WatchdogDevice::open(file.path()).unwrap();
        let no_device = Some(rustix::io::Errno::NOTTY.raw_os_error());
        assert_eq!(device.support().unwrap_err().raw_os_error(), no_device);
        assert_eq!(device.set_timeout(5).unwrap_err().raw_os_error(), no_device);
        assert_eq!(device.timeout().unwrap_err().raw_os_error(), no_device);
        device.write(b"1").unwrap();
        assert_eq!(std::fs::read(file.path()).unwrap(), b"1");
        assert!(may_write(file.path()) && !may_write(Path::new("/nowhere/watchdog")));
        assert_eq!(WatchdogDevice::open(Path::new("/nowhere/watchdog")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
