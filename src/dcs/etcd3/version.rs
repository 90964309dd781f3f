//! Detects etcd versions with a bug that can cause a failover.

use super::caller::Caller;
use crate::dcs::StoreServer;
use crate::dcs::failover::{Effect, Retries};
use etcd_client::Client;
use std::time::Duration;

/// An etcd leader whose disk hangs is deposed without noticing. When it resumes, it revokes the leases that it believes
/// have expired, even if they were renewed in the meantime.
const FORGETS_RENEWALS: &str = "after a server stalls, it may revoke renewed leases and so delete the leader \
                                key; this is fixed in 3.4.31, 3.5.13 and later";

/// Whether this version is known not to revoke renewed leases.
pub(super) fn keeps_leases(version: &str) -> bool {
    // "3.5.0-rc.1" comes before 3.5.0, and both before 3.5.13.
    let mut numbers = version.split(['.', '-', '+']).map_while(|part| part.parse::<u32>().ok());
    match (numbers.next(), numbers.next(), numbers.next()) {
        (Some(3), Some(4), Some(patch)) => patch >= 31,
        (Some(3), Some(5), Some(patch)) => patch >= 13,
        (Some(major), Some(minor), _) => (major, minor) > (3, 5),
        _ => false,
    }
}

impl Caller {
    /// Queries the version of the current server. Returns `None` if the request fails.
    pub(super) async fn server(&self, time_limit: Duration) -> Option<StoreServer> {
        let request = |mut client: Client| async move { client.status().await };
        let reply = self.call(Effect::Read, Retries::OneRound, time_limit, request).await.ok()?;
        let version = reply.response.version();
        let fault = (!keeps_leases(version)).then_some(FORGETS_RENEWALS);
        let server = StoreServer { name: format!("etcd {version}"), fault };
        *self.known_server() = Some(server.clone());
        Some(server)
    }

    /// Whether the server is known not to revoke renewed leases.
    pub(super) fn keeps_leases(&self) -> bool {
        self.known_server().as_ref().is_some_and(|server| server.fault.is_none())
    }

    /// Queries the server version, and warns once if it has the bug.
    pub(super) async fn look_at_server(&self, time_limit: Duration) {
        let known = self.known_server().as_ref().is_some_and(|server| server.fault.is_some());
        if let Some(StoreServer { name, fault: Some(fault) }) = self.server(time_limit).await
            && !known
        {
            tracing::warn!("Known bug in {name}: {fault}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_that_forget_renewals_are_known() {
        for old in ["3.3.27", "3.4.0", "3.4.23", "3.4.30", "3.5.0", "3.5.0-rc.1", "3.5.12", "", "unknown", "3.5"] {
            assert!(!keeps_leases(old), "{old}");
        }
        for new in ["3.4.31", "3.4.45", "3.5.13", "3.5.13+git", "3.6.0", "3.6.0-alpha.0", "3.10.1", "4.0.0"] {
            assert!(keeps_leases(new), "{new}");
        }
    }
}
