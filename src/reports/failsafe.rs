//! The `POST /failsafe` request that a primary sends when it cannot reach the DCS, and the members' responses.

use crate::cluster::json;
use crate::types::Lsn;
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::time::Duration;

/// Upper limit on how long one request can keep a member from becoming the leader.
const LONGEST: Duration = Duration::from_secs(3600);

/// A primary's request to remain the primary.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailsafeCall {
    pub name: String,
    /// The primary's server, for standbys to stream from.
    pub conn_url: String,
    pub api_url: String,
    /// The positions of the primary's slots, and its own position under its own slot name.
    pub slots: Option<IndexMap<String, Lsn>>,
    /// How long the primary keeps running if all members accept. Python Patroni does not send this.
    pub ttl: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failsafe: '{0}' must be a non-empty string")]
pub struct FailsafeCallError(&'static str);

impl FailsafeCall {
    /// Parses the request body. Slots with an invalid position are skipped.
    ///
    /// # Errors
    /// `name`, `conn_url` or `api_url` is missing.
    pub fn parse(body: &Map<String, Value>) -> Result<Self, FailsafeCallError> {
        let text = |key: &'static str| json::text(body.get(key)).ok_or(FailsafeCallError(key));
        let slots = body.get("slots").and_then(Value::as_object);
        let slots =
            slots.map(|slots| slots.iter().filter_map(|(n, v)| Some((n.clone(), json::position(Some(v))?))).collect());
        let seconds = json::integer(body.get("ttl")).and_then(|n| u64::try_from(n).ok());
        Ok(Self {
            name: text("name")?,
            conn_url: text("conn_url")?,
            api_url: text("api_url")?,
            slots,
            ttl: seconds.map(|n| Duration::from_secs(n).min(LONGEST)),
        })
    }

    #[must_use]
    pub fn to_json(&self) -> Value {
        let mut body = Map::new();
        let mut add = |key: &str, value: Value| drop(body.insert(key.to_owned(), value));
        add("name", self.name.as_str().into());
        add("conn_url", self.conn_url.as_str().into());
        add("api_url", self.api_url.as_str().into());
        if let Some(slots) = &self.slots {
            let slots = slots.iter().map(|(name, lsn)| (name.clone(), Value::from(lsn.0)));
            add("slots", Value::Object(slots.collect()));
        }
        if let Some(ttl) = self.ttl {
            add("ttl", ttl.as_secs().into());
        }
        Value::Object(body)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailsafeAnswer {
    pub name: String,
    pub accepted: bool,
    /// The member objects, for example because it knows another leader. An error or a timeout is neither of the two.
    #[serde(default)]
    pub refused: bool,
    /// The member's received or replayed position.
    pub position: Option<Lsn>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(body: &Value) -> Result<FailsafeCall, String> {
        FailsafeCall::parse(body.as_object().unwrap()).map_err(|e| e.to_string())
    }

    #[test]
    fn a_call_is_written_and_read_as_members_write_it() {
        let body = json!({"name": "a", "conn_url": "postgres://a:5432/postgres", "api_url": "http://a:8008/patroni",
            "slots": {"b": 67_108_864, "a": 67_108_900}});
        let call = read(&body).unwrap();
        assert_eq!(call.slots.as_ref().unwrap().get("b"), Some(&Lsn(67_108_864)));
        assert_eq!((call.ttl, call.to_json()), (None, body));
        let ours = FailsafeCall { ttl: Some(Duration::from_secs(30)), slots: None, ..call };
        assert_eq!(ours.to_json()["ttl"], 30);
        assert_eq!(read(&ours.to_json()), Ok(ours));
    }

    #[test]
    fn what_is_missing_is_named_and_what_is_odd_is_left_out() {
        for (key, value) in [("name", json!("")), ("conn_url", json!(5)), ("api_url", Value::Null)] {
            let mut body = json!({"name": "a", "conn_url": "p", "api_url": "h"});
            body[key] = value;
            assert_eq!(read(&body), Err(format!("failsafe: '{key}' must be a non-empty string")));
        }
        let odd =
            json!({"name": "a", "conn_url": "p", "api_url": "h", "slots": {"x": null, "y": -1, "z": "7"}, "ttl": 1e9});
        let call = read(&odd).unwrap();
        assert_eq!(call.slots.unwrap().into_iter().collect::<Vec<_>>(), [("z".to_owned(), Lsn(7))]);
        assert_eq!(call.ttl, Some(LONGEST));
        let none = json!({"name": "a", "conn_url": "p", "api_url": "h", "slots": [1], "ttl": -5});
        assert_eq!((read(&none).unwrap().slots, read(&none).unwrap().ttl), (None, None));
    }
}
