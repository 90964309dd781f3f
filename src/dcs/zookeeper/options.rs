//! The configuration sections `zookeeper` and `exhibitor`.

use super::exhibitor::ExhibitorSettings;
use super::protocol::Permission;
use crate::config::loose::{Count, Words};
use crate::config::{Section, Store, StoreKind};
use crate::net::{ClientTls, KeyPair, Verify};
use crate::types::address::{is_one_host, join, split_host_port};
use serde_json::Value;
use std::time::Duration;

pub const ZOOKEEPER: StoreKind =
    StoreKind { section: "zookeeper", check: |section| drop(Options::of_zookeeper(section)) };
/// ZooKeeper with a server list from Exhibitor.
pub const EXHIBITOR: StoreKind =
    StoreKind { section: "exhibitor", check: |section| drop(Options::of_exhibitor(section)) };

const PORT: u16 = 2181;
const POLL_INTERVAL: u64 = 300;

#[derive(Clone, PartialEq)]
pub struct Options {
    /// `host:port`; IPv6 addresses in brackets. Empty only with Exhibitor.
    pub hosts: Vec<String>,
    /// The path prefix of all nodes. May be empty.
    pub chroot: String,
    pub exhibitor: Option<ExhibitorSettings>,
    pub tls: Option<ClientTls>,
    /// Scheme and credential.
    pub logins: Vec<(String, String)>,
    /// The ACL of the nodes that we create.
    pub permissions: Vec<Permission>,
}

impl Options {
    #[must_use]
    pub fn of(store: &Store) -> Self {
        let read = if store.name() == EXHIBITOR.section { Self::of_exhibitor } else { Self::of_zookeeper };
        store.read(read)
    }

    fn of_exhibitor(section: &Section<'_>) -> Self {
        Self { exhibitor: Some(exhibitor(section)), ..Self::common(section) }
    }

    fn of_zookeeper(section: &Section<'_>) -> Self {
        let mut options = Self::common(section);
        if section.raw("exhibitor").is_some() {
            options.exhibitor = Some(exhibitor(&section.section("exhibitor")));
            return options;
        }
        let named = section.get::<Words>("hosts").map(|words| words.0).unwrap_or_default();
        for text in &named {
            // The chroot follows the last host.
            let (address, chroot) = text.split_at(text.find('/').unwrap_or(text.len()));
            if !chroot.is_empty() {
                chroot.trim_end_matches('/').clone_into(&mut options.chroot);
            }
            match split_host_port(address, PORT).filter(|(host, port)| *port != 0 && is_one_host(host)) {
                Some((host, port)) => options.hosts.push(join(&host, port)),
                None => section.problem("hosts", &format!("'{text}' is not host:port")),
            }
        }
        if named.is_empty() {
            section.missing("hosts");
        }
        options
    }

    fn common(section: &Section<'_>) -> Self {
        let use_ssl = section.flag("use_ssl");
        if !use_ssl {
            for key in ["cacert", "cert", "key"] {
                if section.text(key).is_some() {
                    let name = section.name();
                    section.unused_tls_file(key, &format!("has no effect, because TLS is off without {name}.use_ssl"));
                }
            }
        }
        let key_pair = section.path("cert").map(|cert| KeyPair {
            cert,
            key: section.path("key"),
            password: section.text("key_password"),
        });
        // As in Patroni, the host name in the certificate is not checked.
        let verify =
            if section.raw("verify").is_some() && !section.flag("verify") { Verify::None } else { Verify::Chain };
        let tls = ClientTls { ca_file: section.path("cacert"), key_pair, verify, ..ClientTls::default() };
        let logins: Vec<(String, String)> = section.section("auth_data").texts().into_iter().collect();
        if logins.iter().any(|(scheme, credential)| scheme == super::sasl::SCHEME && !credential.contains(':')) {
            section.problem("auth_data", "the credential for sasl must be USER:PASSWORD");
        }
        Self {
            hosts: Vec::new(),
            chroot: String::new(),
            exhibitor: None,
            tls: use_ssl.then_some(tls),
            logins,
            permissions: permissions(section),
        }
    }
}

fn exhibitor(section: &Section<'_>) -> ExhibitorSettings {
    let hosts = section.get::<Words>("hosts").map(|words| words.0).unwrap_or_default();
    if hosts.is_empty() {
        section.missing("hosts");
    }
    let port = section.get::<Count>("port").and_then(|port| u16::try_from(port.0).ok()).filter(|port| *port != 0);
    if port.is_none() {
        section.problem("port", "expected a port number");
    }
    let interval = section.get::<Count>("poll_interval").and_then(|seconds| u64::try_from(seconds.0).ok());
    let interval = Duration::from_secs(interval.unwrap_or(POLL_INTERVAL).max(1));
    ExhibitorSettings { hosts, port: port.unwrap_or_default(), interval }
}

/// Reads `set_acls`, which maps an x509 principal or `scheme:id` to a list of permissions. The default is
/// `world:anyone` with all permissions.
fn permissions(section: &Section<'_>) -> Vec<Permission> {
    let everybody = || Permission { bits: Permission::ALL, scheme: "world".to_owned(), id: "anyone".to_owned() };
    let acls = section.section("set_acls");
    let mut permissions = Vec::new();
    for (principal, words) in acls.entries() {
        let (scheme, id) = principal.split_once(':').unwrap_or(("x509", principal));
        let words: Vec<&str> = match words {
            Value::Array(words) => words.iter().filter_map(Value::as_str).collect(),
            Value::String(word) => vec![word],
            _ => Vec::new(),
        };
        let mut bits = 0;
        for word in words {
            match word.to_uppercase().as_str() {
                "READ" => bits |= Permission::READ,
                "WRITE" => bits |= Permission::WRITE,
                "CREATE" => bits |= Permission::CREATE,
                "DELETE" => bits |= Permission::DELETE,
                "ADMIN" => bits |= Permission::ADMIN,
                "ALL" => bits |= Permission::ALL,
                _ => acls.warn(format!("{}.{principal}: '{word}' is not a permission and is ignored", acls.name())),
            }
        }
        permissions.push(Permission { bits, scheme: scheme.to_owned(), id: id.to_owned() });
    }
    if permissions.is_empty() { vec![everybody()] } else { permissions }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(name: &'static str, section: &Value) -> Options {
        Options::of(&Store::new(name, section.as_object().cloned().unwrap()))
    }

    #[test]
    fn sections_are_read() {
        let options = read("zookeeper", &json!({"hosts": "a:1, b,[::1]:2/here/"}));
        assert_eq!((options.hosts.join(" ").as_str(), options.chroot.as_str()), ("a:1 b:2181 [::1]:2", "/here"));
        assert!(options.tls.is_none() && options.logins.is_empty());
        assert_eq!(options.permissions.iter().map(|p| (p.bits, p.id.as_str())).collect::<Vec<_>>(), [(31, "anyone")]);
        let options = read(
            "zookeeper",
            &json!({
                "hosts": ["a"], "use_ssl": true, "verify": false, "auth_data": {"digest": "me:secret"},
                "set_acls": {"CN=a": ["read", "Write"], "digest:me:hash": ["ALL"]},
            }),
        );
        assert!(options.tls.is_some_and(|tls| tls.verify == Verify::None));
        assert_eq!(options.logins, [("digest".to_owned(), "me:secret".to_owned())]);
        let shown: Vec<_> = options.permissions.iter().map(|p| (p.bits, p.scheme.as_str(), p.id.as_str())).collect();
        assert_eq!(shown, [(3, "x509", "CN=a"), (31, "digest", "me:hash")]);
        for (name, section) in [
            ("exhibitor", json!({"hosts": ["a"], "port": 8181})),
            ("zookeeper", json!({"exhibitor": {"hosts": "a", "port": "8181"}})),
        ] {
            let exhibitor = read(name, &section).exhibitor.unwrap();
            assert_eq!((exhibitor.hosts.join(" ").as_str(), exhibitor.port), ("a", 8181));
            assert_eq!(exhibitor.interval, Duration::from_secs(300));
        }
    }
}
