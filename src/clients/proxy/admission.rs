//! Applies the pg_hba rules to a client's own address, which the server cannot see.

use crate::config::hba::{Hop, Login, Policy, Refusal};
use std::cell::RefCell;
use std::collections::HashMap;

const MOST_DECISIONS: usize = 1024;
const MOST_POLICIES: usize = 8;

/// What the proxy knows of a login attempt.
pub struct Attempt<'a> {
    pub hop: Hop,
    pub login: Option<Login<'a>>,
    /// The server has admitted the client without authentication.
    pub is_trusted: bool,
}

type Decision = Result<(), Refusal>;

/// Keeps the decisions on encrypted connections, for which every user and database must be considered.
#[derive(Default)]
pub struct Admission(RefCell<Vec<(Policy, HashMap<Hop, Decision>)>>);

impl Admission {
    pub fn check(&self, policy: Policy, attempt: &Attempt<'_>) -> Decision {
        let Attempt { hop, login, is_trusted } = *attempt;
        // That server has other rules, or sees another address.
        if is_trusted && !policy.may_trust(hop, login) {
            return Err(Refusal::Passwordless("trust".to_owned()));
        }
        if login.is_some() {
            return policy.check(hop, login);
        }
        let mut recent = self.0.borrow_mut();
        let found = recent.iter().position(|(known, _)| *known == policy).map(|index| recent.remove(index).1);
        let mut decisions = found.filter(|it| it.len() < MOST_DECISIONS).unwrap_or_default();
        let decision = decisions.entry(hop).or_insert_with(|| policy.check(hop, None)).clone();
        recent.insert(0, (policy, decisions));
        recent.truncate(MOST_POLICIES);
        decision
    }
}
