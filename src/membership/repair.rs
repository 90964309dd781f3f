//! The changes to a host's state that are made without the DCS.

use super::{MembershipError, Secrets, Stage, State};
use crate::cluster::membership::Membership;
use crate::cluster::purpose::{MemberRole, PurposeChange};
use crate::types::Wall;

impl State {
    /// The state with new addresses for these members. A server also gets its certificate for them, because the members
    /// must reach each other's REST APIs to elect the leader that issues the others.
    pub fn with_addresses(&self, addresses: &[(String, String)], now: Wall) -> Result<Self, MembershipError> {
        let (mut membership, invalid) = (self.membership.clone(), MembershipError::Invalid);
        for (name, address) in addresses {
            let unknown = || invalid(format!("{name} is not a member of {}; check the name", self.scope));
            let entry = membership.members.get_mut(name).ok_or_else(unknown)?;
            entry.address.clone_from(address);
            let ports = entry.ports;
            // The embedded store would take this node for the replacement of the other one.
            for (other, it) in self.membership.members.iter().chain(&membership.members) {
                let shares_port = it.ports.internal().any(|(_, a)| ports.internal().any(|(_, b)| a == b));
                if other != name && it.address == *address && shares_port {
                    return Err(invalid(format!("{other} has the address {address}; move or remove it first")));
                }
            }
        }
        if self.secrets.authority_key.is_some() && membership != self.membership {
            self.issue(&mut membership, &self.name, false, now)?;
            if self.entry()?.next_certificate.is_some() {
                self.issue(&mut membership, &self.name, true, now)?;
            }
        }
        Ok(Self { membership, ..self.clone() })
    }

    /// The state of a removed host, without the cluster's secrets. The passwords that protect its own ports are
    /// replaced, because its agent can reload the configuration before it exits.
    pub fn erased(&self) -> Result<Self, MembershipError> {
        let replaced = |password: &Option<String>| password.as_ref().map(|_| Secrets::password()).transpose();
        let secrets = Secrets {
            api_password: replaced(&self.secrets.api_password)?,
            raft_password: replaced(&self.secrets.raft_password)?,
            ..Secrets::default()
        };
        let mut state = Self { stage: Stage::Removed, secrets, next: None, ..self.clone() };
        // An unfinished rotation has new secrets, and can have put a key into use that is erased with them.
        state.membership.rotation = None;
        state.membership.members.values_mut().for_each(|member| member.sealed = None);
        Ok(state)
    }

    /// The state of the only remaining host. `stored` is the key in its node of the embedded store, which can be newer.
    pub fn alone(&self, stored: Option<&Membership>, now: Wall) -> Result<Self, MembershipError> {
        let mut state = self.clone();
        let membership = &mut state.membership;
        for known in stored.into_iter().chain([&self.membership]) {
            membership.version = membership.version.max(known.version.saturating_add(1));
            let others = known.members.iter().filter(|(name, _)| **name != self.name);
            others.for_each(|(name, other)| membership.expel(name, other, now));
        }
        membership.tokens.clear();
        // This host must lead now.
        if let Some(own) = membership.members.get_mut(&self.name) {
            own.purpose = own.purpose.with(&PurposeChange { role: Some(MemberRole::Standby), ..Default::default() });
        }
        // This also shuts out the hosts that joined while this one was cut off, whose keys it does not know.
        state.secrets.raft_password = Some(Secrets::password()?);
        if let Some(next) = &mut state.next {
            next.secrets.raft_password.clone_from(&state.secrets.raft_password);
        }
        Ok(state)
    }
}
