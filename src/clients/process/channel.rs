//! The control sockets and their messages. The two ends can be of different versions, and ignore what they cannot read.

use super::telemetry::Sample;
use crate::clients::proxy::{Endpoint, Listeners};
use crate::clients::view::{ClientSettings, View};
use crate::config::Settings;
use crate::types::digest::{hex, sha256};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};
use rustix::process::{Resource, geteuid, getrlimit};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Interest, Lines};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, UnixListener, UnixStream};

/// The number of proxies that a member can have, the retired ones included.
pub const SLOTS: usize = 32;
/// The first byte of a connection identifies the caller.
pub const AGENT: u8 = b'A';
pub const SUCCESSOR: u8 = b'S';
pub const REQUEST: u8 = b'Q';
const MOST_LISTENERS: usize = 64;

/// Why the agent exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exit {
    /// Another agent may follow.
    MayReturn,
    Final,
}

/// From the agent.
#[derive(Serialize, Deserialize)]
pub enum Order {
    Settings(Arc<ClientSettings>),
    View(Arc<View>),
    Exit(Exit),
}

/// From the proxy.
#[derive(Serialize, Deserialize)]
pub enum Notice {
    /// The first message, which is repeated as a sign of life.
    Status {
        build: String,
        is_retired: bool,
        samples: Vec<Sample>,
    },
    Log {
        level: String,
        text: String,
    },
}

/// Distinguishes the members on one host.
pub fn socket_name(settings: &Settings) -> String {
    let data_dir = std::path::absolute(&settings.postgresql.data_dir).unwrap_or_default();
    let member = format!("{}\0{}\0{}\0{}", geteuid().as_raw(), settings.scope, settings.name, data_dir.display());
    hex(&sha256(member.as_bytes())).chars().take(16).collect()
}

/// What only a new process can change: the binary and the limit of descriptors.
pub fn build() -> String {
    let binary = std::fs::metadata("/proc/self/exe").map(|it| (it.dev(), it.ino(), it.mtime()));
    format!("{binary:?} {:?}", getrlimit(Resource::Nofile).maximum)
}

/// An abstract socket needs no directory, vanishes with its process, and is in the same namespace as the ports.
fn address(name: &str, slot: usize) -> String {
    format!("\0patroni-proxy/{name}/{slot}")
}

/// Takes the first free slot.
pub fn bind(name: &str) -> io::Result<(usize, UnixListener)> {
    let bound = (0..SLOTS).find_map(|slot| Some((slot, UnixListener::bind(address(name, slot)).ok()?)));
    bound.ok_or_else(|| io::Error::other("no control socket is free"))
}

/// `None` if the slot has no proxy.
pub async fn connect(name: &str, slot: usize, caller: u8) -> Option<UnixStream> {
    let mut stream = UnixStream::connect(address(name, slot)).await.ok().filter(is_same_user)?;
    stream.write_u8(caller).await.ok().map(|()| stream)
}

/// Abstract sockets have no permissions, so both ends check this.
pub fn is_same_user(stream: &UnixStream) -> bool {
    stream.peer_cred().is_ok_and(|peer| peer.uid() == geteuid().as_raw())
}

pub struct Reader(Lines<BufReader<OwnedReadHalf>>);
pub struct Writer(OwnedWriteHalf);

pub fn split(stream: UnixStream) -> (Reader, Writer) {
    let (read, write) = stream.into_split();
    (Reader(BufReader::new(read).lines()), Writer(write))
}

impl Reader {
    /// `None` when the connection has ended. Can be cancelled without losing a message.
    pub async fn next<T: DeserializeOwned>(&mut self) -> Option<T> {
        loop {
            if let Ok(message) = serde_json::from_str(&self.0.next_line().await.ok()??) {
                return Some(message);
            }
        }
    }
}

impl Writer {
    pub async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.0.write_all((serde_json::to_string(message)? + "\n").as_bytes()).await
    }
}

/// Passes the sockets on, with the clients that wait in their backlogs.
pub async fn send_listeners(stream: &UnixStream, ports: &[Listeners; 3]) -> io::Result<()> {
    let ports = ports.each_ref().map(|port| (port.address.as_ref(), port.sockets.iter().map(AsFd::as_fd).collect()));
    send_sockets(stream, ports).await
}

/// The counterpart of [`receive_listeners`], for sockets on which this process does not accept.
pub async fn send_sockets(stream: &UnixStream, ports: [(Option<&Endpoint>, Vec<BorrowedFd<'_>>); 3]) -> io::Result<()> {
    let layout = serde_json::to_vec(&ports.each_ref().map(|(address, sockets)| (address, sockets.len())))?;
    let sockets: Vec<_> = ports.into_iter().flat_map(|(_, sockets)| sockets).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MOST_LISTENERS))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !control.push(SendAncillaryMessage::ScmRights(&sockets)) {
        return Err(io::Error::other("too many listeners"));
    }
    let send = || Ok(rustix::net::sendmsg(stream, &[IoSlice::new(&layout)], &mut control, SendFlags::NOSIGNAL)?);
    stream.async_io(Interest::WRITABLE, send).await.map(drop)
}

/// Fails if the other proxy has no listeners to pass on.
pub async fn receive_listeners(stream: &UnixStream) -> io::Result<[Listeners; 3]> {
    let mut layout = vec![0; 4096];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MOST_LISTENERS))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let receive = || {
        Ok(rustix::net::recvmsg(stream, &mut [IoSliceMut::new(&mut layout)], &mut control, RecvFlags::CMSG_CLOEXEC)?)
    };
    let length = stream.async_io(Interest::READABLE, receive).await?.bytes;
    layout.truncate(length);
    let mut sockets = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            sockets = received.map(|socket| TcpListener::from_std(socket.into())).collect::<io::Result<_>>()?;
        }
    }
    // Another version can have another number of ports.
    let layout: Vec<(Option<Endpoint>, usize)> = serde_json::from_slice(&layout)?;
    let layout = std::array::from_fn(|index| layout.get(index).cloned().unwrap_or_default());
    let mut sockets = sockets.into_iter();
    Ok(layout.map(|(address, count)| Listeners { address, sockets: sockets.by_ref().take(count).collect() }))
}
