//! A member's own report of its state. Its key in the DCS can be one cycle older.

use crate::api::Snapshot;
use crate::api::facts::serving_period;
use crate::cluster::{MemberData, MemberTags, PgState, Role};
use crate::types::{Lsn, Mono};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::ops::Range;

pub const STREAMING: &str = "streaming";

#[derive(Clone, Debug)]
pub struct Report {
    /// When the request was sent.
    pub at: Mono,
    /// It holds the leader lease, and its server is not being stopped for a demotion.
    pub leads: bool,
    /// It serves clients during the checkpoint before a planned stop.
    pub is_checkpointing: bool,
    /// Role, state, tags and position.
    pub data: MemberData,
}

/// The state of this member, and how long it is valid.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Own {
    data: MemberData,
    status_until: Option<Mono>,
    pub lease_until: Option<Mono>,
    serving_period: Option<Range<Mono>>,
}

impl Own {
    pub fn of(snapshot: &Snapshot) -> Self {
        // Each cycle renews the status, unless the agent hangs, for example on the disk of the data directory.
        let max_age = snapshot.settings.global.loop_wait + snapshot.settings.global.retry_timeout;
        let (status, status_until) = snapshot.status.as_ref().map(|(status, at)| (&**status, *at + max_age)).unzip();
        let data = MemberData {
            role: Some(snapshot.server.role),
            state: Some(snapshot.server.state),
            tags: MemberTags(snapshot.settings.tags.clone()),
            xlog_location: status.map(|status| status.position()),
            replay_lsn: status.and_then(|status| status.replay_lsn),
            replication_state: status.filter(|status| status.is_streaming()).map(|_| STREAMING.to_owned()),
            replication_fault: snapshot.fault_with(status),
            ..MemberData::default()
        };
        Self { data, status_until, lease_until: snapshot.lease_until, serving_period: serving_period(snapshot) }
    }

    /// Without the times until which it is valid.
    pub fn undated(&self) -> Self {
        let undated = |until: Option<Mono>| until.map(|_| Mono::default());
        Self {
            data: self.data.clone(),
            status_until: undated(self.status_until),
            lease_until: undated(self.lease_until),
            serving_period: self.serving_period.clone(),
        }
    }

    pub fn report(&self, now: Mono) -> Report {
        let mut data = self.data.clone();
        if self.status_until.is_none_or(|until| until <= now) {
            (data.xlog_location, data.replay_lsn) = (None, None);
        }
        let is_checkpointing = self.serving_period.as_ref().is_some_and(|period| period.contains(&now));
        Report { at: now, leads: self.lease_until > Some(now), is_checkpointing, data }.for_clients()
    }
}

impl Report {
    /// Parses a response to GET /leader. `None` if it is from another member, which may have taken over the address.
    pub fn parse(code: u16, body: &Value, scope: &str, name: &str, at: Mono) -> Option<Self> {
        if body.pointer("/patroni/scope")? != scope || body.pointer("/patroni/name")? != name {
            return None;
        }
        let position = |path| body.pointer(path).and_then(Value::as_u64).map(Lsn);
        let state = body.get("state")?;
        let data = MemberData {
            role: Deserialize::deserialize(body.get("role")?).ok(),
            // A running server that responds slowly to its agent is "unknown" here and "running" in the member key.
            state: if state == "unknown" { Some(PgState::Running) } else { PgState::deserialize(state).ok() },
            tags: MemberTags(body.get("tags").and_then(Value::as_object).cloned().unwrap_or_default()),
            xlog_location: position("/xlog/location"),
            replay_lsn: position("/xlog/replayed_location"),
            replication_state: body.get("replication_state").and_then(Value::as_str).map(str::to_owned),
            replication_fault: body.get("replication_fault").and_then(|fault| Deserialize::deserialize(fault).ok()),
            ..MemberData::default()
        };
        let is_checkpointing = body.get("checkpoint_before_stop") == Some(&Value::Bool(true));
        Some(Self { at, leads: code == 200, is_checkpointing, data }.for_clients())
    }

    /// As in Patroni, the health checks and the state announce a stop before its checkpoint, which can take minutes.
    fn for_clients(mut self) -> Self {
        if self.is_checkpointing {
            (self.leads, self.data.state, self.data.role) = (true, Some(PgState::Running), Some(Role::Primary));
        }
        self
    }
}
