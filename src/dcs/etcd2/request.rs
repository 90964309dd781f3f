//! Requests of etcd's v2 API.

use hyper::Method;
use std::fmt::Display;

#[derive(Clone, Debug)]
pub(super) struct Request {
    method: Method,
    key: String,
    parameters: Vec<(&'static str, String)>,
}

impl Request {
    fn new(method: Method, key: String) -> Self {
        Self { method, key, parameters: Vec::new() }
    }

    /// A quorum read.
    pub(super) fn get(key: String) -> Self {
        Self::new(Method::GET, key).with("quorum", "true")
    }

    pub(super) fn put(key: String) -> Self {
        Self::new(Method::PUT, key)
    }

    pub(super) fn delete(key: String) -> Self {
        Self::new(Method::DELETE, key)
    }

    /// Streams the changes of all keys below `key`, starting at `index` (`None`: now).
    pub(super) fn watch(key: String, index: Option<u64>) -> Self {
        let request = Self::new(Method::GET, key).with("wait", "true").with("recursive", "true").with("stream", "true");
        match index {
            Some(index) => request.with("waitIndex", index),
            None => request,
        }
    }

    pub(super) fn with(mut self, parameter: &'static str, value: impl Display) -> Self {
        self.parameters.push((parameter, value.to_string()));
        self
    }

    pub(super) fn value(self, value: &str) -> Self {
        self.with("value", value)
    }

    /// In seconds.
    pub(super) fn ttl(self, ttl: u64) -> Self {
        self.with("ttl", ttl)
    }

    /// Extends the TTL without changing the value or triggering watches.
    pub(super) fn refresh(self, ttl: u64) -> Self {
        self.with("refresh", "true").ttl(ttl)
    }

    pub(super) fn method(&self) -> &Method {
        &self.method
    }

    pub(super) fn url_and_body(&self, endpoint: &str) -> (String, String) {
        let url = format!("{endpoint}/v2/keys{}", encoded_path(&self.key));
        if self.method == Method::PUT {
            (url, self.encoded())
        } else {
            (format!("{url}?{}", self.encoded()), String::new())
        }
    }

    fn encoded(&self) -> String {
        form_urlencoded::Serializer::new(String::new()).extend_pairs(&self.parameters).finish()
    }
}

/// Percent-encodes a key for a URL.
fn encoded_path(key: &str) -> String {
    let plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/-._~".contains(byte);
    let mut path = String::new();
    for byte in key.trim_end_matches('/').as_bytes() {
        if plain(byte) {
            path.push(char::from(*byte));
        } else {
            path.push_str(&format!("%{byte:02X}"));
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_values_are_encoded() {
        assert_eq!(encoded_path("/service/a b/mémbers/"), "/service/a%20b/m%C3%A9mbers");
        let request = Request::put("/x".to_owned()).value("{\"a\": \"&=é\"}").ttl(30);
        assert_eq!(request.encoded(), "value=%7B%22a%22%3A+%22%26%3D%C3%A9%22%7D&ttl=30");
    }
}
