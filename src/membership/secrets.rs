//! The secrets that the members share.

use super::MembershipError;
use crate::types::digest::random_hex;
use serde::{Deserialize, Serialize};

/// Has no `Debug`, so that it cannot be logged.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Secrets {
    /// `None` for an adopted server, whose superuser keeps its password.
    pub superuser_password: Option<String>,
    pub api_password: Option<String>,
    /// Only with the operator's certificates, whose CA may also certify other hosts, and after `patroni recover`.
    pub raft_password: Option<String>,
    pub authority_key: Option<String>,
}

impl Secrets {
    /// A password with 192 random bits.
    pub fn password() -> Result<String, MembershipError> {
        Ok(random_hex::<24>()?)
    }

    /// A copy with new passwords for the superuser and the REST API.
    pub fn with_new_passwords(&self) -> Result<Self, MembershipError> {
        let superuser_password = self.superuser_password.as_ref().map(|_| Self::password()).transpose()?;
        Ok(Self { superuser_password, api_password: Some(Self::password()?), ..self.clone() })
    }

    /// The part that a witness gets.
    #[must_use]
    pub fn for_witness(&self) -> Self {
        Self { raft_password: self.raft_password.clone(), ..Self::default() }
    }
}
