//! Remembers what this member last wrote, to skip writes that change nothing.

use crate::cluster::{Cluster, MemberData, Status, compact_json};
use crate::types::Lsn;
use serde_json::{Map, Value};

/// Patroni reads `status` from this version on; older versions need `optime/leader`.
const STATUS_SINCE: [u32; 3] = [2, 1, 0];

/// Values known to be in the DCS. A failed write makes the value unknown.
#[derive(Debug, Default)]
pub struct Written {
    member: Option<(u64, String)>,
    serialised: Option<(MemberData, String)>,
    /// The last known value. It supplies the fields that a later write omits.
    status: Option<Status>,
    /// A write of `status` got no response.
    status_in_doubt: bool,
    optime: Option<Lsn>,
    failsafe: Option<String>,
    has_old_members: bool,
}

impl Written {
    /// Updates the known values from a fresh read.
    pub fn loaded(&mut self, cluster: &Cluster, name: &str) {
        if !cluster.member(name).is_some_and(|m| m.own_session) {
            self.member = None;
        }
        self.status(cluster.status.clone());
        self.has_old_members = cluster.min_version().is_some_and(|v| v.as_slice() < STATUS_SINCE.as_slice());
        let failsafe = cluster
            .failsafe
            .as_ref()
            .map(|map| compact_json(&Value::Object(map.iter().map(|(k, v)| (k.clone(), v.as_str().into())).collect())));
        if failsafe != self.failsafe {
            self.failsafe = None;
        }
    }

    /// The value of the member key, which is serialised again only after a change.
    pub fn member_value(&mut self, data: &MemberData) -> String {
        self.serialised.take_if(|(known, _)| known != data);
        self.serialised.get_or_insert_with(|| (data.clone(), data.to_json())).1.clone()
    }

    /// The session in which the member key got this value, or `None` if it must be written.
    pub fn member_to_write(&mut self, value: &str) -> Option<u64> {
        // The stored value is unknown until the response arrives.
        self.member.take_if(|(_, written)| written != value);
        self.member.as_ref().map(|(session, _)| *session)
    }

    /// Records that the member key has this value and is bound to this session.
    pub fn member(&mut self, session: u64, value: String) {
        self.member = Some((session, value));
    }

    /// The `status` to write, or `None` if it is unchanged.
    pub fn status_to_write(&mut self, update: &Status) -> Option<Status> {
        let complete = self.status.as_ref().map_or_else(|| update.clone(), |last| update.over(last));
        let stands =
            !self.status_in_doubt && self.status.as_ref().is_some_and(|last| last.to_json() == complete.to_json());
        self.status_in_doubt |= !stands;
        (!stands).then_some(complete)
    }

    /// Records a successful write.
    pub fn status(&mut self, written: Status) {
        self.status_in_doubt = false;
        self.status = Some(written);
    }

    /// The `optime/leader` to write for members with old versions, if any.
    pub fn optime_to_write(&self, update: &Status) -> Option<Lsn> {
        update.optime.filter(|lsn| self.has_old_members && self.optime != Some(*lsn))
    }

    /// Records a successful write.
    pub fn optime(&mut self, written: Lsn) {
        self.optime = Some(written);
    }

    /// The `failsafe` value to write, or `None` if it is unchanged.
    pub fn failsafe_to_write(&mut self, map: &Map<String, Value>) -> Option<String> {
        let value = compact_json(&Value::Object(map.clone()));
        self.failsafe.take_if(|written| *written != value);
        self.failsafe.is_none().then_some(value)
    }

    /// Records a successful write.
    pub fn failsafe(&mut self, written: String) {
        self.failsafe = Some(written);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Keys, RawKey, Revision};

    fn view(entries: &[(&str, &str)]) -> Cluster {
        let keys = Keys::new("s", "c");
        let entries: Vec<_> = entries.iter().map(|(n, v)| (keys.key(n), *v)).collect();
        Cluster::from_keys(
            &keys,
            entries.iter().map(|(key, value)| RawKey {
                key,
                value: value.as_bytes(),
                revision: Revision(1),
                own_session: true,
            }),
        )
    }

    #[test]
    fn the_same_status_is_not_written_twice_and_parts_not_mentioned_stay() {
        let mut written = Written::default();
        let update = Status { optime: Some(Lsn(5)), ..Status::default() };
        assert_eq!(written.status_to_write(&update), Some(update.clone()));
        written.loaded(&view(&[("status", r#"{"optime":5,"slots":{"a":1}}"#)]), "me");
        assert_eq!(written.status_to_write(&update), None);
        let next = Status { optime: Some(Lsn(6)), ..Status::default() };
        assert_eq!(
            written.status_to_write(&next).map(|s| s.to_json()).as_deref(),
            Some(r#"{"optime":6,"slots":{"a":1}}"#)
        );
        // After a write without a response, the full value is written again.
        let again = written.status_to_write(&update).map(|s| s.to_json());
        assert_eq!(again.as_deref(), Some(r#"{"optime":5,"slots":{"a":1}}"#));
    }

    #[test]
    fn old_members_get_their_own_key() {
        let mut written = Written::default();
        let update = Status { optime: Some(Lsn(5)), ..Status::default() };
        written.loaded(&view(&[("members/a", r#"{"version":"2.1.0"}"#)]), "me");
        assert_eq!(written.optime_to_write(&update), None);
        written.loaded(&view(&[("members/a", r#"{"version":"2.0.9"}"#)]), "me");
        assert_eq!(written.optime_to_write(&update), Some(Lsn(5)));
        written.optime(Lsn(5));
        assert_eq!(written.optime_to_write(&update), None);
    }

    #[test]
    fn the_member_key_is_written_again_for_another_session_or_when_it_is_gone() {
        let mut written = Written::default();
        written.member(7, "{}".into());
        written.loaded(&view(&[("members/me", "{}")]), "me");
        assert_eq!(written.member_to_write("{}"), Some(7));
        written.loaded(&view(&[]), "me");
        assert_eq!(written.member_to_write("{}"), None);
        // An attempt to write another value makes the stored value unknown.
        written.member(7, "{}".into());
        assert_eq!((written.member_to_write("{x"), written.member_to_write("{}")), (None, None));
    }
}
