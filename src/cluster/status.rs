//! `status`: the leader's position and the positions of slots.

use super::archive::ArchiveRecord;
use super::json;
use super::logical_slots::SlotRecord;
use crate::types::{Lsn, Timeline};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::borrow::Cow;

/// `{"optime":N,"slots":{name:lsn},"retain_slots":[...]}`; absent parts are omitted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// Position of the leader.
    pub optime: Option<Lsn>,
    /// Positions of slots.
    pub slots: Option<IndexMap<String, Lsn>>,
    /// Member slots that are retained while their member is absent.
    pub retain_slots: Option<Vec<String>>,
    /// In a synchronous mode, how far the synchronous standbys have confirmed the leader's WAL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed: Option<Confirmed>,
    /// The site of the leader, or of the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_site: Option<String>,
    /// How far the WAL is archived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<Box<ArchiveRecord>>,
    /// The primary's logical slots, with `keep_logical_slots`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logical: Option<Box<SlotRecord>>,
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
    /// Parses `status`, or the plain number in the legacy `optime/leader`. A slot with an invalid position gets 0.
    #[must_use]
    pub fn parse(value: &[u8]) -> Self {
        let value = serde_json::from_slice(value).ok();
        let Some(Value::Object(fields)) = value else {
            let number = value.filter(Value::is_number);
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
        let current_site = json::text(fields.get("current_site"));
        let optime = json::position(fields.get("optime"));
        let archive = structure(fields.get("archive")).filter(|value| json::position(value.get("optime")) == optime);
        let archive = archive.and_then(|value| ArchiveRecord::deserialize(&*value).ok()).map(Box::new);
        let logical = structure(fields.get("logical")).and_then(|value| Box::deserialize(&*value).ok());
        Self { optime, slots, retain_slots, confirmed, current_site, archive, logical }
    }

    /// The value of the key. Absent and empty parts are omitted.
    #[must_use]
    pub fn to_json(&self) -> String {
        let mut value = serde_json::to_value(self).unwrap_or_default();
        if let Some(archive) = value.get_mut("archive") {
            if self.archive.as_ref().is_some_and(|record| record.is_withdrawn()) {
                *archive = Value::Null;
            } else if let Some(fields) = archive.as_object_mut() {
                // On Kubernetes, a leader that does not know the record leaves it in place. This shows that it is stale.
                fields.insert("optime".to_owned(), self.optime.map(|lsn| lsn.0).into());
            }
        }
        if let Some(logical) = value.get_mut("logical")
            && self.logical.as_ref().is_some_and(|record| record.slots.is_empty())
        {
            *logical = Value::Null;
        }
        json::object(&value)
    }

    /// Applies `self` as a partial update to `last`. An absent part keeps its old value; an empty part clears it.
    #[must_use]
    pub fn over(&self, last: &Self) -> Self {
        Self {
            optime: self.optime.or(last.optime),
            slots: self.slots.clone().or_else(|| last.slots.clone()),
            retain_slots: self.retain_slots.clone().or_else(|| last.retain_slots.clone()),
            confirmed: self.confirmed.or(last.confirmed),
            archive: self.archive.clone().or_else(|| last.archive.clone()).filter(|record| !record.is_withdrawn()),
            logical: self.logical.clone().or_else(|| last.logical.clone()).filter(|record| !record.slots.is_empty()),
            current_site: self
                .current_site
                .as_ref()
                .or(last.current_site.as_ref())
                .filter(|it| !it.is_empty())
                .cloned(),
        }
    }
}

/// The value itself, or the JSON inside it if it is a string (Kubernetes annotations).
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

    #[test]
    fn a_partial_update_keeps_what_it_does_not_mention() {
        let last = Status::parse(br#"{"optime":5,"slots":{"a":5},"retain_slots":["a"]}"#);
        let update = Status { optime: Some(Lsn(6)), retain_slots: Some(Vec::new()), ..Status::default() };
        assert_eq!(update.over(&last).to_json(), r#"{"optime":6,"slots":{"a":5}}"#);
        let last = Status::parse(br#"{"current_site":"east"}"#);
        assert_eq!(update.over(&last).to_json(), r#"{"optime":6,"current_site":"east"}"#);
        let update = Status { current_site: Some(String::new()), ..update };
        assert_eq!(update.over(&last).to_json(), r#"{"optime":6}"#);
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
