//! The `logins` key: the named logins of the REST API, with the digests of their passwords. It is changed by
//! compare-and-swap only, and Patroni ignores it.
//!
//! Each change raises a counter, and a login carries the count at which it was created. So a version whose counter has
//! reached that count, and which lacks the login, has revoked it. A merge of two versions can lose a login that was
//! created in a restored DCS, but it never revives one.

use super::membership::Rotated;
use super::operation::OperationKind;
use super::{Cluster, Revision};
use crate::types::Wall;
use crate::types::digest::{hex, random_hex, sha256};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// About 50 KB in the key, which shares 256 KB with others on Kubernetes.
pub const MAX_LOGINS: usize = 200;
/// With so much entropy, a password needs neither a salt nor a slow hash.
const PASSWORD_BYTES: usize = 24;
/// Far more changes than a host can have missed.
const MAX_MISSED: u64 = 1 << 20;
/// A higher counter is forged, and could not be raised for long.
const MAX_COUNTER: u64 = 1 << 53;

/// Each role has the rights of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum LoginRole {
    Viewer,
    Operator,
    Admin,
}

impl LoginRole {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    pub role: LoginRole,
    /// The SHA-256 of the password.
    pub digest: String,
    pub created_at: Wall,
    pub created_by: String,
    pub expires_at: Option<Wall>,
    /// The counter after its creation.
    pub serial: u64,
}

impl Login {
    #[must_use]
    pub fn has_expired(&self, now: Wall) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }
}

/// # Errors
/// The random generator has no entropy.
pub fn new_password() -> Result<String, openssl::error::ErrorStack> {
    random_hex::<PASSWORD_BYTES>()
}

/// Whether [`new_password`] can have returned this.
#[must_use]
pub fn is_generated(password: &str) -> bool {
    password.len() == 2 * PASSWORD_BYTES && password.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[must_use]
pub fn password_digest(password: &str) -> String {
    hex(&sha256(password.as_bytes()))
}

/// # Errors
/// What a name must look like.
pub fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "._@-".contains(c));
    if !(is_plain && text.len() < 64 && text.starts_with(|c: char| c.is_ascii_alphanumeric())) {
        return Err(
            "a login's name has up to 63 letters, digits, dots, hyphens, underscores and @, and begins with a \
                    letter or a digit",
        );
    }
    if text.eq_ignore_ascii_case("unknown") {
        return Err("the audit record uses the name unknown for other programs; choose another");
    }
    Ok(text.to_owned())
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logins {
    /// Version of the key; `None` if it does not exist.
    #[serde(skip)]
    pub revision: Option<Revision>,
    pub counter: u64,
    pub logins: BTreeMap<String, Login>,
}

impl Logins {
    /// Parses the key. An invalid value is empty, so the members repair it.
    #[must_use]
    pub fn parse(revision: Revision, value: &[u8]) -> Self {
        let is_valid = |it: &Self| it.counter < MAX_COUNTER && it.logins.values().all(|one| one.serial <= it.counter);
        Self { revision: Some(revision), ..serde_json::from_slice(value).ok().filter(is_valid).unwrap_or_default() }
    }

    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Adds a login, or replaces an expired one.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn create(&mut self, name: &str, login: Login) -> Result<(), String> {
        if self.logins.get(name).is_some_and(|known| !known.has_expired(login.created_at)) {
            return Err(format!("the login {name} exists; revoke it first, or choose another name"));
        }
        if !self.logins.contains_key(name) && self.logins.len() >= MAX_LOGINS {
            return Err(format!("a cluster can have {MAX_LOGINS} logins; revoke some with patronictl login revoke"));
        }
        self.counter += 1;
        self.logins.insert(name.to_owned(), Login { serial: self.counter, ..login });
        Ok(())
    }

    pub fn revoke(&mut self, name: &str) -> Option<Login> {
        self.logins.remove(name).inspect(|_| self.counter += 1)
    }

    fn revoke_all(&mut self) {
        self.counter += u64::from(!std::mem::take(&mut self.logins).is_empty());
    }

    /// Revokes all logins, also those of versions that this one has missed.
    #[must_use]
    pub fn after_recovery(&self) -> Self {
        Self { counter: self.counter + MAX_MISSED, ..Self::default() }
    }

    /// Ignores the revision.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.counter == other.counter && self.logins == other.logins
    }

    fn has_revoked(&self, name: &str, login: &Login) -> bool {
        self.counter >= login.serial && self.logins.get(name) != Some(login)
    }

    fn merged(&self, other: &Self) -> Self {
        let all = self.logins.iter().chain(&other.logins);
        let valid = all.filter(|(name, login)| !self.has_revoked(name, login) && !other.has_revoked(name, login));
        let logins = valid.map(|(name, login)| (name.clone(), login.clone())).collect();
        Self { revision: None, counter: self.counter.max(other.counter), logins }
    }
}

/// A member's copy of the newest logins, as its file has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedLogins {
    /// The cluster that they belong to, as its place in the DCS and its system identifier. A major upgrade adds one.
    clusters: BTreeSet<String>,
    logins: Logins,
}

impl SavedLogins {
    /// Takes in a read of the DCS, and returns the logins that are in force. `None`: the cluster is not initialized, so
    /// the copy may be that of another one.
    pub fn update(&mut self, place: &str, cluster: &Cluster) -> Option<&Logins> {
        let (id, none) = (format!("{place} {}", cluster.system_id()?), Logins::default());
        let stored = cluster.logins.as_deref().unwrap_or(&none);
        let is_same = stored.is_same(&self.logins);
        if !self.clusters.contains(&id) && !is_same {
            *self = Self::default();
        }
        self.clusters.insert(id);
        if !is_same {
            self.logins = self.logins.merged(stored);
        }
        // For as long as it lasts, because a compromised host can write to the DCS until its end.
        if cluster.rotates_authority() {
            self.logins.revoke_all();
        }
        Some(&self.logins)
    }

    /// Whether there has never been a login.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.logins.counter == 0
    }
}

impl Cluster {
    /// Whether the certificate authority is being replaced, which is the remedy after a compromise.
    #[must_use]
    pub fn rotates_authority(&self) -> bool {
        let begun = self.running_operation().and_then(|operation| match &operation.kind {
            OperationKind::Rotate(rotate) => Some(rotate.what),
            _ => None,
        });
        let unfinished = self.enrolled().and_then(|membership| Some(membership.rotation.as_ref()?.what));
        [begun, unfinished].contains(&Some(Rotated::Authority))
    }
}

#[cfg(test)]
#[path = "logins_tests.rs"]
mod tests;
