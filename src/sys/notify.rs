//! Notifies the service manager through `NOTIFY_SOCKET` (sd_notify(3)).
//!
//! Nothing is sent if the variable is not set. Sending never blocks.

use parking_lot::Mutex;
use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::OnceLock;

/// Holds a path, or `@` and an abstract socket name.
const VARIABLE: &str = "NOTIFY_SOCKET";

static MANAGER: OnceLock<Manager> = OnceLock::new();

struct Manager {
    socket: UnixDatagram,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    ready: bool,
    stopping: bool,
    /// The last `STATUS`.
    status: String,
}

/// Connects to the service manager, if there is one. A second call has no effect. Without a manager, the other
/// functions do nothing.
///
/// # Errors
/// `NOTIFY_SOCKET` is set but unusable.
pub fn connect() -> io::Result<()> {
    let Some(name) = std::env::var_os(VARIABLE).filter(|name| !name.is_empty()) else { return Ok(()) };
    let manager = Manager::connect(&name)?;
    MANAGER.get_or_init(|| manager);
    Ok(())
}

/// Reports that the agent has started or finished a reload, or corrects another process's message. Ignored once the
/// agent is stopping.
pub fn ready() {
    tell(|manager| manager.ready());
}

/// Call after a postmaster exits. If it inherited the socket, it has reported that the service is stopping, so this
/// reports readiness again.
pub fn still_ready() {
    tell(|manager| if manager.lock().ready { manager.ready() } else { Ok(()) });
}

/// Reports the start of a reload. `micros` is the current CLOCK_MONOTONIC time. [`ready`] must follow.
pub fn reloading(micros: u64) {
    tell(|manager| manager.send(&format!("RELOADING=1\nMONOTONIC_USEC={micros}")));
}

pub fn stopping() {
    tell(|manager| {
        manager.lock().stopping = true;
        manager.send("STOPPING=1")
    });
}

/// Sets the text for `systemctl status`, unless it is unchanged.
pub fn status(sentence: &str) {
    tell(|manager| manager.status(sentence));
}

fn tell(notify: impl FnOnce(&Manager) -> io::Result<()>) {
    if let Some(Err(error)) = MANAGER.get().map(notify) {
        tracing::warn!("failed to notify the service manager: {error}");
    }
}

impl Manager {
    fn connect(name: &OsStr) -> io::Result<Self> {
        let address = match name.as_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(name)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket.connect_addr(&address)?;
        Ok(Self { socket, state: Mutex::default() })
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, State> {
        self.state.lock()
    }

    fn ready(&self) -> io::Result<()> {
        let mut state = self.lock();
        if state.stopping {
            return Ok(());
        }
        state.ready = true;
        drop(state);
        self.send("READY=1")
    }

    fn status(&self, sentence: &str) -> io::Result<()> {
        let line = sentence.lines().next().unwrap_or_default();
        let mut state = self.lock();
        if line == state.status {
            return Ok(());
        }
        line.clone_into(&mut state.status);
        drop(state);
        self.send(&format!("STATUS={line}"))
    }

    fn send(&self, text: &str) -> io::Result<()> {
        self.socket.send(text.as_bytes()).map(|_| ())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(socket: &UnixDatagram) -> Option<String> {
        let mut buffer = [0; 512];
        let length = socket.recv(&mut buffer).ok()?;
        Some(String::from_utf8(buffer[..length].to_vec()).unwrap())
    }

    fn pair() -> (tempfile::TempDir, UnixDatagram, Manager) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let theirs = UnixDatagram::bind(&path).unwrap();
        theirs.set_nonblocking(true).unwrap();
        let manager = Manager::connect(path.as_os_str()).unwrap();
        (folder, theirs, manager)
    }

    #[test]
    fn each_status_is_sent_once_and_stopping_is_final() {
        let (_folder, theirs, manager) = pair();
        manager.ready().unwrap();
        manager.status("no action\nsecond line").unwrap();
        manager.status("no action").unwrap();
        manager.status("promoted").unwrap();
        manager.lock().stopping = true;
        manager.ready().unwrap();
        let all: Vec<String> = std::iter::from_fn(|| received(&theirs)).collect();
        assert_eq!(all, ["READY=1", "STATUS=no action", "STATUS=promoted"]);
    }

    #[test]
    fn abstract_names_are_understood() {
        let name = format!("patroni-notify-{}", std::process::id());
        let theirs = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        let manager = Manager::connect(OsStr::new(&format!("@{name}"))).unwrap();
        manager.ready().unwrap();
        assert_eq!(received(&theirs).as_deref(), Some("READY=1"));
        assert!(Manager::connect(OsStr::new("/nowhere/notify")).is_err());
    }

    #[test]
    fn a_manager_that_does_not_read_is_not_waited_for() {
        let (_folder, _theirs, manager) = pair();
        let refused = (0..100_000).map(|n| manager.status(&n.to_string())).find_map(Result::err);
        assert_eq!(refused.map(|e| e.kind()), Some(io::ErrorKind::WouldBlock));
    }
}
