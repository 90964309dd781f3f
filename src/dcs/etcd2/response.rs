//! Responses of etcd's v2 API.

use crate::dcs::DcsError;
use serde::Deserialize;

/// etcd error codes.
pub(super) mod code {
    pub const KEY_NOT_FOUND: u32 = 100;
    pub const COMPARE_FAILED: u32 = 101;
    pub const KEY_EXISTS: u32 = 105;
    pub const UNAUTHORIZED: u32 = 110;
    /// "Raft Internal Error": etcd timed out waiting for the result.
    pub const RAFT_INTERNAL: u32 = 300;
    /// "During Leader Election".
    pub const LEADER_ELECT: u32 = 301;
    pub const INDEX_CLEARED: u32 = 401;
}

/// A key or a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) struct Node {
    #[serde(default)]
    pub key: String,
    #[serde(default)]
    pub value: String,
    #[serde(default)]
    pub dir: bool,
    #[serde(default)]
    pub nodes: Vec<Node>,
    /// etcd's index at the last write.
    #[serde(default, rename = "modifiedIndex")]
    pub modified: u64,
    /// etcd's index when the key was created.
    #[serde(default, rename = "createdIndex")]
    pub created: u64,
}

impl Node {
    /// All keys below this node, or the node itself if it is a key.
    pub(super) fn leaves(self) -> Vec<Self> {
        if self.dir { self.nodes.into_iter().flat_map(Self::leaves).collect() } else { vec![self] }
    }
}

/// A change of a key.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Event {
    #[serde(default)]
    pub action: String,
    pub node: Node,
    #[serde(default, rename = "prevNode")]
    pub before: Option<Node>,
}

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Refusal {
    #[serde(rename = "errorCode")]
    pub code: u32,
    #[serde(default)]
    pub message: String,
    #[serde(default)]
    pub cause: String,
}

impl Refusal {
    /// Whether a precondition failed.
    pub(super) fn is_condition(&self) -> bool {
        matches!(self.code, code::KEY_NOT_FOUND | code::COMPARE_FAILED | code::KEY_EXISTS)
    }

    /// The value that a failed comparison found. `cause` has the form `[expected != actual]`.
    pub(super) fn present(&self) -> &str {
        self.cause.split_once(" != ").map_or("another member", |(_, present)| present.trim_end_matches(']'))
    }

    /// The error for a response that is not a failed precondition.
    pub(super) fn unexpected(&self) -> DcsError {
        DcsError::Refused(self.to_string())
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.message, self.cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_at_any_depth() {
        let text = r#"{"action":"get","node":{"key":"/s/c","dir":true,"nodes":[
            {"key":"/s/c/members","dir":true,"nodes":[{"key":"/s/c/members/a","value":"{}","modifiedIndex":7,"createdIndex":5}]},
            {"key":"/s/c/empty","dir":true},
            {"key":"/s/c/initialize","value":"","modifiedIndex":3,"createdIndex":3}]}}"#;
        let event: Event = serde_json::from_str(text).unwrap();
        let found: Vec<_> = event.node.leaves().into_iter().map(|n| (n.key, n.modified, n.created)).collect();
        assert_eq!(found, [("/s/c/members/a".to_owned(), 7, 5), ("/s/c/initialize".to_owned(), 3, 3)]);
    }

    #[test]
    fn a_refusal_names_the_lock_holder() {
        let text = r#"{"errorCode":101,"message":"Compare failed","cause":"[b != a]","index":5}"#;
        let refusal: Refusal = serde_json::from_str(text).unwrap();
        assert!(refusal.is_condition());
        assert_eq!((refusal.present(), refusal.to_string().as_str()), ("a", "Compare failed ([b != a])"));
    }
}
