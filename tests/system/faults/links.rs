//! Long-distance links in the test network. Many kernels lack netem, so threads carry the frames between TAP devices.

use crate::common::network::{BRIDGE, run};
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// Moves the nodes to a bridge of their own, whose frames take `delay` to and from the hub. The threads end with the
/// process.
pub fn make_site(name: &str, nodes: &[usize], delay: Duration) -> Result<(), String> {
    run("ip", &["link", "add", name, "up", "type", "bridge", "forward_delay", "0"], "")?;
    let [near, far] = [(BRIDGE, "out"), (name, "in")].map(|(bridge, end)| {
        let device = format!("{name}-{end}");
        let file = open_tap(&device).map_err(|error| format!("/dev/net/tun: {error}"))?;
        run("ip", &["link", "set", &device, "master", bridge, "up"], "").map(|()| Arc::new(file))
    });
    let (near, far) = (near?, far?);
    carry(Arc::clone(&near), Arc::clone(&far), delay);
    carry(far, near, delay);
    nodes.iter().try_for_each(|node| run("ip", &["link", "set", &format!("node{node}"), "master", name], ""))
}

#[expect(unsafe_code, reason = "no safe interface creates a TAP device")]
fn open_tap(name: &str) -> std::io::Result<File> {
    let file = File::options().read(true).write(true).open("/dev/net/tun")?;
    // A `struct ifreq`: the name, then the flags.
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    let flags = i16::try_from(libc::IFF_TAP | libc::IFF_NO_PI).unwrap();
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: the descriptor is open, and the kernel accesses no more than a `struct ifreq` of the buffer.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    if result < 0 { Err(std::io::Error::last_os_error()) } else { Ok(file) }
}

fn carry(from: Arc<File>, to: Arc<File>, delay: Duration) {
    let (sender, frames) = mpsc::channel();
    std::thread::spawn(move || {
        let mut buffer = [0; 2048];
        while let Ok(length) = (&*from).read(&mut buffer) {
            sender.send((Instant::now() + delay, buffer[..length].to_vec())).unwrap();
        }
    });
    std::thread::spawn(move || {
        for (due, frame) in frames {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            // A frame that cannot be delivered is lost, as on any link.
            (&*to).write_all(&frame).ok();
        }
    });
}
