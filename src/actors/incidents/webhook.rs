//! Posts to `webhook.url`.

use crate::config::Settings;
use crate::net::{ClientTls, HttpClient, HttpOptions, HttpRequest};
use crate::types::address::UrlParts;
use crate::types::conn_url::decode_lossy;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::sleep;

const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before each attempt, in seconds.
const ATTEMPTS: [u64; 5] = [0, 1, 2, 8, 30];

/// Returns whether the receiver has accepted the post. The URL is not logged, because it often contains a token.
pub(super) async fn post(settings: &Settings, kind: &str, content: Vec<(&str, Value)>) -> bool {
    let Some(parts) = settings.webhook.url.as_ref().and_then(|url| UrlParts::of(url.reveal())) else { return false };
    let login = parts.login.map(|login| login.split_once(':').unwrap_or((login, "")));
    let client = HttpClient::new(HttpOptions {
        tls: ClientTls { ca_file: settings.webhook.cacert.clone(), ..ClientTls::default() },
        basic_auth: login.map(|(user, password)| (decode_lossy(user), decode_lossy(password))),
    });
    let url = format!("{}://{}{}", parts.scheme, parts.address, parts.path);
    let head = [("type", json!(kind)), ("scope", json!(settings.scope)), ("sender", json!(settings.name))];
    let body: Value = head.into_iter().chain(content).collect();
    let mut failure = String::new();
    for pause in ATTEMPTS {
        sleep(Duration::from_secs(pause)).await;
        let request = HttpRequest { method: hyper::Method::POST, url: &url, body: Some(&body), timeout: TIMEOUT };
        failure = match client.send(request).await {
            Ok(answer) if (200..300).contains(&answer.status) => return true,
            Ok(answer) => format!("status {}", answer.status),
            Err(error) => error.to_string().replace(&url, "webhook.url"),
        };
    }
    tracing::warn!(
        "The webhook did not accept this {kind} in {} attempts ({failure}); check webhook.url",
        ATTEMPTS.len()
    );
    false
}
