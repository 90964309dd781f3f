//! libpq's connection URLs.

use super::address::{bare, split_port};
use percent_encoding::percent_decode_str;

/// The parts of `postgres://user:password@host1:port1,host2:port2/dbname?keyword=value&...`. They stay percent-encoded,
/// because callers handle invalid escapes differently. Missing parts are empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnUrl<'a> {
    pub user: &'a str,
    /// `None` if no colon follows the user name.
    pub password: Option<&'a str>,
    /// Pairs of host (without IPv6 brackets) and port.
    pub hosts: Vec<(&'a str, &'a str)>,
    pub dbname: &'a str,
    query: &'a str,
}

impl<'a> ConnUrl<'a> {
    /// Returns `None` for another scheme or an unbalanced bracket.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        let rest = text.strip_prefix("postgres://").or_else(|| text.strip_prefix("postgresql://"))?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, dbname) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = login.split_once(':').map_or((login, None), |(user, password)| (user, Some(password)));
        let host_and_port = |text: &'a str| {
            let (host, port) = split_port(text);
            (host.contains('[') == host.contains(']')).then(|| (bare(host), port.unwrap_or_default()))
        };
        let hosts = hosts.split(',').map(host_and_port).collect::<Option<_>>()?;
        Some(Self { user, password, hosts, dbname, query })
    }

    /// The keywords and values of the query. Yields `None` for a keyword without a value.
    pub fn options(&self) -> impl Iterator<Item = Option<(&'a str, &'a str)>> + use<'a> {
        self.query.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('='))
    }
}

/// Decodes percent escapes. Returns `None` if an escape is invalid or the result is not UTF-8.
#[must_use]
pub fn decode(text: &str) -> Option<String> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let decoded = text.split('%').skip(1).all(is_escape).then(|| percent_decode_str(text).decode_utf8())?;
    decoded.ok().map(Into::into)
}

/// Like [`decode`], but leaves invalid escapes unchanged.
#[must_use]
pub fn decode_lossy(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_taken_apart() {
        let url = ConnUrl::parse("postgresql://u%40:p:q@[::1]:1,h,::2:3/d/b?a=b=c&&d").unwrap();
        assert_eq!((url.user, url.password, url.dbname), ("u%40", Some("p:q"), "d/b"));
        assert_eq!(url.hosts, [("::1", "1"), ("h", ""), ("::2", "3")]);
        assert_eq!(url.options().collect::<Vec<_>>(), [Some(("a", "b=c")), None]);
        for bad in ["", "h:1", "http://h", "postgres://[::1/d"] {
            assert_eq!(ConnUrl::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn escapes_are_resolved() {
        assert_eq!(decode("a%2Fb%c3%bc").as_deref(), Some("a/bü"));
        for (broken, lossy) in [("%zz", "%zz"), ("%f", "%f"), ("a%", "a%"), ("%ff", "\u{fffd}")] {
            assert_eq!((decode(broken), decode_lossy(broken).as_str()), (None, lossy));
        }
    }
}
