//! `postgres://user@host:port/db` as libpq keywords.

use crate::types::conn_url::{ConnUrl, decode_lossy};
use indexmap::IndexMap;

/// Converts a connection URL to libpq keywords: `host`, `port` (default 5432), then `dbname`, `user`, `password` and
/// the query parameters if present. IPv6 brackets are removed, and multiple hosts are joined with commas. Returns
/// `None` if the URL is invalid or has no host.
#[must_use]
pub fn conn_kwargs(url: &str) -> Option<IndexMap<String, String>> {
    let url = ConnUrl::parse(url.split('#').next().unwrap_or_default())?;
    let host_and_port = |(host, port): &(&str, &str)| {
        let port = if port.is_empty() { 5432 } else { port.parse::<u16>().ok()? };
        (!host.is_empty()).then(|| (decode_lossy(host), port.to_string()))
    };
    let (hosts, ports): (Vec<_>, Vec<_>) =
        url.hosts.iter().map(host_and_port).collect::<Option<Vec<_>>>()?.into_iter().unzip();
    let mut keywords = IndexMap::new();
    keywords.insert("host".to_owned(), hosts.join(","));
    keywords.insert("port".to_owned(), ports.join(","));
    let given = |text: &str| (!text.is_empty()).then(|| decode_lossy(text));
    let login =
        [("dbname", given(url.dbname)), ("user", given(url.user)), ("password", url.password.map(decode_lossy))];
    keywords.extend(login.into_iter().filter_map(|(keyword, value)| Some((keyword.to_owned(), value?))));
    keywords.extend(url.options().flatten().map(|(keyword, value)| (decode_lossy(keyword), decode_lossy(value))));
    Some(keywords)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keywords(url: &str) -> Option<String> {
        let pairs = conn_kwargs(url)?;
        Some(pairs.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn urls_are_taken_apart() {
        for (url, expected) in [
            ("postgres://127.0.0.1:5433/postgres", "host=127.0.0.1 port=5433 dbname=postgres"),
            ("postgresql://h", "host=h port=5432"),
            ("postgres://u@h:1/db", "host=h port=1 dbname=db user=u"),
            ("postgres://u:p%40%2f:x@h:1/db", "host=h port=1 dbname=db user=u password=p@/:x"),
            ("postgres://[::1]:5433/db", "host=::1 port=5433 dbname=db"),
            ("postgres://[fe80::1]/", "host=fe80::1 port=5432"),
            ("postgres://a:1,[::2],c/db?sslmode=require", "host=a,::2,c port=1,5432,5432 dbname=db sslmode=require"),
            ("postgres://%2Ftmp:5432/db", "host=/tmp port=5432 dbname=db"),
            ("postgres://fe80::1:5433/db", "host=fe80::1 port=5433 dbname=db"),
        ] {
            assert_eq!(keywords(url).as_deref(), Some(expected), "{url}");
        }
        for bad in [
            "",
            "h:5432",
            "http://h",
            "postgres://",
            "postgres:///db",
            "postgres://h:x/db",
            "postgres://h:99999/",
            "postgres://[::1/db",
            "postgres://a,,b/db",
        ] {
            assert_eq!(conn_kwargs(bad), None, "{bad}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_text_breaks_it(rest in ".*") {
            let _ = conn_kwargs(&rest);
            let _ = conn_kwargs(&format!("postgres://{rest}"));
        }
    }
}
