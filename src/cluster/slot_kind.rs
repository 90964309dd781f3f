//! The kinds of replication slots, and the matchers of `ignore_slots`.

use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlotKind {
    Physical,
    Logical {
        database: String,
        /// Output plugin.
        plugin: String,
    },
}

impl SlotKind {
    /// Whether an entry of `ignore_slots` matches the slot of this name in every field that it sets. As in Patroni,
    /// `name` is compared even if it is empty.
    #[must_use]
    pub fn is_ignored(&self, name: &str, ignore: &[Value]) -> bool {
        let (kind, database, plugin) = match self {
            Self::Physical => ("physical", None, None),
            Self::Logical { database, plugin } => ("logical", Some(database.as_str()), Some(plugin.as_str())),
        };
        ignore.iter().any(|matcher| {
            let field = |key: &str| matcher.get(key).filter(|v| !v.is_null());
            let fits = |key: &str, actual: Option<&str>| {
                let given = field(key).and_then(Value::as_str).filter(|v| !v.is_empty());
                given.is_none_or(|given| actual == Some(given))
            };
            matcher.is_object()
                && field("name").is_none_or(|given| given.as_str() == Some(name))
                && fits("type", Some(kind))
                && fits("plugin", plugin)
                && fits("database", database)
        })
    }
}
