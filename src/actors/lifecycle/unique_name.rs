//! The check at start-up that no other agent runs under this member's name.

use crate::actors::peers::PeerTransport;
use crate::cluster::{Cluster, MemberId};
use crate::config::Settings;
use std::time::Duration;

/// Timeout of each request to the address in the member key.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The result of probing the address in this name's member key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameUse {
    /// The key is missing, the address does not respond, or it belongs to another program or member.
    Free,
    /// An agent with this name and scope.
    Taken,
    /// Possibly such an agent: one with a hung PostgreSQL responds slowly, and old Patroni versions omit their name.
    Unclear,
}

/// The key may be left over from this member's last run, and its address may now belong to another host.
pub(super) async fn check(transport: &dyn PeerTransport, cluster: &Cluster, settings: &Settings) -> NameUse {
    let api_url = cluster.member(&settings.name).and_then(|member| member.data.api_url.as_deref());
    match api_url {
        Some(api_url) => ask(transport, api_url, &settings.scope, &settings.name).await,
        None => NameUse::Free,
    }
}

async fn ask(transport: &dyn PeerTransport, api_url: &str, scope: &str, name: &str) -> NameUse {
    let base = api_url.splitn(4, '/').take(3).collect::<Vec<_>>().join("/");
    let get = async |path: &str| {
        tokio::time::timeout(TIMEOUT, transport.get(&format!("{base}/{path}"), TIMEOUT)).await.ok()?.ok()
    };
    if get("liveness").await.is_none() {
        return NameUse::Free;
    }
    let Some(body) = get("patroni").await else { return NameUse::Unclear };
    let found = MemberId::of_status(&serde_json::from_slice(&body).unwrap_or_default());
    match (found.scope.map(|it| it == scope), found.name.map(|it| it == name)) {
        (Some(true), Some(true)) => NameUse::Taken,
        (Some(true), None) => NameUse::Unclear,
        _ => NameUse::Free,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::peers::PeerResponse;
    use serde_json::Value;

    /// The bodies of /liveness and /patroni; `None`: no response.
    struct Host(Option<&'static str>, Option<&'static str>);

    #[async_trait::async_trait]
    impl PeerTransport for Host {
        async fn get(&self, url: &str, _: Duration) -> Result<Vec<u8>, String> {
            let body = if url == "http://host:8008/liveness" { self.0 } else { self.1 };
            body.map(Vec::from).ok_or_else(|| "timed out".to_owned())
        }

        async fn post(&self, url: &str, _: &Value, _: Duration) -> Result<PeerResponse, String> {
            panic!("POST {url}")
        }
    }

    #[tokio::test]
    async fn only_an_agent_with_this_name_and_scope_takes_the_name() {
        let agent = |status| Host(Some(""), Some(status));
        for (host, expected) in [
            (Host(None, None), NameUse::Free),
            (agent("<h1>404</h1>"), NameUse::Free),
            (agent(r#"{"patroni": {"scope": "demo", "name": "2"}}"#), NameUse::Free),
            (agent(r#"{"patroni": {"scope": "other", "name": "1"}}"#), NameUse::Free),
            (agent(r#"{"patroni": {"scope": "demo", "name": "1"}}"#), NameUse::Taken),
            (agent(r#"{"patroni": {"scope": "demo", "name": 1}}"#), NameUse::Taken),
            (agent(r#"{"patroni": {"scope": "demo"}}"#), NameUse::Unclear),
            (Host(Some(""), None), NameUse::Unclear),
        ] {
            assert_eq!(ask(&host, "http://host:8008/patroni", "demo", "1").await, expected, "{:?}", host.1);
        }
    }
}
