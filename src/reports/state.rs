//! The body of GET /state: what `patronictl --url` reads instead of the DCS. It needs no login, so secrets are masked,
//! and digests and encrypted secrets are left out.

use crate::cluster::backup::BackupState;
use crate::cluster::membership::{Enrolled, Membership};
use crate::cluster::operation::OperationKind;
use crate::cluster::{Cluster, Operation};
use crate::config::masked::masked;
use crate::types::secrets;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClusterState {
    pub scope: String,
    /// The Citus group of the member that responds.
    pub group: Option<u32>,
    pub cluster: MaskedCluster,
    /// The other Citus groups.
    pub groups: BTreeMap<u32, MaskedCluster>,
}

impl ClusterState {
    /// Clusters of the same name differ in their data, or in the ID that `patroni init` gave them. The members of two
    /// Citus groups count as different too, because a command may apply to the group of the one that responds.
    #[must_use]
    pub fn is_of_same_cluster(&self, other: &Self) -> bool {
        let id = |state: &Self| {
            let keys = &state.cluster.keys;
            (state.scope.clone(), state.group, keys.system_id(), keys.enrolled().map(|it| it.id.clone()))
        };
        id(self) == id(other)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MaskedCluster {
    keys: Cluster,
    backup: Option<BackupState>,
}

impl MaskedCluster {
    #[must_use]
    pub fn of(cluster: &Cluster) -> Self {
        let mut keys = Cluster { logins: None, ..cluster.clone() };
        keys.config.iter_mut().for_each(|config| config.data = Arc::new(masked(&config.data)));
        for data in keys.members.iter_mut().map(|member| &mut member.data) {
            for url in [&mut data.conn_url, &mut data.api_url, &mut data.proxy_url].into_iter().flatten() {
                *url = secrets::mask(url).into_owned();
            }
            for (name, change) in data.pending_restart_reason.iter_mut().flatten() {
                mask_values([(name, &mut change.old_value), (name, &mut change.new_value)]);
            }
        }
        keys.membership = keys.membership.map(|it| Arc::new(masked_membership(&it)));
        keys.operation = keys.operation.map(|it| Arc::new(masked_operation(&it)));
        let backup = keys.backup.take().map(|it| masked_backup(&it));
        Self { keys, backup }
    }

    #[must_use]
    pub fn into_cluster(self) -> Cluster {
        Cluster { backup: self.backup.map(Arc::new), ..self.keys }
    }
}

fn mask_values<'a>(parameters: impl IntoIterator<Item = (&'a String, &'a mut String)>) {
    parameters.into_iter().for_each(|(name, value)| *value = secrets::shown(name, value).into_owned());
}

/// The record with the secrets among a member's parameters masked.
#[must_use]
pub fn masked_operation(operation: &Operation) -> Operation {
    let mut operation = operation.clone();
    if let OperationKind::Set(assignment) = &mut operation.kind {
        mask_values(assignment.former_parameters.iter_mut().flatten().chain(&mut assignment.purpose.parameters));
    }
    operation
}

fn masked_membership(membership: &Membership) -> Membership {
    let host = |(name, host): (&String, &Enrolled)| {
        let mut host = Enrolled { sealed: None, next_key: None, next_certificate: None, ..host.clone() };
        mask_values(&mut host.purpose.parameters);
        (name.clone(), host)
    };
    // Field by field, so that a new one is not shown unasked.
    let Membership { id, superuser, adopted, authority, alt_names, vip, .. } = membership.clone();
    let members = membership.members.iter().map(host).collect();
    Membership { id, superuser, adopted, authority, alt_names, vip, members, ..Membership::default() }
}

fn masked_backup(state: &BackupState) -> BackupState {
    BackupState {
        disabled: state.disabled.as_ref().map(masked),
        check: None,
        recipients: BTreeMap::new(),
        repositories: state.repositories.iter().map(|(name, own)| (name.clone(), masked_backup(own))).collect(),
        ..state.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Keys, RawKey, Revision};
    use serde_json::json;

    #[test]
    fn no_key_shows_a_secret() {
        let (time, parameters) = ("2026-01-01T00:00:00Z", json!({"app.secret": "sesame", "work_mem": "8MB"}));
        let purpose = json!({"role": "standby", "delay": 0, "parameters": parameters});
        let certificate = json!({"pem": "", "subject": "a", "key": "", "names": [], "expires_at": time});
        let host = json!({"address": "10.0.0.1", "names": [], "ports": {}, "purpose": purpose, "sealed": "sesame",
            "certificate": certificate, "applied": 1});
        let token = json!({"id": "1", "digest": "sesame", "expires_at": time, "created_by": "root"});
        let login = json!({"role": "admin", "digest": "sesame", "created_at": time, "created_by": "root", "serial": 1});
        let recipients = json!({"a": {"secrets_id": "1", "certificate": "", "sealed": "sesame"}});
        let values = [
            ("config", json!({"ttl": 9, "postgresql": {"parameters": {"archive_command": "sesame"}}})),
            (
                "members/a",
                json!({"conn_url": "postgres://u:sesame@a/db", "pending_restart": true,
                "pending_restart_reason": {"app.secret": {"old_value": "sesame", "new_value": "sesame"}}}),
            ),
            (
                "membership",
                json!({"id": "x", "version": 1, "superuser": "postgres", "adopted": false, "alt_names": [],
                "members": {"a": host}, "tokens": [token], "revoked": {}}),
            ),
            (
                "operation",
                json!({"id": "1", "requested_by": "root", "started_at": time, "state": "done", "kind": "set",
                "member": "a", "purpose": purpose, "former_parameters": parameters}),
            ),
            (
                "backup",
                json!({"ready": ["a"], "recipients": recipients, "repositories": {"b": {"recipients": recipients}}}),
            ),
            ("logins", json!({"counter": 1, "logins": {"ci": login}})),
        ];
        let values = values.map(|(key, value)| (format!("/s/c/{key}"), value.to_string()));
        let entries = values.iter().map(|(key, it)| RawKey {
            key,
            value: it.as_bytes(),
            revision: Revision(1),
            own_session: false,
        });
        let cluster = Cluster::from_keys(&Keys::new("s", "c"), entries);
        assert_eq!(format!("{cluster:?}").matches("sesame").count(), 12);

        let text = serde_json::to_string(&MaskedCluster::of(&cluster)).unwrap();
        assert!(!text.contains("sesame"), "{text}");
        let read = serde_json::from_str::<MaskedCluster>(&text).unwrap().into_cluster();
        assert_eq!(read.enrolled().unwrap().members["a"].purpose.parameters["work_mem"], "8MB");
        assert!(read.backup.unwrap().ready.contains("a") && read.config.unwrap().data["ttl"] == 9);
    }
}
