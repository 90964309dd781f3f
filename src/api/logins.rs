//! This member's copy of the named logins, which every read of the DCS brings up to date.

use crate::cluster::logins::{LoginRole, Logins, SavedLogins, password_digest};
use crate::cluster::{Cluster, Keys};
use crate::config::Settings;
use crate::types::Wall;
use subtle::ConstantTimeEq as _;
use tokio::sync::watch;

#[derive(Debug, Default)]
pub struct KnownLogins(watch::Sender<SavedLogins>);

impl KnownLogins {
    #[must_use]
    pub fn new(saved: SavedLogins) -> Self {
        Self(watch::Sender::new(saved))
    }

    /// The copy, as it changes.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<SavedLogins> {
        self.0.subscribe()
    }

    /// The logins that are in force after this read of the DCS.
    fn in_force(&self, settings: &Settings, cluster: &Cluster) -> Option<Logins> {
        if cluster.logins.is_none() && self.0.borrow().is_unused() {
            return None;
        }
        let keys = Keys::new(&settings.namespace, &settings.scope);
        let place = settings.citus.as_ref().map_or(keys.clone(), |citus| keys.of_group(citus.group)).prefix();
        let mut in_force = None;
        self.0.send_if_modified(|saved| {
            let before = saved.clone();
            in_force = saved.update(&place, cluster).cloned();
            *saved != before
        });
        in_force
    }

    /// What to write to the DCS, if that has lost a change.
    #[must_use]
    pub fn repair(&self, settings: &Settings, cluster: &Cluster) -> Option<Logins> {
        let (in_force, none) = (self.in_force(settings, cluster)?, Logins::default());
        let stored = cluster.logins.as_deref().unwrap_or(&none);
        (!in_force.is_same(stored)).then_some(Logins { revision: stored.revision, ..in_force })
    }

    /// The error is the text of the refusal. It tells more only to somebody who has the password.
    pub(super) fn check(
        &self,
        (name, password): (&str, &str),
        (settings, cluster): (&Settings, &Cluster),
        now: Wall,
    ) -> Result<LoginRole, &'static str> {
        let (digest, in_force) = (password_digest(password), self.in_force(settings, cluster).unwrap_or_default());
        match in_force.logins.get(name).filter(|login| login.digest.as_bytes().ct_eq(digest.as_bytes()).into()) {
            Some(login) if login.has_expired(now) => Err("this login has expired; ask for a new one"),
            Some(login) => Ok(login.role),
            None => Err(super::access::WRONG),
        }
    }
}
