//! How a command tells a member of a change that it has made in the DCS itself.

use crate::cluster::{Cluster, Member};
use crate::net::{HttpClient, HttpRequest};
use crate::reports::audit::{Report, USER_HEADER, encode_user};
use crate::types::address::api_endpoint;
use futures_util::future::select_ok;
use hyper::Method;
use serde_json::json;
use std::time::Duration;

/// A command waits no longer than this for its entry.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The next member is tried after this time.
const STAGGER: Duration = Duration::from_millis(300);

/// Who runs this command: "deploy (sudo) on db1". `host` is the member's name, if the configuration has one.
#[must_use]
pub fn user(host: Option<&str>) -> String {
    let by_sudo = std::env::var("SUDO_USER").ok().filter(|name| !name.is_empty()).map(|name| format!("{name} (sudo)"));
    let name = by_sudo.or_else(crate::sys::user_name);
    let name = name.unwrap_or_else(|| format!("UID {}", rustix::process::getuid().as_raw()));
    format!(
        "{name} on {}",
        host.map_or_else(|| rustix::system::uname().nodename().to_string_lossy().into_owned(), str::to_owned)
    )
}

/// Sends the report to one member, if possible that of this host. A failure is ignored, because the change is made.
pub async fn report(http: &HttpClient, cluster: &Cluster, host: Option<&str>, report: Report) {
    let mut members: Vec<&Member> = cluster.members.iter().filter(|member| !member.runs_python()).collect();
    members.sort_by_key(|member| Some(member.name.as_str()) != host);
    let body = json!({"report": Report { id: format!("{:016x}", fastrand::u64(..)), ..report }});
    let send = async |turn: u32, member: &Member| {
        tokio::time::sleep(STAGGER * turn).await;
        let url = api_endpoint(member.data.api_url.as_deref().unwrap_or_default(), "audit");
        let request = HttpRequest { method: Method::POST, url: &url, body: Some(&body), timeout: TIMEOUT };
        let response = http.send_adding(request, vec![(USER_HEADER, encode_user(&user(host)))]).await;
        match response.map(|response| response.status) {
            Ok(200) => Ok(()),
            // The others would refuse it too.
            Ok(401) => {
                tracing::info!("the change is not in the audit record: the REST API has refused the password");
                Ok(())
            }
            Ok(403) => {
                tracing::warn!("the change is not in the audit record: restapi.allowlist must admit this host");
                Ok(())
            }
            other => Err(format!("{}: {other:?}", member.name)),
        }
    };
    let attempts: Vec<_> = (0..).zip(members).map(|(turn, member)| Box::pin(send(turn, member))).collect();
    if !attempts.is_empty() && !matches!(tokio::time::timeout(TIMEOUT, select_ok(attempts)).await, Ok(Ok(_))) {
        tracing::info!("the change is not in the audit record: no member has taken it");
    }
}
