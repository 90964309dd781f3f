//! Rewrites the GET, HEAD and OPTIONS requests that Patroni's server accepts although they are not valid HTTP. Many
//! load balancers are configured to send them, such as `OPTIONS OPTIONS/master HTTP/1.0`.
//!
//! This happens before the request is parsed, so the router and the access checks see the same path.

use actix_web::http::Uri;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use std::borrow::Cow;

const METHODS: [&[u8]; 3] = [b"GET", b"HEAD", b"OPTIONS"];
/// A longer header is not waited for.
pub(super) const LONGEST_HEAD: usize = 8192;
/// What the parser rejects in a path or a query.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'"').add(b'<').add(b'>').add(b'`');

/// Whether these first bytes of a connection can be such a request whose header is not complete yet.
pub(super) fn needs_more(read: &[u8]) -> bool {
    let method = words(read).next().unwrap_or_default();
    read.len() < LONGEST_HEAD && METHODS.iter().any(|name| name.starts_with(method)) && !lines(read).any(is_end_of_head)
}

/// The bytes with a valid first request. `None` if it is valid already, or Patroni would reject it too.
///
/// Only a connection's first request can be rewritten. So the result is HTTP/1.0 without keep-alive.
pub(super) fn rewrite(read: &[u8]) -> Option<Vec<u8>> {
    let line = lines(read).next()?;
    let (method, target) = match words(line).collect::<Vec<_>>()[..] {
        [method, target] if method == b"GET" => (method, target),
        [method, target, version] if METHODS.contains(&method) && is_version(version) => (method, target),
        _ => return None,
    };
    let count = lines(read).skip(1).position(is_end_of_head)?;
    let headers = || lines(read).skip(1).take(count);
    let origin = origin_form(target);
    let start = [method, b" ", if is_url_of(target, &origin) { target } else { origin.as_bytes() }].concat();
    let is_valid = match line.strip_prefix(start.as_slice()) {
        Some(b" HTTP/1.0\r\n" | b" HTTP/1.0\n") => true,
        Some(b" HTTP/1.1\r\n" | b" HTTP/1.1\n") => headers().any(|header| is_named(header, b"host:")),
        _ => false,
    };
    if is_valid {
        return None;
    }
    let mut parts: Vec<&[u8]> = vec![method, b" ", origin.as_bytes(), b" HTTP/1.0\r\n"];
    parts.extend(headers().filter(|header| !is_named(header, b"connection:")));
    parts.extend(lines(read).skip(1 + count));
    Some(parts.concat())
}

/// The path of a parsed request. The parser takes a single word, as in `GET replica`, for a host name.
pub(super) fn path<'a>(method: &str, uri: &'a Uri) -> Cow<'a, str> {
    match uri.authority() {
        Some(word) if uri.scheme().is_none() && METHODS.contains(&method.as_bytes()) => {
            origin_form(word.as_str().as_bytes()).into()
        }
        _ => uri.path().into(),
    }
}

fn lines(read: &[u8]) -> impl Iterator<Item = &[u8]> {
    read.split_inclusive(|byte| *byte == b'\n')
}

/// Splits at what Python counts as white space in ASCII.
fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| matches!(byte, b'\t'..=b'\r' | 0x1c..=b' ')).filter(|word| !word.is_empty())
}

fn is_end_of_head(line: &[u8]) -> bool {
    matches!(line, b"\r\n" | b"\n")
}

fn is_named(header: &[u8], name: &[u8]) -> bool {
    header.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name))
}

/// Whether `target` is a complete URL, as proxies send it, in which the parser finds this path and query. The
/// server refuses one with a fragment.
fn is_url_of(target: &[u8], origin: &str) -> bool {
    !target.starts_with(b"/")
        && !target.contains(&b'#')
        && Uri::try_from(target).is_ok_and(|uri| uri.path_and_query().is_some_and(|it| it == origin))
}

/// Any version below 2.0, with leading zeros too.
fn is_version(word: &[u8]) -> bool {
    let word = String::from_utf8_lossy(word);
    let Some((major, minor)) = word.strip_prefix("HTTP/").and_then(|rest| rest.split_once('.')) else { return false };
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number(major) && is_number(minor) && matches!(major.trim_start_matches('0'), "" | "1")
}

/// The `/path?query` that selects the same handler as `target` does in Patroni.
fn origin_form(target: &[u8]) -> String {
    let target = percent_encode(target, ESCAPED).to_string();
    let (target, _fragment) = split_before(&target, '#');
    let (target, query) = split_before(target, '?');
    let path = path_of(target);
    // Without its slash, a path matches by substring and by first segment, but never as a whole: `sync` is not /sync.
    match path {
        "" => format!("/-{query}"),
        _ if path.starts_with('/') => format!("{path}{query}"),
        _ => format!("/{path}/{query}"),
    }
}

fn split_before(text: &str, mark: char) -> (&str, &str) {
    text.split_at(text.find(mark).unwrap_or(text.len()))
}

/// The path of a URL without query and fragment, as Python's `urlparse` finds it.
fn path_of(target: &str) -> &str {
    let is_scheme = |word: &str| {
        word.starts_with(|first: char| first.is_ascii_alphabetic())
            && word.chars().all(|sign| sign.is_ascii_alphanumeric() || "+-.".contains(sign))
    };
    let Some((scheme, rest)) = target.split_once(':').filter(|(word, _)| is_scheme(word)) else {
        return without_parameters(target);
    };
    let path = match rest.strip_prefix("//").map(|rest| split_before(rest, '/')) {
        Some((_host, "")) => "/",
        Some((_host, path)) => path,
        None => rest,
    };
    if matches!(scheme, "http" | "https") { without_parameters(path) } else { path }
}

/// Removes `;parameters` from the last segment.
fn without_parameters(path: &str) -> &str {
    let (_, parameters) = split_before(path.rsplit('/').next().unwrap_or_default(), ';');
    path.strip_suffix(parameters).unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(request: &str) -> Option<String> {
        rewrite(request.as_bytes()).map(|bytes| String::from_utf8(bytes).unwrap())
    }

    #[test]
    fn irregular_lines_become_valid() {
        for (line, valid) in [
            ("OPTIONS OPTIONS/master HTTP/1.0", "OPTIONS /OPTIONS/master/"),
            ("HEAD replica?lag=1MB HTTP/1.1", "HEAD /replica/?lag=1MB"),
            (" GET \t/sync;x#y  HTTP/01.2 ", "GET /sync"),
            ("GET http://leader:8008/replica;x HTTP/1.0", "GET /replica"),
            ("GET http://leader:1/master#leader HTTP/1.0", "GET /master"),
            ("GET http://replica", "GET /"),
            ("GET ?a=<b> HTTP/1.0", "GET /-?a=%3Cb%3E"),
            ("GET /primary", "GET /primary"),
        ] {
            let request = format!("{line}\r\nConnection: keep-alive\r\nHost: x\r\n\r\nConnection: body");
            assert_eq!(rewritten(&request).unwrap(), format!("{valid} HTTP/1.0\r\nHost: x\r\n\r\nConnection: body"));
        }
    }

    #[test]
    fn other_requests_are_not_changed() {
        let valid = ["GET /replica?tag_a=b:c;d%20 HTTP/1.1", "GET // HTTP/1.0", "GET http://a:1/b?c HTTP/1.1"];
        let invalid = ["HEAD /", "GET / HTTP/2.0", "GET / x HTTP/1.0", "get x HTTP/1.0", "POST restart HTTP/1.1", ""];
        for line in valid.into_iter().chain(invalid) {
            assert_eq!(rewritten(&format!("{line}\r\nHost: x\r\n\r\n")), None, "{line}");
        }
    }

    proptest::proptest! {
        #[test]
        fn every_target_can_be_parsed(target in "[!-~\u{1}\u{7f}ü]{1,12}|[a:/;?#]{1,8}") {
            let valid = origin_form(target.as_bytes());
            proptest::prop_assert!(valid.starts_with('/') && valid.parse::<Uri>().is_ok(), "{}", valid);
        }
    }
}
