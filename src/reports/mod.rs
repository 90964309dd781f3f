//! What a member reports or asks outside the DCS: the bodies of REST requests and responses, and what it observes of its
//! server and host. No I/O.

pub mod audit;
pub mod bulletin;
mod checkup;
mod citus;
mod failsafe;
pub mod host;
mod member_status;
mod probe;
mod progress;
mod promote_signal;
pub mod sessions;
pub mod state;
mod wal_sender;

pub use bulletin::connect_command;
pub use checkup::{
    CertificateFile, Checkup, Disk, HostCheckup, HostProblem, HostProblemKind, Protections, ServerCheckup,
    ServiceCheckup, SlotUse, SubscriptionUse, Versions, VipCheckup,
};
pub use citus::{NodeAddress, NodeRow, NodeStep, WorkerChange, WorkerEvent};
pub use failsafe::{FailsafeAnswer, FailsafeCall, FailsafeCallError};
pub use member_status::{AgentInfo, MemberStatus, PageStatus, ReplicationRow, Xlog};
pub use probe::{MemberProbe, Receipts, ServerIdentity, ServerProbe, ServerState};
pub use progress::{Progress, Work};
pub use promote_signal::PromoteSignal;
pub use wal_sender::{SenderProcess, SenderProgress, WalSender};
