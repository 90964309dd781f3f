//! Join tokens: `ID.SECRET.FINGERPRINT`. The cluster stores the ID and the digest of the secret.

use super::{MembershipError, pki};
use crate::cluster::membership::{Membership, Token};
use crate::dcs::{Dcs, DcsError};
use crate::types::Wall;
use crate::types::digest::{hex, random_hex, sha256};
use std::time::Duration;
use subtle::ConstantTimeEq as _;

pub const DEFAULT_TTL: Duration = Duration::from_hours(1);
pub const MAX_TTL: Duration = Duration::from_hours(30 * 24);
const MAX_TOKENS: usize = 100;
/// The members change the key too, so a change is applied again after a conflict.
const TRIES: usize = 20;

/// Has no `Debug`, so that it cannot be logged.
#[derive(Clone)]
pub struct JoinToken {
    pub id: String,
    secret: String,
    /// See [`pki::fingerprint`].
    pub fingerprint: String,
}

impl JoinToken {
    /// A new token for the cluster with this CA file.
    pub fn new(authorities: &str) -> Result<Self, MembershipError> {
        Ok(Self { id: random_hex::<4>()?, secret: random_hex::<16>()?, fingerprint: pki::fingerprint(authorities)? })
    }

    /// Ignores letter case and surrounding white space.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase();
        let mut parts = text.split('.');
        let mut part = |length: usize| {
            let is_valid = |part: &&str| part.len() == length && part.bytes().all(|byte| byte.is_ascii_hexdigit());
            parts.next().filter(is_valid).map(str::to_owned)
        };
        let token = Self { id: part(8)?, secret: part(32)?, fingerprint: part(32)? };
        parts.next().is_none().then_some(token)
    }

    #[must_use]
    pub fn reveal(&self) -> String {
        format!("{}.{}.{}", self.id, self.secret, self.fingerprint)
    }

    fn digest(&self) -> String {
        hex(&sha256(self.secret.as_bytes()))
    }

    /// Adds the token to the key, and drops the expired ones.
    pub fn enter(&self, membership: &mut Membership, ttl: Duration, created_by: &str, now: Wall) -> Result<(), String> {
        membership.tokens.retain(|token| is_current(token, now) && token.id != self.id);
        if membership.tokens.len() >= MAX_TOKENS {
            return Err(format!("{MAX_TOKENS} tokens are valid already; revoke some with patronictl token revoke"));
        }
        let expires_at = now.checked_add(ttl).map_err(|error| error.to_string())?;
        let (id, created_by) = (self.id.clone(), created_by.to_owned());
        membership.tokens.push(Token { id, digest: self.digest(), expires_at, created_by });
        Ok(())
    }

    /// The error is the reason why the cluster does not accept the token.
    pub fn check(&self, membership: &Membership, now: Wall) -> Result<(), &'static str> {
        let digest = self.digest();
        let is_this = |token: &&Token| token.id == self.id && token.digest.as_bytes().ct_eq(digest.as_bytes()).into();
        match membership.tokens.iter().find(is_this) {
            Some(token) if is_current(token, now) => Ok(()),
            Some(_) => Err("the token has expired"),
            None => Err("the token is wrong, has expired or was revoked"),
        }
    }
}

/// A token that outlasts the longest lifetime was dated by a wrong clock.
fn is_current(token: &Token, now: Wall) -> bool {
    token.expires_at > now && token.expires_at.duration_since(now).unsigned_abs() <= MAX_TTL + DEFAULT_TTL
}

/// Applies a change to the `membership` key by compare-and-swap.
pub async fn change(
    dcs: &dyn Dcs,
    time_limit: Duration,
    change: impl Fn(&mut Membership) -> Result<(), String>,
) -> Result<(), String> {
    for _ in 0..TRIES {
        let cluster = dcs.load_now(time_limit).await.map_err(|error| error.to_string())?;
        let mut membership = cluster.require_enrolled()?.clone();
        change(&mut membership)?;
        match dcs.write_membership(&membership, time_limit).await {
            Err(DcsError::Conflict(_)) => {}
            result => return result.map(drop).map_err(|error| error.to_string()),
        }
    }
    Err("the list of members keeps changing; try again".to_owned())
}
