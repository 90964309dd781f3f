//! Passes the secrets of a backup repository through the DCS, encrypted for one member.

use super::{MembershipError, pki};
use crate::cluster::backup::BackupState;
use crate::config::backup::Secrets;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct Message {
    /// The ID of earlier secrets of the same repository, which these override. patronictl does not have them.
    pub base: Option<String>,
    pub secrets: Secrets,
}

impl Message {
    /// Answers all members that wait for the secrets with this ID.
    pub fn respond(&self, state: &mut BackupState, id: &str) {
        let text = serde_json::to_vec(self).unwrap_or_default();
        for recipient in state.recipients.values_mut().filter(|it| it.secrets_id == id && it.sealed.is_none()) {
            recipient.sealed = pki::seal(&recipient.certificate, &text).ok();
        }
    }

    pub fn open(private_key: &str, sealed: &str) -> Result<Self, MembershipError> {
        let invalid = |_| MembershipError::Invalid("the secrets of the repository are invalid".to_owned());
        serde_json::from_slice(&pki::unseal(private_key, sealed)?).map_err(invalid)
    }
}
