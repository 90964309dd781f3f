//! Classifies etcd errors by whether the request may have been applied.

use etcd_client::Error;
use std::error::Error as _;
use tonic::ConnectError;

/// Why one attempt failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The request never reached the server, or the server reports that it was not applied. Another endpoint may
    /// succeed.
    NotDone(String),
    /// There was no response, or an inconclusive one. This is the default for unknown errors.
    Lost(String),
    /// The token is missing or has expired. Not applied.
    Login(String),
    /// Permission denied. Not applied.
    Denied(String),
    /// The lease does not exist. Not applied.
    LeaseNotFound,
    /// A permanent error. Not applied.
    Refused(String),
}

/// gRPC status codes.
mod code {
    pub const INVALID_ARGUMENT: i32 = 3;
    pub const NOT_FOUND: i32 = 5;
    pub const PERMISSION_DENIED: i32 = 7;
    pub const RESOURCE_EXHAUSTED: i32 = 8;
    pub const UNIMPLEMENTED: i32 = 12;
    pub const UNAUTHENTICATED: i32 = 16;
}

const LEASE_NOT_FOUND: &str = "requested lease not found";
const USER_EMPTY: &str = "user name is empty";
/// etcd 3.5.0, 3.5.1 and some 3.4 versions use the second message.
const OLD_AUTH_REVISION: [&str; 2] = ["revision of auth store is old", "revision in header is old"];
const INVALID_TOKEN: &str = "invalid auth token";
const TOO_BUSY: &str = "etcdserver: too many requests";
/// etcd's response to a login while authentication is disabled.
pub(super) const AUTH_NOT_ENABLED: &str = "authentication is not enabled";

impl Failure {
    pub(super) fn of(error: &Error) -> Self {
        let text = full_text(error);
        match error {
            _ if never_connected(error) => Self::NotDone(text),
            // A status with a source comes from the client, not from etcd: the connection broke during the request.
            Error::GRpcStatus(status) if status.source().is_some() => Self::Lost(text),
            Error::GRpcStatus(status) => Self::of_status(status.code() as i32, status.message(), text),
            // The client's error for a keep-alive of a lease that the server does not have.
            Error::LeaseKeepAliveError(_) if text.contains("lease not found") => Self::LeaseNotFound,
            Error::InvalidArgs(_) | Error::InvalidUri(_) | Error::InvalidMetadataValue(_) => Self::Refused(text),
            _ => Self::Lost(text),
        }
    }

    fn of_status(code: i32, message: &str, text: String) -> Self {
        match code {
            code::NOT_FOUND if message.contains(LEASE_NOT_FOUND) => Self::LeaseNotFound,
            code::UNAUTHENTICATED => Self::Login(text),
            _ if [USER_EMPTY, INVALID_TOKEN].iter().chain(&OLD_AUTH_REVISION).any(|m| message.contains(m)) => {
                Self::Login(text)
            }
            code::PERMISSION_DENIED => Self::Denied(text),
            code::INVALID_ARGUMENT | code::UNIMPLEMENTED => Self::Refused(text),
            // Rejected before it was proposed. In contrast, etcd also returns "database space exceeded" for the write
            // that was applied and filled the space.
            code::RESOURCE_EXHAUSTED if message.contains(TOO_BUSY) => Self::NotDone(text),
            // "no leader", "request timed out", "leader changed", "not a primary lessor" and any future error.
            _ => Self::Lost(text),
        }
    }

    pub(super) fn text(&self) -> &str {
        match self {
            Self::NotDone(text) | Self::Lost(text) | Self::Login(text) | Self::Denied(text) | Self::Refused(text) => {
                text
            }
            Self::LeaseNotFound => LEASE_NOT_FOUND,
        }
    }
}

/// Whether connecting failed (name resolution, TCP, TLS or their timeout), so that nothing was sent. The OS error alone
/// does not show that: "host unreachable" can also end a connection that has carried the request.
fn never_connected(error: &Error) -> bool {
    causes(error).any(<dyn std::error::Error>::is::<ConnectError>)
}

fn causes<'a>(error: &'a Error) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    let first: Option<&'a (dyn std::error::Error + 'static)> = match error {
        Error::GRpcStatus(status) => Some(status),
        Error::TransportError(error) => Some(error),
        Error::IoError(error) => Some(error),
        _ => None,
    };
    std::iter::successors(first, |cause| (*cause).source())
}

fn full_text(error: &Error) -> String {
    match error {
        Error::GRpcStatus(status) => {
            let mut text = status.message().to_owned();
            for cause in causes(error).skip(1).map(ToString::to_string) {
                if !text.contains(&cause) {
                    text = format!("{text}: {cause}");
                }
            }
            text
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tonic::{Code, Status};

    fn of(code: i32, message: &str) -> Failure {
        Failure::of_status(code, message, message.to_owned())
    }

    #[test]
    fn errors_are_classified() {
        assert_eq!(of(5, "etcdserver: requested lease not found"), Failure::LeaseNotFound);
        for (code, message) in [
            (16, "etcdserver: invalid auth token"),
            (3, "etcdserver: user name is empty"),
            (3, "etcdserver: revision of auth store is old"),
            (2, "etcdserver: invalid auth token"),
            (2, "auth: revision in header is old"),
        ] {
            assert!(matches!(of(code, message), Failure::Login(_)), "{message}");
        }
        for (code, message) in
            [(3, "etcdserver: authentication failed, invalid user ID or password"), (12, "unknown service")]
        {
            assert!(matches!(of(code, message), Failure::Refused(_)), "{message}");
        }
        assert!(matches!(of(7, "etcdserver: permission denied"), Failure::Denied(_)));
        assert!(matches!(of(8, "etcdserver: too many requests"), Failure::NotDone(_)));
    }

    #[test]
    fn unknown_errors_count_as_possibly_applied() {
        for code in [1, 2, 4, 5, 6, 9, 10, 11, 13, 14, 15, 17, 99] {
            assert!(matches!(of(code, "etcdserver: something new"), Failure::Lost(_)), "{code}");
        }
        assert!(matches!(of(2, "not a primary lessor"), Failure::Lost(_)));
        assert!(matches!(of(14, "etcdserver: no leader"), Failure::Lost(_)));
        assert!(matches!(of(14, "etcdserver: request timed out"), Failure::Lost(_)));
        assert!(matches!(of(8, "etcdserver: mvcc: database space exceeded"), Failure::Lost(_)));
    }

    #[test]
    fn only_a_failure_to_connect_counts_as_not_applied() {
        let unreachable = || std::io::Error::from(std::io::ErrorKind::HostUnreachable);
        let failure = |status: Status| Failure::of(&Error::GRpcStatus(status));
        let connecting = ConnectError(Box::new(unreachable()));
        assert!(matches!(failure(Status::from_error(Box::new(connecting))), Failure::NotDone(_)));
        assert!(matches!(Failure::of(&Error::IoError(unreachable())), Failure::Lost(_)));
        // The client maps stream resets (ENHANCE_YOUR_CALM, INADEQUATE_SECURITY) to these codes.
        for code in [Code::Unavailable, Code::ResourceExhausted, Code::PermissionDenied, Code::Unauthenticated] {
            let mut status = Status::new(code, "h2 protocol error: etcdserver: too many requests");
            status.set_source(Arc::new(unreachable()));
            assert!(matches!(failure(status), Failure::Lost(_)), "{code:?}");
        }
    }
}
