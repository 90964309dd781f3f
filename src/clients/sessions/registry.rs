//! The open sessions, as seen from outside their tasks.

use super::host::Target;
use super::protocol::startup::CancelKey;
use crate::reports::sessions::SessionInfo;
use crate::types::Mono;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use tokio::sync::{Notify, watch};

pub struct Entry {
    pub info: RefCell<SessionInfo>,
    /// Where cancel requests go. `None` while the client's requests wait in the proxy.
    pub backend: RefCell<Option<(Target, CancelKey)>>,
    pub is_cancelled: Cell<bool>,
    /// The check that it has yet to respond to.
    pub check: RefCell<Option<(Mono, Token)>>,
    pub wake: Notify,
}

#[derive(Default)]
pub struct Registry(RefCell<HashMap<CancelKey, Rc<Entry>>>);

pub struct Registration<'a> {
    registry: &'a Registry,
    /// It has the first backend's process ID, and a secret that no server knows.
    pub key: CancelKey,
    pub entry: Rc<Entry>,
}

impl Registry {
    pub fn add(&self, info: SessionInfo) -> std::io::Result<Registration<'_>> {
        let ([a, b, c, d], mut entries) = (info.pid.to_be_bytes(), self.0.borrow_mut());
        let mut key = [a, b, c, d, 0, 0, 0, 0];
        loop {
            let [_, _, _, _, secret @ ..] = &mut key;
            openssl::rand::rand_bytes(secret)?;
            if !entries.contains_key(&key) {
                break;
            }
        }
        let (backend, is_cancelled, check, wake) = Default::default();
        let entry = Rc::new(Entry { info: RefCell::new(info), backend, is_cancelled, check, wake });
        entries.insert(key, Rc::clone(&entry));
        Ok(Registration { registry: self, key, entry })
    }

    pub fn get(&self, key: CancelKey) -> Option<Rc<Entry>> {
        self.0.borrow().get(&key).cloned()
    }

    pub fn all(&self) -> Vec<Rc<Entry>> {
        self.0.borrow().values().cloned().collect()
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.entry.check.take();
        self.registry.0.borrow_mut().remove(&self.key);
    }
}

/// Counts the sessions that something waits for.
#[derive(Default)]
pub struct Group(watch::Sender<()>);

/// Membership in a group, until it is dropped.
pub type Token = watch::Receiver<()>;

impl Group {
    pub fn join(&self) -> Token {
        self.0.subscribe()
    }

    pub async fn emptied(&self) {
        self.0.closed().await;
    }
}
