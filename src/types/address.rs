//! Parses `host:port` strings: listen addresses (several hosts, one port) and advertised addresses.

use std::net::Ipv6Addr;

/// Splits at the last colon that is not inside brackets.
#[must_use]
pub fn split_port(text: &str) -> (&str, Option<&str>) {
    match text.rsplit_once(':') {
        Some((_, after)) if after.contains(']') => (text, None),
        Some((hosts, port)) => (hosts, Some(port)),
        None => (text, None),
    }
}

/// A host without the brackets of an IPv6 address.
#[must_use]
pub fn bare(host: &str) -> &str {
    host.trim().trim_start_matches('[').trim_end_matches(']')
}

/// Splits `hosts:port`. The hosts may be a comma-separated list, and IPv6 addresses lose their brackets. Returns `None`
/// if the port is not a number from 0 to 65535, or if the string contains parts of a URL.
#[must_use]
pub fn split_host_port(text: &str, default_port: u16) -> Option<(String, u16)> {
    let text = text.trim();
    if text.contains(['/', '@', '?', '#']) {
        return None;
    }
    let (hosts, port) = split_port(text);
    let port = port.map_or(Some(default_port), |port| port.trim().parse().ok())?;
    if hosts.contains(':') || hosts.contains('[') {
        let bare: Vec<&str> = hosts.split(',').map(bare).collect();
        Some((bare.join(","), port))
    } else {
        Some((hosts.to_owned(), port))
    }
}

/// Whether this is a single host name or address, without brackets.
#[must_use]
pub fn is_one_host(text: &str) -> bool {
    let is_ipv6 = || text.split('%').next().is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
    !text.is_empty() && !text.contains(|c: char| c == ',' || c.is_whitespace()) && (!text.contains(':') || is_ipv6())
}

/// Formats `host:port` for a URL, adding IPv6 brackets and the default port. Returns `None` if [`split_host_port`]
/// does.
#[must_use]
pub fn netloc(text: &str, default_port: u16) -> Option<String> {
    let (host, port) = split_host_port(text, default_port)?;
    Some(join(&host, port))
}

/// `host:port`, with brackets around an IPv6 address.
#[must_use]
pub fn join(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The unvalidated parts of `scheme://[login@]address[path]`. The scheme and its colon are optional.
#[derive(Debug)]
pub struct UrlParts<'a> {
    /// In lower case; empty if there is none.
    pub scheme: String,
    /// `user[:password]`.
    pub login: Option<&'a str>,
    pub address: &'a str,
    /// Includes the query and the fragment.
    pub path: &'a str,
}

impl<'a> UrlParts<'a> {
    /// Returns `None` if there is no `//`.
    #[must_use]
    pub fn of(text: &'a str) -> Option<Self> {
        let (scheme, rest) = text.trim().split_once("//")?;
        let scheme = scheme.strip_suffix(':').unwrap_or(scheme).to_lowercase();
        let (authority, path) = rest.find(['/', '?', '#']).map_or((rest, ""), |at| rest.split_at(at));
        let (login, address) = match authority.rsplit_once('@') {
            Some((login, address)) => (Some(login), address),
            None => (None, authority),
        };
        Some(Self { scheme, login, address, path })
    }
}

/// Parses the address of a REST API as a user gives it. Returns `HOST:PORT`, with the scheme if one is given.
///
/// # Errors
/// What is expected instead.
pub fn api_address(text: &str, default_port: u16) -> Result<String, &'static str> {
    let url = UrlParts::of(text);
    let (scheme, address) = url.as_ref().map_or(("", text.trim()), |url| (url.scheme.as_str(), url.address));
    let bare_ipv6 = address.parse::<std::net::IpAddr>().ok().map(|ip| (ip.to_string(), default_port));
    let place = bare_ipv6.or_else(|| split_host_port(address, default_port));
    let is_plain =
        |host: &str| !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:".contains(c));
    match (scheme, place.filter(|(host, port)| *port > 0 && is_one_host(host) && is_plain(host))) {
        ("", Some((host, port))) => Ok(join(&host, port)),
        ("http" | "https", Some((host, port))) => Ok(format!("{scheme}://{}", join(&host, port))),
        _ => Err("expected HOST, HOST:PORT or https://HOST:PORT of a member's REST API, such as db1:8008"),
    }
}

/// The URL of another endpoint on the server of a member's `api_url`.
#[must_use]
pub fn api_endpoint(api_url: &str, endpoint: &str) -> String {
    let parts = api_url.parse::<hyper::Uri>().map(hyper::Uri::into_parts).unwrap_or_default();
    match parts.scheme.zip(parts.authority) {
        Some((scheme, authority)) => format!("{scheme}://{authority}/{endpoint}"),
        None => format!("{api_url}/{endpoint}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_and_port_are_distinguished() {
        for (text, hosts, port) in [
            ("127.0.0.1", "127.0.0.1", 5432),
            ("127.0.0.1:5400", "127.0.0.1", 5400),
            ("127.0.0.1,192.168.0.101:5400", "127.0.0.1,192.168.0.101", 5400),
            ("a,b.c,[fe80::1], 0:0::0:5400", "a,b.c,fe80::1,0:0::0", 5400),
            ("[::1]:5433", "::1", 5433),
            ("[::1]", "::1", 5432),
            ("*:5432", "*", 5432),
            (":8008", "", 8008),
            ("*", "*", 5432),
        ] {
            assert_eq!(split_host_port(text, 5432), Some((hosts.into(), port)), "{text}");
        }
        for bad in ["a:b", "a:70000", "a:-1", "[::1]:x", "http://a:1", "http://a", "u:p@a:1", "a:1/"] {
            assert_eq!(split_host_port(bad, 5432), None, "{bad}");
        }
    }

    #[test]
    fn one_host_is_distinguished_from_several_and_from_nonsense() {
        for host in ["a", "a_b.c-d", "10.0.0.1", "::1", "fe80::1%eth0", "*"] {
            assert!(is_one_host(host), "{host}");
        }
        for other in ["", "a,b", "a:1,b", "a b", "a:b"] {
            assert!(!is_one_host(other), "{other}");
        }
    }

    #[test]
    fn addresses_for_others_have_a_port_and_brackets() {
        assert_eq!(netloc("10.0.0.1", 5433), Some("10.0.0.1:5433".into()));
        assert_eq!(netloc("[::1]:5432", 1), Some("[::1]:5432".into()));
        assert_eq!(netloc("fe80::1:5432", 1), Some("[fe80::1]:5432".into()));
    }
}
