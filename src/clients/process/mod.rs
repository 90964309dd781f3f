//! The proxy as a process of its own, which keeps its sessions while the agent restarts.
//!
//! Each proxy listens on a control socket. An agent connects to all of its member's, sends them its view, and receives
//! their log lines and metrics. If none runs the agent's binary, it starts a successor, which takes over the listeners.
//! The retired proxy exits with its last session.

mod channel;
mod requests;
mod run;
mod supervise;
mod telemetry;

pub use channel::{Exit, receive_listeners, send_sockets, socket_name};
pub use requests::{SessionRequest, ask, is_draining};
pub use run::{PROXY_COMMAND, raise_descriptor_limit, run_proxy, runtime};
pub use supervise::supervise;
