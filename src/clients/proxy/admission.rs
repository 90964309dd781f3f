//! Applies the pg_hba rules to a client's own address, which the server cannot see.

use crate::clients::access::Policies;
use crate::config::hba::{Hop, Login, Refusal};
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;

const MOST_DECISIONS: usize = 1024;

/// What the proxy knows of a login attempt.
pub struct Attempt<'a> {
    pub hop: Hop,
    pub login: Option<Login<'a>>,
    pub is_to_leader: bool,
    /// The server has admitted the client without authentication.
    pub is_trusted: bool,
}

type Decision = Result<(), Refusal>;

/// Keeps the decisions on encrypted connections, for which every user and database must be considered.
#[derive(Default)]
pub struct Admission {
    policies: RefCell<Option<Arc<Policies>>>,
    decisions: RefCell<HashMap<(Hop, bool), Decision>>,
}

impl Admission {
    pub fn check(&self, policies: &Arc<Policies>, attempt: &Attempt<'_>) -> Decision {
        let Attempt { hop, login, is_to_leader, is_trusted } = *attempt;
        let policy = if is_to_leader { &policies.leader } else { &policies.replica };
        // That server has other rules than this member, or sees another address.
        if is_trusted && !policy.may_trust(hop, login) {
            return Err(Refusal::Passwordless("trust".to_owned()));
        }
        if login.is_some() {
            return policy.check(hop, login);
        }
        let mut decisions = self.decisions.borrow_mut();
        let former = self.policies.replace(Some(Arc::clone(policies)));
        if decisions.len() >= MOST_DECISIONS || former.as_ref() != Some(policies) {
            decisions.clear();
        }
        decisions.entry((hop, is_to_leader)).or_insert_with(|| policy.check(hop, None)).clone()
    }
}
