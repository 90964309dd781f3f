//! Origins: those of members, and the one that a request comes from.

/// `scheme://host:port` of an `api_url`. `None` unless it is safe in a header, an attribute and a link.
pub fn of_api_url(api_url: &str) -> Option<String> {
    let url: hyper::Uri = api_url.parse().ok()?;
    let (scheme, authority) = (url.scheme_str()?, url.authority()?.as_str());
    let is_plain = authority.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c));
    (is_plain && matches!(scheme, "http" | "https")).then(|| format!("{scheme}://{authority}"))
}

/// The origin as a source of a `Content-Security-Policy`. That grammar has no IPv6 addresses and no underscores, so
/// only the port of such a host is named.
pub fn policy_source(origin: &str) -> String {
    match (origin.split_once("://"), origin.rsplit_once(':')) {
        (Some((scheme, _)), Some((_, port))) if origin.contains(['[', '_']) => format!("{scheme}://*:{port}"),
        _ => origin.to_owned(),
    }
}

/// Whether the headers show a request of this member's own page.
pub fn is_own_page<'a>(header: impl Fn(&str) -> Option<&'a str>) -> bool {
    // A foreign page can set this header only after a CORS preflight, which is never granted.
    if header("x-patroni-ui").is_none() {
        return false;
    }
    match (header("sec-fetch-site"), header("origin")) {
        // This also holds behind a proxy that changes `Host`. Browsers omit it over plain HTTP.
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => names_host(origin, header("host")),
        (None, None) => false,
    }
}

/// Whether a browser sent the request for a page of another origin that `allowed` (the configured
/// `Access-Control-Allow-Origin`) does not name. Other clients send neither header.
pub fn is_foreign_page<'a>(header: impl Fn(&str) -> Option<&'a str>, allowed: Option<&str>) -> bool {
    let origin = header("origin");
    let is_foreign = match (header("sec-fetch-site"), origin) {
        (Some(site), _) => !matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => !names_host(origin, header("host")),
        (None, None) => false,
    };
    let admits = |allowed: &str| allowed == "*" || origin.is_some_and(|origin| origin.eq_ignore_ascii_case(allowed));
    is_foreign && !allowed.map(str::trim).is_some_and(admits)
}

fn names_host(origin: &str, host: Option<&str>) -> bool {
    origin.split_once("://").is_some_and(|(_, named)| Some(named) == host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_addresses_become_sources() {
        for (url, source) in [
            ("http://db-1.example:8008/patroni", Some("http://db-1.example:8008")),
            ("https://[::1]:8008/patroni", Some("https://*:8008")),
            ("http://db_1:8008", Some("http://*:8008")),
            ("http://user:password@db:8008/patroni", None),
            ("http://db; script-src */patroni", None),
            ("http://db\"><b>", None),
            ("javascript://db/patroni", None),
            ("http:///patroni", None),
        ] {
            assert_eq!(of_api_url(url).map(|origin| policy_source(&origin)).as_deref(), source, "{url}");
        }
    }
}
