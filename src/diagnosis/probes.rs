//! The requests behind the checks that both `patronictl doctor` and the agents make.

use super::doctor::DcsReport;
use crate::dcs::Dcs;
use crate::net::tls::shown_expiry;
use crate::reports::CertificateFile;
use std::time::Duration;

/// Queries the servers of the DCS, and makes a test write.
pub async fn dcs(dcs: &dyn Dcs, timeout: Duration, write_timeout: Duration) -> DcsReport {
    let (server, clusters, write) =
        tokio::join!(dcs.server(timeout), dcs.server_clusters(timeout), dcs.check_write(write_timeout));
    DcsReport { server, clusters, write, quorum: None }
}

/// The certificate that a member's REST API presents, which may be older than its file. `None` without TLS.
pub async fn shown_certificate(api_url: Option<&str>, timeout: Duration) -> Option<CertificateFile> {
    let address = api_url?.strip_prefix("https://")?.split('/').next()?;
    let (expires, error) = match tokio::time::timeout(timeout, shown_expiry(address)).await {
        Ok(Ok(moment)) => (Some(moment), None),
        Ok(Err(reason)) => (None, Some(reason)),
        Err(_) => (None, Some(format!("no response within {} s", timeout.as_secs()))),
    };
    let setting = "shown by its REST API".to_owned();
    Some(CertificateFile { setting, path: address.to_owned(), expires, error })
}
