//! Requests of Consul's HTTP API. All writes are transactions, because only those return a key's new version.

use crate::dcs::failover::Effect;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use hyper::body::Bytes;
use serde_json::{Value, json};
use std::fmt::Display;

/// The path prefix of the endpoints that the Consul agent serves locally.
const AGENT: &str = "/v1/agent/";

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub method: Method,
    path: String,
    parameters: Vec<(&'static str, String)>,
    pub body: Bytes,
    pub effect: Effect,
}

impl Request {
    fn new(method: Method, path: String) -> Self {
        Self { method, path, parameters: Vec::new(), body: Bytes::new(), effect: Effect::Read }
    }

    pub(super) fn key(key: &str) -> Self {
        Self::new(Method::GET, format!("/v1/kv/{}", encoded(of_consul(key))))
    }

    /// Reads all keys with this prefix.
    pub(super) fn keys(prefix: &str) -> Self {
        Self::key(prefix).with("recurse", "true")
    }

    /// Reads the Consul agent's configuration.
    pub(super) fn agent() -> Self {
        Self::new(Method::GET, format!("{AGENT}self"))
    }

    pub(super) fn transaction(changes: &[Change]) -> Self {
        let changes: Vec<Value> = changes.iter().map(|change| json!({"KV": change.0})).collect();
        let request = Self::new(Method::PUT, "/v1/txn".to_owned()).body(&changes.into());
        Self { effect: Effect::Write, ..request }
    }

    /// A session operation. It is safe to repeat, because a duplicate session expires.
    pub(super) fn session(verb: &str) -> Self {
        Self::new(Method::PUT, format!("/v1/session/{verb}"))
    }

    /// Registers a node that has no Consul agent. It is idempotent. This endpoint ignores the parameter `dc`. An empty
    /// `Datacenter` means that of the agent.
    pub(super) fn node(name: &str, datacenter: Option<&str>) -> Self {
        let node = json!({"Node": name, "Address": "127.0.0.1", "Datacenter": datacenter.unwrap_or_default()});
        Self::new(Method::PUT, "/v1/catalog/register".to_owned()).body(&node)
    }

    /// A service operation on the Consul agent. It is idempotent.
    pub(super) fn service(verb: &str) -> Self {
        Self::new(Method::PUT, format!("{AGENT}service/{}", encoded(verb)))
    }

    pub(super) fn with(mut self, parameter: &'static str, value: impl Display) -> Self {
        self.parameters.push((parameter, value.to_string()));
        self
    }

    pub(super) fn body(self, body: &Value) -> Self {
        Self { body: Bytes::from(body.to_string()), ..self }
    }

    pub(super) fn url(&self, agent: &str, datacenter: Option<&str>) -> String {
        let datacenter = datacenter.filter(|_| !self.path.starts_with(AGENT)).map(|name| ("dc", name));
        let parameters = self.parameters.iter().map(|(name, value)| (*name, value.as_str())).chain(datacenter);
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish();
        let mark = if query.is_empty() { "" } else { "?" };
        format!("{agent}{}{mark}{query}", self.path)
    }
}

/// One operation of a transaction.
pub(super) struct Change(Value);

impl Change {
    fn new(verb: &str, key: &str) -> Self {
        Self(json!({"Verb": verb, "Key": of_consul(key)}))
    }

    fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        if let Some(fields) = self.0.as_object_mut() {
            fields.insert(name.to_owned(), value.into());
        }
        self
    }

    fn value(self, value: &str) -> Self {
        self.with("Value", STANDARD.encode(value))
    }

    pub(super) fn set(key: &str, value: &str) -> Self {
        Self::new("set", key).value(value)
    }

    /// Writes a key if it has this version. 0 means that it must not exist.
    pub(super) fn set_over(key: &str, value: &str, version: u64) -> Self {
        Self::new("cas", key).value(value).with("Index", version)
    }

    /// Writes a key and binds it to this session, unless it is bound to another one.
    pub(super) fn lock(key: &str, value: &str, session: &str) -> Self {
        Self::new("lock", key).value(value).with("Session", session)
    }

    pub(super) fn delete(key: &str) -> Self {
        Self::new("delete", key)
    }

    /// Deletes this version of a key. Consul's `delete-cas` is not used, because it succeeds for a missing key.
    pub(super) fn delete_version(key: &str, version: u64) -> [Self; 2] {
        [Self::new("check-index", key).with("Index", version), Self::delete(key)]
    }

    pub(super) fn deletes(&self) -> bool {
        self.0.get("Verb").and_then(Value::as_str).is_some_and(|verb| verb.starts_with("delete"))
    }

    pub(super) fn delete_all(prefix: &str) -> Self {
        Self::new("delete-tree", prefix)
    }
}

/// Consul's keys have no leading slash.
fn of_consul(key: &str) -> &str {
    key.trim_start_matches('/')
}

/// Percent-encodes a path for a URL.
fn encoded(path: &str) -> String {
    let plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/-._~".contains(byte);
    let mut text = String::new();
    for byte in path.as_bytes() {
        if plain(byte) {
            text.push(char::from(*byte));
        } else {
            text.push_str(&format!("%{byte:02X}"));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_have_no_second_slash_and_name_the_datacenter() {
        let url = |request: Request| request.url("http://a:1", Some("d 1"));
        assert_eq!(url(Request::key("/service/a b/leader")), "http://a:1/v1/kv/service/a%20b/leader?dc=d+1");
        assert_eq!(url(Request::service("deregister/a/é")), "http://a:1/v1/agent/service/deregister/a/%C3%A9");
        assert_eq!(Request::keys("/s/").url("x", None), "x/v1/kv/s/?recurse=true");
    }

    #[test]
    fn values_of_a_transaction_are_encoded() {
        let request = Request::transaction(&[Change::set_over("/s/sync", "{}", 7)]);
        let sent: Value = serde_json::from_slice(&request.body).unwrap();
        assert_eq!(sent, json!([{"KV": {"Verb": "cas", "Key": "s/sync", "Value": "e30=", "Index": 7}}]));
    }
}
