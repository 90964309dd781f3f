//! Parses a request: path, endpoint, query and JSON body.

use super::Reply;
use super::uploads::{UploadError, Uploads};
use crate::config::settings::RestApi;
use crate::config::yaml::MAX_DEPTH;
use actix_web::http::header::CONTENT_LENGTH;
use actix_web::{HttpRequest, web};
use serde_json::{Map, Value};

/// A parsed value takes about a hundred bytes, however short its text is.
const MAX_VALUES: usize = 100_000;
const EVICTED: &str = "Too many large request bodies are arriving at once; send this request again";

/// The path and query of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target {
    pub path: String,
    /// Decoded parameters in order. Those without a value are omitted.
    pub query: Vec<(String, String)>,
}

impl Target {
    /// Accepts any input.
    #[must_use]
    pub fn new(path: &str, query: &str) -> Self {
        let pairs = web::Query::<Vec<(String, String)>>::from_query(query).map(web::Query::into_inner);
        let query = pairs.unwrap_or_default().into_iter().filter(|(_, v)| !v.is_empty()).collect();
        let path = match path.trim_start_matches('/') {
            "" => "/".to_owned(),
            rest => format!("/{rest}"),
        };
        Self { path, query }
    }

    /// The first path segment, which selects the handler.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        self.path.trim_start_matches('/').split('/').next().unwrap_or_default()
    }

    /// The first value of a parameter.
    #[must_use]
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(k, _)| k == name).map(|(_, v)| v.as_str())
    }
}

/// Whether a request may come without a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Body {
    /// A non-empty JSON object.
    Required,
    /// A missing or empty body counts as an empty object.
    Optional,
}

/// Reads the body as a JSON object.
///
/// # Errors
/// The error reply: 411 without a length, 400 for anything but an object, 413 if it is too large, and 408 if it has not
/// arrived before the timeout or before newer bodies need its memory.
pub(super) async fn read_json(
    request: &HttpRequest,
    payload: web::Payload,
    uploads: &Uploads,
    body: Body,
    restapi: &RestApi,
) -> Result<Map<String, Value>, Box<Reply>> {
    let Some(length) = request.headers().get(CONTENT_LENGTH) else {
        return if body == Body::Optional { Ok(Map::new()) } else { Err(Box::new(Reply::error(411))) };
    };
    let length = length.to_str().ok().and_then(|l| l.trim().parse::<usize>().ok());
    let length = length.ok_or_else(|| Box::new(Reply::error(400)))?;
    if length == 0 && body == Body::Optional {
        return Ok(Map::new());
    }
    if length > restapi.max_request_body_size as usize {
        return Err(Box::new(Reply::error(413)));
    }
    let bytes = match tokio::time::timeout(restapi.request_timeout, uploads.read(payload, length)).await {
        Ok(Ok(bytes)) => bytes,
        Ok(Err(UploadError::Broken)) => return Err(Box::new(Reply::error(400))),
        Ok(Err(UploadError::Evicted)) => return Err(Box::new(Reply::explained(408, EVICTED))),
        Err(_) => return Err(Box::new(Reply::error(408))),
    };
    if bytes.iter().filter(|byte| b",[{".contains(byte)).nth(MAX_VALUES).is_some() {
        return Err(Box::new(Reply::error(413)));
    }
    parse_object(&bytes, body).map_err(|reason| Box::new(Reply::bad_body(&reason)))
}

/// Parses a body as a JSON object.
///
/// # Errors
/// The body is invalid JSON, is nested too deeply, is not an object, or is an empty object although [`Body::Required`].
pub fn parse_object(bytes: &[u8], body: Body) -> Result<Map<String, Value>, String> {
    const MARK: &[u8] = "\u{feff}".as_bytes();
    match serde_json::from_slice(bytes.strip_prefix(MARK).unwrap_or(bytes)) {
        // `patronictl edit-config` could not read such a configuration again, because it edits YAML.
        Ok(value) if depth(&value) > MAX_DEPTH => {
            Err(format!("The body has more than {MAX_DEPTH} nested objects and arrays; send a flatter one"))
        }
        Ok(Value::Object(map)) if body == Body::Optional || !map.is_empty() => Ok(map),
        Ok(Value::Object(_)) => Err("The JSON object in the body is empty".to_owned()),
        Ok(_) => Err("The body is not a JSON object".to_owned()),
        Err(error) => {
            tracing::debug!("Bad request: {error}");
            Err(format!("The body is not valid JSON: {error}"))
        }
    }
}

/// The number of nested collections. The parser has bounded it, and with it this recursion.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_taken_apart() {
        let target = Target::new("//replica/x", "lag=10MB&lag=1&tag_a=b%20c+d&empty=&bare");
        assert_eq!((target.path.as_str(), target.endpoint()), ("/replica/x", "replica"));
        assert_eq!(target.parameter("lag"), Some("10MB"));
        assert_eq!(target.parameter("tag_a"), Some("b c d"));
        assert_eq!((target.parameter("empty"), target.parameter("bare")), (None, None));
        assert_eq!((Target::new("", "").path.as_str(), Target::new("/", "").endpoint()), ("/", ""));
    }

    #[test]
    fn only_objects_are_bodies() {
        assert!(parse_object(b"{\"a\":1}", Body::Required).is_ok());
        assert!(parse_object("\u{feff}{}".as_bytes(), Body::Optional).is_ok());
        for bad in ["", "{}", "[]", "1", "\"x\"", "{", "\u{fffd}"] {
            assert!(parse_object(bad.as_bytes(), Body::Required).is_err(), "{bad}");
        }
        let deep = "[".repeat(100_000);
        assert!(parse_object(deep.as_bytes(), Body::Required).is_err());
        let broken = parse_object(b"{\"ttl\": 20,\n \"a\" 1}", Body::Required).unwrap_err();
        assert_eq!(broken, "The body is not valid JSON: expected `:` at line 2 column 6");
    }

    #[test]
    fn a_body_may_be_nested_as_deeply_as_yaml() {
        for (depth, is_accepted) in [(MAX_DEPTH, true), (MAX_DEPTH + 1, false)] {
            let text = format!("{}[1]{}", "{\"a\": ".repeat(depth - 1), "}".repeat(depth - 1));
            assert_eq!(crate::config::yaml::load(&text, "body").is_ok(), is_accepted);
            assert_eq!(parse_object(text.as_bytes(), Body::Required).is_ok(), is_accepted);
        }
    }

    proptest::proptest! {
        #![proptest_config(proptest::prelude::ProptestConfig::with_cases(128))]

        #[test]
        fn no_target_breaks_the_reader(path in ".{0,16}|[/a-z]{0,8}", query in ".{0,20}|([a-z]{1,3}=(%[0-9a-fA-F]{2}|[a-z+%&=]){0,5}&?){0,4}") {
            let target = Target::new(&path, &query);
            proptest::prop_assert!(target.path.starts_with('/') && !target.path.starts_with("//"));
            proptest::prop_assert!(!target.endpoint().contains('/'));
            proptest::prop_assert!(target.query.iter().all(|(name, value)| !value.is_empty() && target.parameter(name).is_some()));
        }

        #[test]
        fn no_bytes_break_the_reader(bytes: Vec<u8>, text in "\\{(\"a\"|[\\[\\]{},:0-9\"]){0,20}") {
            let _ = parse_object(&bytes, Body::Required);
            let _ = parse_object(text.as_bytes(), Body::Optional);
        }
    }
}
