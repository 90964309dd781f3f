//! The configuration sections `etcd3` and `etcd`.

use crate::config::loose::{Count, Flag, Words};
use crate::config::settings::{BasicAuth, Secret};
use crate::config::{Section, Store, StoreKind};
use crate::net::{ClientTls, KeyPair, Verify};
use crate::types::address::{UrlParts, is_one_host, join, split_host_port};
use hyper::http::uri::Authority;
use std::path::PathBuf;

pub const KIND: StoreKind = StoreKind { section: "etcd3", check: |section| drop(EtcdSettings::read(section)) };

const PORT: u16 = 2379;

#[derive(Clone, Debug, PartialEq)]
pub struct EtcdSettings {
    /// host:port of each endpoint (`host`, `hosts`, `url`, `proxy`); IPv6 hosts in brackets. Empty only with `srv`.
    pub hosts: Vec<String>,
    /// `protocol` or the scheme of `url`/`proxy` is https.
    pub https: bool,
    /// The endpoints are proxies (`use_proxies`, `proxy`), so the member list is not requested.
    pub use_proxies: bool,
    /// The domain whose SRV records list the endpoints.
    pub srv: Option<String>,
    pub srv_suffix: Option<String>,
    pub cacert: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    /// `verify`, `verify_hostname` and `hostname_checks_common_name`.
    pub verify: Verify,
    /// `username` and `password`.
    pub authentication: Option<BasicAuth>,
}

impl EtcdSettings {
    #[must_use]
    pub fn of(store: &Store) -> Self {
        store.read(Self::read)
    }

    pub(in crate::dcs) fn read(section: &Section<'_>) -> Self {
        let proxy = section.text("proxy");
        let mut https = section.text("protocol").map(|protocol| protocol.eq_ignore_ascii_case("https"));
        let mut login = (section.text("username"), section.text("password"));
        let mut hosts = Vec::new();
        if let Some((key, url)) =
            proxy.clone().map(|url| ("proxy", url)).or_else(|| section.text("url").map(|url| ("url", url)))
        {
            match Url::parse(&url) {
                Some(url) => {
                    https = Some(url.https);
                    hosts.push(url.host);
                    if url.login.0.is_some() {
                        login = url.login;
                    }
                }
                None => section.problem(key, "expected http[s]://host[:port]"),
            }
        } else if section.raw("hosts").is_some() {
            let port = port(section);
            for host in section.get::<Words>("hosts").map(|words| words.0).unwrap_or_default() {
                hosts.extend(endpoint(section, "hosts", &host, port, &mut https));
            }
        } else if let Some(host) = section.text("host") {
            hosts.extend(endpoint(section, "host", &host, port(section), &mut https));
        }
        let srv = ["srv", "discovery_srv", "srv_domain"].iter().find_map(|key| section.text(key));
        if hosts.is_empty() && srv.is_none() {
            section.fail("Neither srv, hosts, host nor url are defined in etcd section of config");
        }
        let etcd = Self {
            hosts,
            https: https.unwrap_or_default(),
            use_proxies: proxy.is_some() || section.truth("use_proxies"),
            srv,
            srv_suffix: section.text("srv_suffix"),
            cacert: section.path("cacert"),
            cert: section.path("cert"),
            key: section.path("key"),
            verify: verification(section),
            authentication: match login {
                (Some(username), password) => {
                    Some(BasicAuth { username, password: Secret::new(password.unwrap_or_default()) })
                }
                (None, _) => None,
            },
        };
        etcd.check_protection(section);
        etcd
    }

    /// How to connect with TLS. `None` without it; SRV records may require it later.
    pub(in crate::dcs) fn tls(&self) -> Option<ClientTls> {
        let key_pair = self.cert.clone().map(|cert| KeyPair { cert, key: self.key.clone(), password: None });
        let ca_file = self.cacert.clone().filter(|_| self.verify != Verify::None);
        (self.https || self.srv.is_some()).then_some(ClientTls {
            ca_file,
            key_pair,
            ciphers: None,
            verify: self.verify,
        })
    }

    /// The key that turns off a check of etcd's certificate.
    #[must_use]
    pub fn disabled_check(&self) -> Option<&'static str> {
        match self.tls()?.verify {
            Verify::None => Some("verify"),
            Verify::Chain => Some("verify_hostname"),
            Verify::Full | Verify::AlternativeNames => None,
        }
    }

    /// Rejects security settings that would have no effect.
    fn check_protection(&self, section: &Section<'_>) {
        let name = section.name();
        // With SRV records, the service name determines whether TLS is used.
        if !self.https && self.srv.is_none() {
            for key in ["cacert", "cert", "key"] {
                if section.text(key).is_some() {
                    let reason = format!("has no effect, because TLS is off without {name}.protocol: https");
                    section.unused_tls_file(key, &reason);
                }
            }
        } else if self.cert.is_none() && self.key.is_some() {
            section.problem("key", &format!("requires {name}.cert"));
        }
        if let Some(key) = self.disabled_check() {
            section.warn(format!("{name}.{key} is off, so another host can pose as etcd and read or change all keys"));
        }
        if self.authentication.is_none() && section.text("password").is_some() {
            section.problem("password", &format!("requires {name}.username"));
        }
    }
}

fn verification(section: &Section<'_>) -> Verify {
    let is_off = |key| !section.value_or_default::<Flag>(key).0;
    match ["verify", "verify_hostname", "hostname_checks_common_name"].map(is_off) {
        [true, ..] => Verify::None,
        [_, true, _] => Verify::Chain,
        [.., true] => Verify::AlternativeNames,
        _ => Verify::Full,
    }
}

fn port(section: &Section<'_>) -> u16 {
    let Some(port) = section.get::<Count>("port") else { return PORT };
    u16::try_from(port.0).unwrap_or_else(|_| {
        section.problem("port", &format!("{} is not between 0 and 65535", port.0));
        PORT
    })
}

/// Parses `host:port` or a URL. A URL's scheme sets `https`, and must agree with it if it is already set.
fn endpoint(
    section: &Section<'_>,
    key: &str,
    text: &str,
    default_port: u16,
    https: &mut Option<bool>,
) -> Option<String> {
    let refused = |reason: &str| {
        section.problem(key, &format!("'{text}' {reason}"));
        None
    };
    let address = match UrlParts::of(text) {
        None => text,
        Some(url) if !matches!(url.scheme.as_str(), "http" | "https") || !matches!(url.path, "" | "/") => {
            return refused("is not host:port");
        }
        Some(url) if url.login.is_some() => {
            return refused("contains credentials; set username and password instead");
        }
        Some(url) => {
            let is_https = url.scheme == "https";
            if *https.get_or_insert(is_https) != is_https {
                return refused("has a scheme that conflicts with protocol or with another host");
            }
            url.address
        }
    };
    match split_host_port(address, default_port) {
        Some((hosts, _)) if hosts.contains(',') => refused("lists several hosts; use hosts instead"),
        place => place.and_then(|(host, port)| for_url(&host, port)).or_else(|| refused("is not host:port")),
    }
}

/// Formats `host:port` for a URL. Returns `None` if it is not a valid server address.
fn for_url(host: &str, port: u16) -> Option<String> {
    let joined = join(host, port);
    (port != 0 && is_one_host(host) && joined.parse::<Authority>().is_ok()).then_some(joined)
}

/// The relevant parts of `http[s]://[user[:password]@]host[:port][/...]`.
struct Url {
    https: bool,
    host: String,
    login: (Option<String>, Option<String>),
}

impl Url {
    fn parse(text: &str) -> Option<Self> {
        let UrlParts { scheme, login, address, .. } = UrlParts::of(text)?;
        let login = match login.map(|login| login.split_once(':').unwrap_or((login, ""))) {
            Some((user, "")) => (Some(user.to_owned()), None),
            Some((user, password)) => (Some(user.to_owned()), Some(password.to_owned())),
            None => (None, None),
        };
        let (host, port) = split_host_port(address, PORT)?;
        let host = for_url(&host, port).filter(|_| matches!(scheme.as_str(), "http" | "https"))?;
        Some(Self { https: scheme == "https", host, login })
    }
}
