//! What a member says of itself at first hand. Its key in the store can be a cycle older.

use crate::api::Snapshot;
use crate::cluster::{MemberData, MemberTags, PgState};
use crate::types::{Lsn, Mono};
use serde::Deserialize;
use serde_json::Value;

/// A member's own word.
#[derive(Clone, Debug)]
pub struct Report {
    /// When it was asked.
    pub at: Mono,
    /// It has the right to lead, and no demotion has begun.
    pub leads: bool,
    /// Role, state, tags and position.
    pub data: MemberData,
}

impl Report {
    /// The report of this member.
    pub fn own(snapshot: &Snapshot, now: Mono) -> Self {
        let status = snapshot.status.as_ref().map(|(status, _)| status);
        let data = MemberData {
            role: Some(snapshot.server.role),
            state: Some(snapshot.server.state),
            tags: MemberTags(snapshot.settings.tags.clone()),
            xlog_location: status.map(|status| status.position()),
            replay_lsn: status.and_then(|status| status.replay_lsn),
            replication_fault: snapshot.fault_with(status.map(AsRef::as_ref)),
            ..MemberData::default()
        };
        Self { at: now, leads: snapshot.lease_until.is_some_and(|until| until > now), data }
    }

    /// Reads an answer to GET /leader. `None`: it is not from this member, whose address may have passed to another one.
    pub fn parse(code: u16, body: &Value, scope: &str, name: &str, at: Mono) -> Option<Self> {
        if body.pointer("/patroni/scope")? != scope || body.pointer("/patroni/name")? != name {
            return None;
        }
        let position = |path| body.pointer(path).and_then(Value::as_u64).map(Lsn);
        let state = body.get("state")?;
        let data = MemberData {
            role: Deserialize::deserialize(body.get("role")?).ok(),
            // A running server that is slow to answer its agent is "unknown" here and "running" in the member key.
            state: if state == "unknown" { Some(PgState::Running) } else { PgState::deserialize(state).ok() },
            tags: MemberTags(body.get("tags").and_then(Value::as_object).cloned().unwrap_or_default()),
            xlog_location: position("/xlog/location"),
            replay_lsn: position("/xlog/replayed_location"),
            replication_fault: body.get("replication_fault").and_then(|fault| Deserialize::deserialize(fault).ok()),
            ..MemberData::default()
        };
        Some(Self { at, leads: code == 200, data })
    }
}
