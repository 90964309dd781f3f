//! The files that are derived from the state: the CA file, the certificate with its key, and the lowest layer of the
//! local configuration.

use super::{MembershipError, OwnFiles, Secrets, Stage, State, pki};
use crate::cluster::membership::{Membership, Phase};
use crate::config::membership::LAYER_FILE;
use crate::config::{patch, yaml};
use crate::postgres::files::{remove, write_changed};
use serde_json::{Map, Value, json};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

pub const API_USER: &str = "patroni";
/// These roles have no passwords. They log in with a member's certificate.
pub const REPLICATION_USER: &str = "patroni_replication";
pub const REWIND_USER: &str = "patroni_rewind";

/// `postgresql.pgpass`, in the membership directory.
pub const PASSWORD_FILE: &str = "pgpass";

const AUTHORITY_FILE: &str = "ca.crt";
/// The certificate and its key share a file, so that they change together.
const MEMBER_FILE: &str = "member.pem";
const HEADER: &str = "# The agent rewrites this file. Keys in the configuration file override it.\n";

impl State {
    /// Writes the state, then the derived files. Returns whether any of those changed.
    pub fn save(&self, dir: &Path) -> Result<bool, MembershipError> {
        // The agent could not read files that root has written.
        if dir.metadata().is_ok_and(|meta| meta.uid() != rustix::process::geteuid().as_raw()) {
            return Err(MembershipError::File(format!("run the agent as the owner of {}", dir.display())));
        }
        let write = |name: &str, text: &str| {
            write_changed(&dir.join(name), text.as_bytes(), 0o600).map_err(|e| MembershipError::File(e.to_string()))
        };
        let derived = files(self, dir)?;
        let text = serde_json::to_string_pretty(self).map_err(|e| MembershipError::Invalid(e.to_string()))?;
        write(super::state::FILE, &text)?;
        if self.stage == Stage::Removed {
            remove(&dir.join(PASSWORD_FILE)).map_err(|e| MembershipError::File(e.to_string()))?;
        }
        derived.iter().try_fold(false, |changed, (name, text)| Ok(write(name, text)? || changed))
    }
}

/// The CA file that clients need.
#[must_use]
pub fn authority_file(state: &State, dir: &Path) -> PathBuf {
    tls_files(state, dir).ca
}

/// The files with which this host proves its membership.
#[must_use]
pub fn tls_files(state: &State, dir: &Path) -> OwnFiles {
    let generated =
        || OwnFiles { cert: dir.join(MEMBER_FILE), key: dir.join(MEMBER_FILE), ca: dir.join(AUTHORITY_FILE) };
    state.own_files.clone().unwrap_or_else(generated)
}

/// The names and contents, in the order in which they are written.
pub(super) fn files(state: &State, dir: &Path) -> Result<Vec<(&'static str, String)>, MembershipError> {
    let (membership, entry) = (&state.membership, state.entry()?);
    let mut files = Vec::new();
    if let Some(current) = &membership.authority {
        let new = membership.rotation.as_ref().and_then(|rotation| rotation.authority.as_ref());
        files.push((AUTHORITY_FILE, std::iter::once(current).chain(new).map(|it| it.certificate.as_str()).collect()));
        let (certificate, issuer) = match &entry.next_certificate {
            Some(next) if phase(membership) == Some(Phase::Switch) => (next, new.unwrap_or(current)),
            _ => (&entry.certificate, current),
        };
        let mut keys = state.key.iter().chain(state.next.as_ref().and_then(|next| next.key.as_ref()));
        let key = keys.find(|key| pki::fits(key, &certificate.pem)).ok_or_else(|| {
            MembershipError::Invalid("the cluster has another key for this member; remove it and join again".to_owned())
        })?;
        let cross = issuer.cross_certificate.as_deref().unwrap_or_default();
        files.push((MEMBER_FILE, format!("{}{cross}{key}", certificate.pem)));
    }
    let tls = tls_files(state, dir);
    let mut tree = Map::new();
    let mut add = |part: Value| part.as_object().map(|part| patch(&mut tree, part));
    add(json!({"membership": {"version": membership.version}, "ctl": {"cacert": tls.ca}}));
    if entry.ports.raft.is_some() {
        add(raft(state, &tls));
    }
    if !entry.is_witness() {
        add(json!({"postgresql": {"parameters": entry.purpose.parameters}}));
        add(server(state, &tls));
        if entry.is_reporting() {
            add(json!({"membership": {"role": entry.purpose.role, "delay": entry.purpose.delay}}));
        }
        add(json!({"membership": {"pg_hba": pg_hba(), "pg_ident": pg_ident(membership)}}));
    }
    files.push((LAYER_FILE, format!("{HEADER}{}", yaml::dump(&without_nulls(Value::Object(tree)), false))));
    Ok(files)
}

fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(map) => {
            map.into_iter().filter(|(_, v)| !v.is_null()).map(|(k, v)| (k, without_nulls(v))).collect()
        }
        other => other,
    }
}

fn phase(membership: &Membership) -> Option<Phase> {
    membership.rotation.as_ref().map(|rotation| rotation.phase)
}

fn raft(state: &State, tls: &OwnFiles) -> Value {
    let partners: Vec<String> = state.membership.members.values().filter_map(|member| member.raft_address()).collect();
    let revoked: Vec<&String> = state.membership.revoked.keys().collect();
    let reporting = state.membership.members.values().filter(|member| member.is_reporting());
    let spares: Vec<String> = reporting.filter_map(|member| member.raft_address()).collect();
    let spares = (!spares.is_empty()).then_some(spares);
    json!({"raft": {"partner_addrs": partners, "spare_voters": spares, "password": state.secrets.raft_password,
        "cacert": tls.ca, "cert": tls.cert, "key": tls.key, "revoked_keys": revoked}})
}

/// The secrets in use, and those that are accepted too.
fn secrets(state: &State) -> (&Secrets, &Secrets) {
    match (phase(&state.membership), &state.next) {
        (Some(Phase::Distribute), Some(next)) => (&state.secrets, &next.secrets),
        (Some(Phase::Switch), Some(next)) => (&next.secrets, &state.secrets),
        _ => (&state.secrets, &state.secrets),
    }
}

fn server(state: &State, tls: &OwnFiles) -> Value {
    let (used, accepted) = secrets(state);
    let alternate = accepted.api_password.as_ref().filter(|_| accepted.api_password != used.api_password);
    let by_certificate = |user: &str| json!({"username": user, "sslmode": "verify-full", "sslrootcert": tls.ca, "sslcert": tls.cert, "sslkey": tls.key});
    json!({
        "log": {"deduplicate_heartbeat_logs": true},
        "restapi": {"certfile": tls.cert, "keyfile": tls.key, "alternate_password": alternate,
            "authentication": {"username": API_USER, "password": used.api_password}},
        "ctl": {"certfile": tls.cert, "keyfile": tls.key},
        "postgresql": {
            "use_unix_socket": true,
            "use_unix_socket_repl": true,
            "authentication": {
                "superuser": {"username": state.membership.superuser, "password": used.superuser_password},
                "replication": by_certificate(REPLICATION_USER),
                "rewind": by_certificate(REWIND_USER),
            },
            "parameters": {"ssl": "on", "ssl_ca_file": tls.ca, "ssl_cert_file": tls.cert, "ssl_key_file": tls.key},
        },
    })
}

/// These rules name no address, so a client of the proxy gains nothing by appearing to come from a member.
fn pg_hba() -> [String; 3] {
    [
        format!("local replication {REPLICATION_USER} peer map=patroni_local"),
        format!("hostssl replication {REPLICATION_USER} all cert map=patroni_members"),
        format!("hostssl all {REPLICATION_USER},{REWIND_USER} all cert map=patroni_members"),
    ]
}

fn pg_ident(membership: &Membership) -> Vec<String> {
    let certificates = membership.servers().flat_map(|(_, server)| server.certificates());
    let members = certificates.flat_map(|it| {
        [REPLICATION_USER, REWIND_USER].map(|role| format!("patroni_members \"{}\" {role}", it.subject))
    });
    std::iter::once(format!("patroni_local \"{}\" {REPLICATION_USER}", membership.superuser)).chain(members).collect()
}
