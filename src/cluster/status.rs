//! `status`: the leader's position and the positions of slots.

use super::json::{self, Fields, ObjectWriter};
use crate::types::{Lsn, Timeline};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::borrow::Cow;

/// `{"optime":N,"slots":{name:lsn},"retain_slots":[...]}`; absent parts are left out.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// Position of the leader.
    pub optime: Option<Lsn>,
    /// Positions of slots.
    pub slots: Option<IndexMap<String, Lsn>>,
    /// Member slots that are kept although their member is away.
    pub retain_slots: Option<Vec<String>>,
    /// In a synchronous mode, how far the synchronous standbys have confirmed the leader's WAL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed: Option<Confirmed>,
}

/// A position that every member must have reached before it takes over in a synchronous mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmed {
    /// The timeline of the primary that published it.
    pub timeline: Timeline,
    /// The end of a WAL record.
    pub lsn: Lsn,
}

impl Status {
    /// Reads `status`, or the bare number of the older `optime/leader`. Slots without a readable position are at 0.
    #[must_use]
    pub fn parse(value: &[u8]) -> Self {
        let Some(fields) = Fields::parse(value) else {
            let number = serde_json::from_slice(value).ok().filter(Value::is_number);
            return Self { optime: json::position(number.as_ref()), ..Self::default() };
        };
        let slots = structure(fields.get("slots")).and_then(|value| match &*value {
            Value::Object(slots) => Some(
                slots.iter().map(|(name, v)| (name.clone(), json::position(Some(v)).unwrap_or_default())).collect(),
            ),
            _ => None,
        });
        let retain_slots = structure(fields.get("retain_slots")).and_then(|value| match &*value {
            Value::Array(names) => Some(names.iter().filter_map(|n| n.as_str().map(str::to_owned)).collect()),
            _ => None,
        });
        let confirmed = structure(fields.get("confirmed")).and_then(|value| Confirmed::deserialize(&*value).ok());
        Self { optime: json::position(fields.get("optime")), slots, retain_slots, confirmed }
    }

    /// The value of the key. Absent and empty parts are left out.
    #[must_use]
    pub fn to_json(&self) -> String {
        let mut fields = ObjectWriter::new();
        fields.field("optime", self.optime.as_ref());
        fields.field("slots", self.slots.as_ref().filter(|slots| !slots.is_empty()));
        fields.field("retain_slots", self.retain_slots.as_ref().filter(|names| !names.is_empty()));
        fields.field("confirmed", self.confirmed.as_ref());
        fields.finish()
    }

    /// Whether [`Self::to_json`] gives the same for both.
    #[must_use]
    pub fn has_same_json(&self, other: &Self) -> bool {
        self.optime == other.optime
            && self.confirmed == other.confirmed
            && self.slots.iter().flatten().eq(other.slots.iter().flatten())
            && self.retain_slots.iter().flatten().eq(other.retain_slots.iter().flatten())
    }

    /// What a partial update comes to: parts that `self` does not mention are those of `last` (DCS-33). An empty part
    /// is mentioned: it takes the old one away.
    #[must_use]
    pub fn over(&self, last: &Self) -> Self {
        Self {
            optime: self.optime.or(last.optime),
            slots: self.slots.clone().or_else(|| last.slots.clone()),
            retain_slots: self.retain_slots.clone().or_else(|| last.retain_slots.clone()),
            confirmed: self.confirmed.or(last.confirmed),
        }
    }
}

/// A part as it stands, or as JSON inside a text (Kubernetes annotations).
fn structure(value: Option<&Value>) -> Option<Cow<'_, Value>> {
    match value? {
        Value::String(text) => serde_json::from_str(text).ok().map(Cow::Owned),
        other => Some(Cow::Borrowed(other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_written_and_read_as_python_writes_it() {
        let text = r#"{"optime":67108864,"slots":{"a":67108864,"b":1},"retain_slots":["a","b"]}"#;
        let status = Status::parse(text.as_bytes());
        assert_eq!(status.to_json(), text);
        assert_eq!(status.slots.as_ref().unwrap().get("b"), Some(&Lsn(1)));
        assert_eq!(Status::default().to_json(), "{}");
        let confirmed = r#"{"optime":5,"confirmed":{"timeline":2,"lsn":4}}"#;
        assert_eq!(Status::parse(confirmed.as_bytes()).to_json(), confirmed);
    }

    #[test]
    fn older_and_odd_forms_are_understood() {
        assert_eq!(Status::parse(b"67108864").optime, Some(Lsn(67_108_864)));
        let texts = Status::parse(br#"{"optime":"5","slots":"{\"a\":\"7\",\"b\":null}","retain_slots":"[\"a\",1]"}"#);
        assert_eq!(texts.to_json(), r#"{"optime":5,"slots":{"a":7,"b":0},"retain_slots":["a"]}"#);
        for garbage in ["", "{", "[]", "null", "\"5\"", "-5", r#"{"optime":"x","slots":[],"retain_slots":"y"}"#] {
            assert_eq!(Status::parse(garbage.as_bytes()), Status::default(), "{garbage}");
        }
    }

    // rows: DCS-33
    #[test]
    fn a_partial_update_keeps_what_it_does_not_mention() {
        let last = Status::parse(br#"{"optime":5,"slots":{"a":5},"retain_slots":["a"]}"#);
        let update = Status { optime: Some(Lsn(6)), retain_slots: Some(Vec::new()), ..Status::default() };
        assert_eq!(update.over(&last).to_json(), r#"{"optime":6,"slots":{"a":5}}"#);
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_break_the_reader(bytes: Vec<u8>) {
            let _ = Status::parse(&bytes);
        }

        #[test]
        fn what_is_written_reads_the_same(optime in 0u64..1 << 62, slots in proptest::collection::hash_map("[a-z]{1,5}", 0u64..1 << 62, 1..4)) {
            let slots = slots.into_iter().map(|(n, l)| (n, Lsn(l))).collect();
            let status = Status { optime: Some(Lsn(optime)), slots: Some(slots), ..Status::default() };
            proptest::prop_assert_eq!(Status::parse(status.to_json().as_bytes()), status);
        }
    }
}
