//! Posts to `webhook.url`.

use crate::config::Settings;
use crate::diagnosis::incident::post::{Content, Post};
use crate::net::{ClientTls, HttpClient, HttpOptions, HttpProxy, HttpRequest};
use crate::types::address::UrlParts;
use crate::types::conn_url::decode_lossy;
use std::time::Duration;
use tokio::time::sleep;

const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before each attempt, in seconds.
const ATTEMPTS: [u64; 5] = [0, 1, 2, 8, 30];

/// Makes one attempt.
///
/// # Errors
/// Why the post was not accepted. The URL is left out, because it often contains a token.
pub async fn send(settings: &Settings, id: &str, content: Content<'_>) -> Result<(), String> {
    let webhook = &settings.webhook;
    let parts = webhook.url.as_ref().and_then(|url| UrlParts::of(url.reveal())).ok_or("no URL is set")?;
    let login = parts.login.map(|login| login.split_once(':').unwrap_or((login, "")));
    let client = HttpClient::new(HttpOptions {
        tls: ClientTls { ca_file: webhook.cacert.clone(), ..ClientTls::default() },
        basic_auth: login.map(|(user, password)| (decode_lossy(user), decode_lossy(password))),
    });
    let url = format!("{}://{}{}", parts.scheme, parts.address, parts.path);
    let (client, hint) = match HttpProxy::from_environment(&url) {
        Some(proxy) if webhook.use_proxy => (client.with_proxy(proxy), ""),
        Some(_) => (client, "; to use the proxy of the environment, set webhook.use_proxy"),
        None => (client, ""),
    };
    let body = Post { id: id.to_owned(), scope: &settings.scope, sender: &settings.name, content }.body(webhook.format);
    let request = HttpRequest { method: hyper::Method::POST, url: &url, body: Some(&body), timeout: TIMEOUT };
    match client.send_with(request, webhook.headers.clone()).await {
        Ok(response) if (200..300).contains(&response.status) => Ok(()),
        Ok(response) => Err(format!("status {}", response.status)),
        Err(error) => Err(error.to_string().replace(&url, "webhook.url") + hint),
    }
}

/// Makes a series of attempts, and returns whether the receiver has accepted one.
pub(super) async fn post(settings: &Settings, id: &str, content: Content<'_>) -> bool {
    let mut failure = String::new();
    for pause in ATTEMPTS {
        sleep(Duration::from_secs(pause)).await;
        match send(settings, id, content).await {
            Ok(()) => return true,
            Err(reason) => failure = reason,
        }
    }
    tracing::warn!(
        "The webhook did not accept this {} in {} attempts ({failure}); check webhook.url and webhook.format",
        content.kind(),
        ATTEMPTS.len()
    );
    false
}
