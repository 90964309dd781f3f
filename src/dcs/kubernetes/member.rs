//! The member's pod. Its annotation `status` is the member key, and its labels let Services select by role.

use super::objects::{Object, ObjectKind};
use super::options::RoleLabels;
use super::{KubernetesStore, Resource};
use crate::cluster::{MemberData, PgState, Role};
use crate::dcs::failover::{Effect, Retries};
use crate::dcs::{DcsError, countdown};
use serde_json::{Map, Value, json};
use std::time::Duration;

impl KubernetesStore {
    pub(super) async fn touch_pod(&self, member: &str, text: &str, time_limit: Duration) -> Result<(), DcsError> {
        let left = countdown(self.caller.clock(), time_limit);
        // The record of an expired lock remains until another member acquires the lock.
        let is_free = self.is_free();
        let (leads, present) = {
            let state = self.state.lock();
            let leader = state.object(ObjectKind::Leader).and_then(|object| object.annotation("leader"));
            (leader == Some(member) && !is_free, state.pods.get(member).cloned())
        };
        let data = MemberData::parse(text.as_bytes());
        let labels = self.roles.of(&data, leads);
        // Write at least once, even if another process of this member stored the same value, so that the key counts as
        // ours.
        let stands = |pod: &Object| {
            let has =
                |(name, value): (&String, &Value)| pod.metadata.labels.get(name).map(String::as_str) == value.as_str();
            pod.annotation("status") == Some(text) && labels.iter().all(has)
        };
        let is_ours = self.member_written.lock().as_deref() == Some(text);
        if !(is_ours && present.as_ref().is_some_and(stands)) {
            let metadata = json!({"annotations": {"status": text}, "labels": labels});
            let path = format!("{}/{}", self.pods_path(), super::segment(member));
            let request = || super::exchange::Request::patch(path.clone(), json!({"metadata": metadata}));
            let response = self.caller.ask(Effect::Write, Retries::OneRound, left(), &[], &request).await?;
            if response.code == 404 {
                let text = format!(
                    "there is no pod {member} in {}: the member's name must be the name of its pod",
                    self.namespace
                );
                return Err(DcsError::Refused(text));
            }
            let pod: Object = response.read()?;
            let lacks = |(name, value): &(&String, &String)| pod.metadata.labels.get(*name) != Some(*value);
            if let Some((name, value)) = self.labels.iter().find(lacks) {
                tracing::warn!("The pod {member} has no label {name}={value}: the other members do not see it");
            }
            let now = self.caller.clock().mono();
            self.state.lock().answered(Resource::Pods, pod, now);
            *self.member_written.lock() = Some(text.to_owned());
        }
        self.make_config_service(left()).await;
        Ok(())
    }
}

impl RoleLabels {
    /// The labels of a member's pod. Null removes a label.
    fn of(&self, data: &MemberData, leads: bool) -> Map<String, Value> {
        let is_standby_leader = data.role == Some(Role::StandbyLeader);
        let (role, tmp_role) = match data.role {
            _ if leads => {
                let value = if is_standby_leader { &self.standby_leader } else { &self.leader };
                (Some(value.as_str()), Some(Role::Primary.as_str()))
            }
            Some(role) if data.state == Some(PgState::Running) && role != Role::Primary => {
                let value = if role == Role::Replica { self.follower.as_str() } else { role.as_str() };
                (Some(value), Some(role.as_str()))
            }
            _ => (None, None),
        };
        let mut labels = Map::from_iter([(self.role.clone(), Value::from(role))]);
        if let Some(name) = &self.tmp_role {
            labels.insert(name.clone(), Value::from(tmp_role));
        }
        let makes_data = matches!(
            data.state,
            Some(PgState::Initdb | PgState::CustomBootstrap | PgState::BootstrapStarting | PgState::CreatingReplica)
        );
        let bootstrap =
            self.bootstrap.iter().map(|(name, value)| (name.clone(), makes_data.then_some(value.as_str()).into()));
        labels.extend(bootstrap);
        labels
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_follow_the_lock_and_the_state() {
        let labels = RoleLabels {
            role: "role".into(),
            leader: "master".into(),
            follower: "slave".into(),
            standby_leader: "standby".into(),
            tmp_role: Some("tmp".into()),
            bootstrap: [("new".to_owned(), "yes".to_owned())].into(),
        };
        for (state, role, leads, expected) in [
            (PgState::Running, Role::Primary, true, json!({"role": "master", "tmp": "primary", "new": null})),
            (PgState::Running, Role::Replica, true, json!({"role": "master", "tmp": "primary", "new": null})),
            (PgState::Running, Role::StandbyLeader, true, json!({"role": "standby", "tmp": "primary", "new": null})),
            (PgState::Running, Role::Replica, false, json!({"role": "slave", "tmp": "replica", "new": null})),
            (PgState::Running, Role::Demoted, false, json!({"role": "demoted", "tmp": "demoted", "new": null})),
            (PgState::Running, Role::Primary, false, json!({"role": null, "tmp": null, "new": null})),
            (PgState::Stopped, Role::Replica, false, json!({"role": null, "tmp": null, "new": null})),
            (PgState::CreatingReplica, Role::Uninitialized, false, json!({"role": null, "tmp": null, "new": "yes"})),
        ] {
            let data = MemberData { state: Some(state), role: Some(role), ..MemberData::default() };
            assert_eq!(Value::Object(labels.of(&data, leads)), expected, "{state} {role:?} {leads}");
        }
    }
}
