//! The configuration section `consul`.

use crate::config::loose::{Count, Words};
use crate::config::settings::Secret;
use crate::config::{Section, Store, StoreKind};
use crate::net::{ClientTls, KeyPair, Verify};
use crate::types::address::{UrlParts, is_one_host, join, split_host_port};
use hyper::header::HeaderValue;
use hyper::http::uri::Authority;

pub const KIND: StoreKind = StoreKind { section: "consul", check: |section| drop(Options::read(section)) };

const HOST: &str = "127.0.0.1";
const PORT: u16 = 8500;

/// Consul's consistency mode for reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Served by the leader, which may not know yet that it was deposed.
    Default,
    /// Confirmed by a majority of the servers.
    #[default]
    Consistent,
    /// Served by any server, regardless of its lag.
    Stale,
}

/// How the member's service is registered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceOptions {
    pub is_wanted: bool,
    pub tags: Vec<String>,
    pub check_interval: String,
    pub check_tls_server_name: Option<String>,
}

#[derive(Clone, PartialEq)]
pub struct Options {
    /// `http[s]://host:port` of the Consul agent.
    pub url: String,
    pub tls: Option<ClientTls>,
    pub token: Option<Secret>,
    pub datacenter: Option<String>,
    pub consistency: Consistency,
    /// Health checks whose failure ends the session.
    pub checks: Vec<String>,
    pub service: ServiceOptions,
}

impl Options {
    #[must_use]
    pub fn of(store: &Store) -> Self {
        store.read(Self::read)
    }

    fn read(section: &Section<'_>) -> Self {
        let (https, host) = address(section);
        let words = |key: &str| section.get::<Words>(key).map(|words| words.0).unwrap_or_default();
        let consistency = section.text_or_default("consistency");
        let token = section.text("token");
        if token.as_ref().is_some_and(|token| HeaderValue::from_str(token).is_err()) {
            section.problem("token", "contains an invalid character");
        }
        let mut tags = words("service_tags");
        tags.sort();
        Self {
            url: format!("{}://{host}", if https { "https" } else { "http" }),
            tls: tls(section, https),
            token: token.map(Secret::new),
            datacenter: section.text("dc"),
            consistency: match consistency.as_str() {
                "default" => Consistency::Default,
                "consistent" => Consistency::Consistent,
                "stale" => Consistency::Stale,
                other => {
                    section.problem("consistency", &format!("'{other}' is not default, consistent or stale"));
                    Consistency::default()
                }
            },
            checks: words("checks"),
            service: ServiceOptions {
                is_wanted: section.flag("register_service"),
                tags,
                check_interval: section.text_or_default("service_check_interval"),
                check_tls_server_name: section.text("service_check_tls_server_name"),
            },
        }
    }
}

/// Returns whether TLS is used, and `host:port`. `url` overrides the other keys.
fn address(section: &Section<'_>) -> (bool, String) {
    let fits = |host: &str, port: u16| {
        let joined = join(host, port);
        (port != 0 && is_one_host(host) && joined.parse::<Authority>().is_ok()).then_some(joined)
    };
    if let Some(text) = section.text("url") {
        let url = UrlParts::of(&text).filter(|url| matches!(url.scheme.as_str(), "http" | "https"));
        let place = url.as_ref().and_then(|url| split_host_port(url.address, PORT));
        if let Some((url, host)) = url.zip(place.and_then(|(host, port)| fits(&host, port))) {
            return (url.scheme == "https", host);
        }
        section.problem("url", "expected http[s]://host[:port]");
        return (false, join(HOST, PORT));
    }
    let scheme = section.text_or_default("scheme").to_lowercase();
    if !matches!(scheme.as_str(), "http" | "https") {
        section.problem("scheme", &format!("'{scheme}' is not http or https"));
    }
    let port = section.get::<Count>("port").map(|port| u16::try_from(port.0).unwrap_or(0));
    if port == Some(0) {
        section.problem("port", "must be between 1 and 65535");
    }
    let host = section.text("host").unwrap_or_else(|| HOST.to_owned());
    let place = split_host_port(&host, PORT);
    let joined = place.and_then(|(host, own)| fits(&host, port.filter(|port| *port != 0).unwrap_or(own)));
    if joined.is_none() {
        section.problem("host", &format!("'{host}' is not host:port"));
    }
    (scheme == "https", joined.unwrap_or_else(|| join(HOST, PORT)))
}

fn tls(section: &Section<'_>, https: bool) -> Option<ClientTls> {
    let ca_file = section.path("cacert").or_else(|| section.path("ca_cert"));
    let key_pair = section.path("cert").map(|cert| KeyPair { cert, key: section.path("key"), password: None });
    if !https {
        for key in ["cacert", "ca_cert", "cert", "key"] {
            if section.text(key).is_some() {
                section.unused_tls_file(key, "has no effect, because TLS is off without consul.scheme: https");
            }
        }
        return None;
    }
    if key_pair.is_none() && section.text("key").is_some() {
        section.problem("key", "requires consul.cert");
    }
    // A configured CA implies verification.
    let trusts_all = section.raw("verify").is_some() && !section.flag("verify") && ca_file.is_none();
    let verify = if trusts_all { Verify::None } else { Verify::Full };
    Some(ClientTls { ca_file, key_pair, verify, ..ClientTls::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn read(section: &Value) -> Options {
        Options::of(&Store::new("consul", section.as_object().cloned().unwrap()))
    }

    #[test]
    fn addresses_are_found() {
        for (section, url) in [
            (json!({}), "http://127.0.0.1:8500"),
            (json!({"host": "a"}), "http://a:8500"),
            (json!({"host": "a:1"}), "http://a:1"),
            (json!({"host": "a:1", "port": 2, "scheme": "https"}), "https://a:2"),
            (json!({"host": "[::1]:1"}), "http://[::1]:1"),
            (json!({"url": "https://b", "host": "a:1", "port": 2, "scheme": "http"}), "https://b:8500"),
        ] {
            assert_eq!(read(&section).url, url, "{section}");
        }
    }

    #[test]
    fn the_other_keys_are_read() {
        let options = read(&json!({"host": "a"}));
        assert!(options.tls.is_none() && options.token.is_none() && options.checks.is_empty());
        assert_eq!((options.consistency, options.service.is_wanted), (Consistency::Consistent, false));
        let options = read(&json!({
            "url": "https://a", "token": "t", "dc": "d", "consistency": "stale", "checks": ["x"], "verify": "off",
            "register_service": "on", "service_tags": ["z", "b"], "service_check_interval": "7s",
        }));
        assert_eq!(options.tls.map(|tls| tls.verify), Some(Verify::None));
        assert_eq!(options.token.as_ref().map(Secret::reveal), Some("t"));
        assert_eq!((options.datacenter.as_deref(), options.consistency), (Some("d"), Consistency::Stale));
        assert_eq!((options.checks.join(" "), options.service.tags.join(" ")), ("x".to_owned(), "b z".to_owned()));
        assert_eq!((options.service.is_wanted, options.service.check_interval.as_str()), (true, "7s"));
        // A CA enables verification regardless of `verify`.
        let verify = |section| read(&section).tls.map(|tls| tls.verify);
        assert_eq!(verify(json!({"url": "https://a", "verify": false, "cacert": "/c"})), Some(Verify::Full));
        assert_eq!(verify(json!({"url": "https://a"})), Some(Verify::Full));
    }
}
