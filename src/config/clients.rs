//! `proxy`, `vip`, `pgbouncer` and `webhook` as typed settings.

use super::hba::{Network, Unlisted};
use super::loose::{Bytes, Words};
use super::reader::Section;
use super::settings::{Balance, PgBouncer, Proxy, ProxyProtocol, Secret, Settings, Vip, Webhook, WebhookFormat};
use crate::types::address::{UrlParts, is_one_host, split_host_port};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

const MAX_HEADERS: usize = 100;

pub(super) fn proxy(section: &Section<'_>) -> Proxy {
    let balance = match section.text_or_default("balance").as_str() {
        "source" => Balance::Source,
        "least_connections" => Balance::LeastConnections,
        other => {
            section.problem("balance", &format!("'{other}' is not one of least_connections, source"));
            Balance::LeastConnections
        }
    };
    let proxy_protocol = match section.text_or_default("proxy_protocol").as_str() {
        "v1" => Some(ProxyProtocol::V1),
        "v2" => Some(ProxyProtocol::V2),
        "none" => None,
        other => {
            section.problem("proxy_protocol", &format!("'{other}' is not one of none, v1, v2"));
            None
        }
    };
    let unlisted_clients = match section.text_or_default("unlisted_clients").as_str() {
        "auto" => Unlisted::Auto,
        "admit" => Unlisted::Admit,
        "refuse" => Unlisted::Refuse,
        "strict" => Unlisted::Strict,
        other => {
            section.problem("unlisted_clients", &format!("'{other}' is not one of auto, admit, refuse, strict"));
            Unlisted::Strict
        }
    };
    let network = |text: &String| {
        let network = Network::parse(text.trim());
        if network.is_none() {
            section.problem("allowlist", &format!("'{text}' is not an IP address or a network such as 10.0.0.0/24"));
        }
        network
    };
    let max_lag = section.get::<Bytes>("max_lag").and_then(|Bytes(lag)| {
        u64::try_from(lag).inspect_err(|_| section.problem("max_lag", "must be 0 or more")).ok()
    });
    let proxy = Proxy {
        primary_listen: listen(section, "primary_listen"),
        replica_listen: listen(section, "replica_listen"),
        session_listen: listen(section, "session_listen"),
        hold_timeout: Duration::from_secs(number(section, "hold_timeout")),
        session_settings: session_settings(&section.section("session_settings")),
        move_listeners: section.flag("move_listeners"),
        max_connections: number(section, "max_connections"),
        wait_timeout: Duration::from_secs(number(section, "wait_timeout")),
        connect_timeout: Duration::from_secs(number(section, "connect_timeout")),
        agent_timeout: Duration::from_secs(number(section, "agent_timeout")),
        max_lag,
        replica_tags: section.section("replica_tags").maps().0,
        balance,
        prefer_own_site: section.flag("prefer_own_site"),
        fallback_to_primary: section.flag("fallback_to_primary"),
        allowlist: section.get::<Words>("allowlist").unwrap_or_default().0.iter().filter_map(network).collect(),
        unlisted_clients,
        allow_loopback: section.flag("allow_loopback"),
        use_proxy_address: section.flag("use_proxy_address"),
        proxy_protocol,
    };
    if proxy.is_on() && proxy.proxy_protocol.is_some() && !proxy.use_proxy_address {
        section.problem("proxy_protocol", "PostgreSQL cannot read the header: set proxy.use_proxy_address, too");
    }
    proxy
}

fn session_settings(section: &Section<'_>) -> BTreeMap<String, Vec<String>> {
    let is_valid =
        |name: &str| name.contains('.') && name.chars().all(|c| c.is_ascii_alphanumeric() || "._$".contains(c));
    let name = |value: &Value| value.as_str().filter(|name| is_valid(name)).map(str::to_ascii_lowercase);
    let lists = section.entries().filter_map(|(database, list)| {
        let names = list.as_array().and_then(|list| list.iter().map(name).collect());
        if names.is_none() {
            section.problem(database, "expected a list of custom settings, such as [app.tenant]");
        }
        Some((database.clone(), names?))
    });
    lists.collect()
}

pub(super) fn vip(section: &Section<'_>) -> Vip {
    let text = |key| section.text(key).filter(|text| !text.is_empty());
    let address = text("address").and_then(|text| {
        let address = text.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
        let address = address.filter(|ip| !ip.is_unspecified() && !ip.is_multicast());
        if address.is_none() {
            section.problem("address", &format!("expected one IP address, such as 10.0.0.100, but got \"{text}\""));
        }
        address
    });
    Vip { address, interface: text("interface") }
}

pub(super) fn webhook(section: &Section<'_>) -> Webhook {
    let url = section.text("url").filter(|url| !url.is_empty());
    let is_valid = |url: &str| {
        let is_http =
            |parts: UrlParts<'_>| matches!(parts.scheme.as_str(), "http" | "https") && !parts.address.is_empty();
        UrlParts::of(url).is_some_and(is_http) && !url.trim().contains(char::is_whitespace)
    };
    if url.as_deref().is_some_and(|url| !is_valid(url)) {
        section.problem("url", "expected a URL that starts with http:// or https://");
    }
    let format = match section.text_or_default("format").as_str() {
        "json" => WebhookFormat::Json,
        "slack" => WebhookFormat::Slack,
        "alertmanager" => WebhookFormat::Alertmanager,
        _ => {
            section.problem("format", "expected json, slack or alertmanager");
            WebhookFormat::Json
        }
    };
    let headers = headers(&section.section("headers"));
    let cacert = section.text("cacert").map(Into::into);
    Webhook { url: url.map(Secret::new), format, headers, cacert, use_proxy: section.flag("use_proxy") }
}

fn headers(section: &Section<'_>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (key, text) in section.texts() {
        let (Ok(name), Ok(mut value)) = (key.parse::<HeaderName>(), text.trim().parse::<HeaderValue>()) else {
            section.problem(&key, "expected the name of an HTTP header, and a value of one line");
            continue;
        };
        value.set_sensitive(true);
        let is_framing = ["content-length", "transfer-encoding", "connection"].contains(&name.as_str());
        if is_framing || headers.len() >= MAX_HEADERS {
            section.problem(&key, "this header cannot be set; remove it");
            continue;
        }
        headers.insert(name, value);
    }
    headers
}

fn number<T: TryFrom<i64> + Default>(section: &Section<'_>, key: &str) -> T {
    section.number(key).and_then(|number| T::try_from(number).ok()).unwrap_or_default()
}

fn listen(section: &Section<'_>, key: &str) -> Option<(String, u16)> {
    let text = section.text(key)?;
    let address = split_host_port(&text, 0).filter(|(host, port)| *port != 0 && !host.contains(','));
    if address.is_none() {
        section.problem(key, &format!("expected <HOST>:<PORT>, but got \"{text}\""));
    }
    address
}

/// Checks `proxy` against the other sections. The proxy binds its ports before PostgreSQL starts, so it must not use
/// the server's port.
pub(super) fn check_proxy(section: &Section<'_>, settings: &Settings) {
    let (proxy, postgresql) = (&settings.proxy, &settings.postgresql);
    let mut taken = vec![("postgresql.listen", (postgresql.listen_addresses.clone(), postgresql.port))];
    taken.extend(split_host_port(&settings.restapi.listen, 0).map(|address| ("restapi.listen", address)));
    for (key, address) in [
        ("primary_listen", &proxy.primary_listen),
        ("replica_listen", &proxy.replica_listen),
        ("session_listen", &proxy.session_listen),
    ] {
        let Some((host, port)) = address else { continue };
        let clash =
            taken.iter().find(|(_, (hosts, other))| other == port && hosts.split(',').any(|h| may_overlap(h, host)));
        if let Some((other, _)) = clash {
            section.problem(key, &format!("{other} already uses port {port}: choose another one"));
        }
        taken.push((key, (host.clone(), *port)));
    }
    let lines = postgresql.pg_hba.iter().flatten().chain(settings.bootstrap.iter().flat_map(|b| &b.pg_hba));
    for line in lines.filter(|line| proxy.passes_through() && trusts_address(line, proxy.allow_loopback)) {
        section.warn(format!(
            "pg_hba has \"{line}\": if that covers a member's address, its proxy refuses the clients that it does not cover"
        ));
    }
}

/// Only two different, specific IP addresses are known not to overlap.
fn may_overlap(one: &str, other: &str) -> bool {
    let specific = |host: &str| host.trim().parse::<IpAddr>().ok().filter(|ip| !ip.is_unspecified());
    specific(one).zip(specific(other)).is_none_or(|(one, other)| one == other)
}

/// Whether a `pg_hba.conf` line admits TCP clients by their address alone.
fn trusts_address(line: &str, loopback_counts: bool) -> bool {
    let words: Vec<&str> = line.split('#').next().unwrap_or_default().split_whitespace().collect();
    let [kind, _, _, address, rest @ ..] = words.as_slice() else { return false };
    let is_loopback = address.starts_with("127.") || ["::1", "::1/128", "localhost"].contains(address);
    kind.starts_with("host") && (loopback_counts || !is_loopback) && rest.iter().any(|w| ["trust", "ident"].contains(w))
}

pub(super) fn pgbouncer(section: &Section<'_>) -> Option<PgBouncer> {
    if !section.present() {
        return None;
    }
    let entries = section.section("databases").entries().filter_map(|(name, options)| {
        let options =
            database(name, options).inspect_err(|why| section.problem("databases", &format!("{name:?} {why}")));
        Some((name.clone(), Secret::new(options.ok()?)))
    });
    let file = section.path("databases_file");
    match (section.section("databases").entries().next(), &file) {
        (Some(_), None) => section.missing("databases_file"),
        (None, Some(_)) => section.missing("databases"),
        _ => {}
    }
    Some(PgBouncer {
        databases: entries.collect(),
        databases_file: file.unwrap_or_default(),
        consoles: consoles(section),
        username: section.text_or_default("username"),
        password: section.text("password").map(Secret::new),
        pause_timeout: Duration::from_secs(number(section, "pause_timeout")),
        resume_timeout: Duration::from_secs(number(section, "resume_timeout")),
    })
}

/// One address per PgBouncer process.
fn consoles(section: &Section<'_>) -> Vec<(String, u16)> {
    let port = number(section, "port");
    let hosts = section.get::<Words>("host").map(|words| words.0).filter(|hosts| !hosts.is_empty());
    let mut consoles = Vec::new();
    for host in hosts.unwrap_or_else(|| vec![section.text_or_default("host")]) {
        let address = if host.starts_with('/') || host.parse::<IpAddr>().is_ok() {
            Some((host.clone(), port))
        } else {
            split_host_port(&host, port).filter(|(host, _)| is_one_host(host))
        };
        match address {
            Some(address) if !consoles.contains(&address) => consoles.push(address),
            Some(_) => section.problem("host", &format!("'{host}' is named twice: give each process its own address")),
            None => section.problem("host", &format!("'{host}' is not a socket directory, HOST or HOST:PORT")),
        }
    }
    consoles
}

/// Returns the options of a database, if the name and options form exactly one line of pgbouncer.ini.
fn database<'a>(name: &str, options: &'a Value) -> Result<&'a str, &'static str> {
    let is_plain =
        (1..64).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
    if name == "pgbouncer" || !is_plain && name != "*" {
        return Err("is not a valid name: use * or up to 63 letters, digits, _, - and ., other than pgbouncer");
    }
    let options = if options.is_null() { Some("") } else { options.as_str().map(str::trim) };
    let options = options.filter(|text| !text.contains(char::is_control));
    let options = options.ok_or("needs its options as one line of text, such as \"dbname=app pool_size=20\"")?;
    let mut keys = options.rsplit('=').skip(1).filter_map(|before| before.split_whitespace().last());
    if keys.any(|key| ["host", "port"].contains(&key)) {
        return Err("has host or port: leave them out, the agent sets them");
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use crate::config::testing::{settings_with, with};
    use serde_json::json;

    #[test]
    fn bad_values_are_refused_with_advice() {
        let pools = |databases| json!({"pgbouncer": {"databases_file": "/f", "databases": databases}});
        for (given, advice) in [
            (json!({"proxy": {"primary_listen": "5000"}}), "<HOST>:<PORT>"),
            (json!({"proxy": {"primary_listen": "*:5432"}}), "postgresql.listen already uses port"),
            (json!({"proxy": {"replica_listen": "localhost:8008"}}), "restapi.listen already uses port"),
            (json!({"proxy": {"primary_listen": "*:1", "replica_listen": "*:1"}}), "primary_listen already uses port"),
            (json!({"proxy": {"primary_listen": "*:1", "proxy_protocol": "v2"}}), "use_proxy_address"),
            (json!({"vip": {"address": "10.0.0.100/24"}}), "one IP address"),
            (json!({"proxy": {"allowlist": ["app1"]}}), "not an IP address"),
            (json!({"proxy": {"session_listen": "*:5432"}}), "postgresql.listen already uses port"),
            (json!({"proxy": {"session_settings": {"shop": ["ctx.*"]}}}), "a list of custom settings"),
            (json!({"proxy": {"max_lag": -1}}), "0 or more"),
            (json!({"proxy": {"balance": "random"}}), "least_connections"),
            (json!({"pgbouncer": {"databases": {"a": ""}}}), "databases_file is missing"),
            (json!({"pgbouncer": {"host": "a, a:6432"}}), "named twice"),
            (json!({"pgbouncer": {"host": "a:b"}}), "HOST:PORT"),
            (pools(json!({"a b": ""})), "not a valid name"),
            (pools(json!({"a": "password=hidden\n[users]"})), "one line"),
            (pools(json!({"a": "password=hidden host = x"})), "leave them out"),
        ] {
            let error = with(given).unwrap_err().to_string();
            assert!(error.contains(advice) && !error.contains("hidden"), "{error}");
        }
        assert_eq!(settings_with(pools(json!({"*": "", "a": "dbname=host"}))).pgbouncer.unwrap().databases.len(), 2);
        let consoles =
            settings_with(json!({"pgbouncer": {"host": ["/run/1", "::1", "h:7"]}})).pgbouncer.unwrap().consoles;
        assert_eq!(consoles, [("/run/1".into(), 6432), ("::1".into(), 6432), ("h".into(), 7)]);
        let proxy = settings_with(json!({"proxy": {"primary_listen": "10.0.0.1:8008", "max_lag": "1kB"}})).proxy;
        assert_eq!(proxy.max_lag, Some(1024));
    }

    #[test]
    fn trust_that_clients_of_the_proxy_could_use_is_warned_of() {
        for (line, allow_loopback, expected) in [
            ("host replication all 10.0.0.0/8 trust", false, true),
            ("hostssl all all 10.0.0.0 255.0.0.0 ident", false, true),
            ("host all all 127.0.0.1/32 trust", false, false),
            ("host all all 127.0.0.1/32 trust", true, true),
            ("host trust all all md5 # trust", true, false),
            ("local all all trust", true, false),
        ] {
            let proxy = json!({"primary_listen": "*:5000", "allow_loopback": allow_loopback});
            let (_, warnings) = with(json!({"proxy": proxy, "postgresql": {"pg_hba": [line]}})).unwrap();
            assert_eq!(warnings.iter().any(|text| text.contains(line)), expected, "{line}");
        }
    }
}
