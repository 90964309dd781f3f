//! The session port: it terminates TLS and SCRAM, so that it can continue a session on the next primary.
//!
//! Each client has a server connection of its own. Before a planned stop, its session is held at a transaction boundary
//! and its state is read. After the stop, the proxy logs in again with the client's key and restores that state. A
//! session continues with the same state or is closed, and no request is ever sent twice.

mod backend;
mod certificate;
mod functions;
mod host;
mod login;
mod moving;
mod peer;
mod port;
pub mod protocol;
mod registry;
mod relay;
mod session;
mod state;
mod verifiers;

pub use host::{Certificate, Denial, Event, Host, Options, Route, Target};
pub use port::SessionPort;
pub use session::serve;
