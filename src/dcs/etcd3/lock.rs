//! Acquires, renews and releases the leader key.

use super::Etcd3Store;
use super::caller::{CallError, Reply};
use super::session::{Held, KeepAlive};
use crate::cluster::Revision;
use crate::dcs::failover::{Effect, Retries};
use crate::dcs::key_value::{Release, held_by, not_acquired};
use crate::dcs::{DcsError, Lease, countdown};
use etcd_client::{
    Client, Compare, CompareOp, GetResponse, KeyValue, PutOptions, Txn, TxnOp, TxnOpResponse, TxnResponse,
};
use std::time::Duration;

/// An operation gives up if the lease, the key or etcd's leader changes this many times.
const TURNS: usize = 3;

/// The state of the leader key.
enum Holder {
    /// Our name, bound to our lease.
    Us,
    /// Our name, bound to another lease, in this version of the key. Version 0 means that the key is missing.
    Unbound(i64),
    Other(String),
}

impl Etcd3Store {
    pub(super) async fn acquire_lock(&self, name: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        let left = countdown(self.caller.clock(), time_limit);
        for _ in 0..TURNS {
            // Nothing is written until there is a lease.
            let held = self.session.ensure(&self.caller, KeepAlive::Always, left()).await.map_err(not_done)?;
            match self.create_leader(name, &held, left()).await {
                Ok(Some(true)) => return Ok(held.lease()),
                // We hold the lock, but the keep-alive is unconfirmed, so the expiry is unknown.
                Ok(Some(false)) => return self.renew_lock(name, left()).await,
                Ok(None) => return Err(not_acquired()),
                Err(CallError::LeaseNotFound) => {
                    tracing::error!("Our lease disappeared from Etcd. Will try to get a new one and retry attempt");
                    self.session.lost(held.id);
                }
                Err(CallError::Dcs(error)) => return Err(error),
            }
        }
        Err(DcsError::Unreachable("Our lease disappeared from Etcd repeatedly".to_owned()))
    }

    /// Any server that believes it is the etcd leader responds to a keep-alive, even a deposed one. So a keep-alive
    /// counts only if the same server, still in the same Raft term, then serves a quorum read of the leader key.
    pub(super) async fn renew_lock(&self, name: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        let left = countdown(self.caller.clock(), time_limit);
        for _ in 0..TURNS {
            let held = self.session.ensure(&self.caller, KeepAlive::Always, left()).await?;
            let (holder, proven) = self.look(name, &held, left()).await?;
            match holder {
                Holder::Us if proven => return Ok(held.lease()),
                Holder::Us => {}
                Holder::Other(other) => {
                    self.caller.cache().clear();
                    return Err(held_by(&other));
                }
                Holder::Unbound(version) => match self.rebind_leader(name, version, &held, left()).await {
                    Ok(true) if proven => return Ok(held.lease()),
                    Ok(_) => {}
                    Err(CallError::LeaseNotFound) => self.session.lost(held.id),
                    Err(CallError::Dcs(error)) => return Err(error),
                },
            }
        }
        Err(DcsError::Unknown("the Etcd leader keeps changing, so the renewal is unconfirmed".to_owned()))
    }

    pub(super) async fn release_lock(
        &self,
        name: &str,
        version: Revision,
        time_limit: Duration,
    ) -> Result<Release, DcsError> {
        let key = self.keys.key("leader");
        let version = i64::try_from(version.0).unwrap_or(0);
        let txn = Txn::new()
            .when([
                Compare::value(key.clone(), CompareOp::Equal, name),
                Compare::mod_revision(key.clone(), CompareOp::Equal, version),
            ])
            .and_then([TxnOp::delete(key, None)]);
        let reply = self.txn(Retries::OneRound, time_limit, txn).await.map_err(plain)?;
        Ok(match (reply.response.succeeded(), reply.perhaps_done_before) {
            (true, _) => Release::Done,
            (false, true) => Release::PerhapsDone,
            (false, false) => Release::NotFound,
        })
    }

    /// Creates the key and returns whether the reply confirms the preceding keep-alive. `None` if the lock is taken.
    async fn create_leader(&self, name: &str, held: &Held, time_limit: Duration) -> Result<Option<bool>, CallError> {
        let key = self.keys.key("leader");
        let txn = Txn::new()
            .when([Compare::create_revision(key.clone(), CompareOp::Equal, 0)])
            .and_then([TxnOp::put(key.clone(), name, Some(PutOptions::new().with_lease(held.id)))])
            .or_else([TxnOp::get(key, None)]);
        let reply = self.txn(Retries::UntilTimeout, time_limit, txn).await?;
        // An earlier attempt whose response was lost may have created the key.
        let found = || found(&reply.response);
        let ours = reply.response.succeeded()
            || found().is_some_and(|kv| kv.value() == name.as_bytes() && kv.lease() == held.id);
        Ok(ours.then(|| held.is_proven_by(&reply)))
    }

    /// Binds this version of the key to our lease. Returns `false` if the key has changed. Without the version check, a
    /// late request could bind the key to an old lease that expires before the one that the primary relies on.
    async fn rebind_leader(
        &self,
        name: &str,
        version: i64,
        held: &Held,
        time_limit: Duration,
    ) -> Result<bool, CallError> {
        let key = self.keys.key("leader");
        let txn = Txn::new()
            .when([Compare::mod_revision(key.clone(), CompareOp::Equal, version)])
            .and_then([TxnOp::put(key, name, Some(PutOptions::new().with_lease(held.id)))]);
        Ok(self.txn(Retries::UntilTimeout, time_limit, txn).await?.response.succeeded())
    }

    /// Reads the lock holder, and returns whether the reply confirms the preceding keep-alive.
    async fn look(&self, name: &str, held: &Held, time_limit: Duration) -> Result<(Holder, bool), DcsError> {
        // The keep-alive may have been applied.
        let reply = self.read_lock(Retries::UntilTimeout, time_limit).await.map_err(|error| match error {
            DcsError::Unreachable(text) => DcsError::Unknown(text),
            other => other,
        })?;
        Ok((holder_of(reply.response.kvs().first(), name, held.id), held.is_proven_by(&reply)))
    }

    pub(super) async fn read_lock(
        &self,
        retries: Retries,
        time_limit: Duration,
    ) -> Result<Reply<GetResponse>, DcsError> {
        let key = self.keys.key("leader");
        let request = |mut client: Client| {
            let key = key.clone();
            async move { client.get(key, None).await }
        };
        self.caller.call(Effect::Read, retries, time_limit, request).await.map_err(plain)
    }
}

fn holder_of(kv: Option<&KeyValue>, name: &str, lease: i64) -> Holder {
    match kv {
        None => Holder::Unbound(0),
        Some(kv) if kv.value() != name.as_bytes() => Holder::Other(String::from_utf8_lossy(kv.value()).into_owned()),
        Some(kv) if kv.lease() == lease => Holder::Us,
        Some(kv) => Holder::Unbound(kv.mod_revision()),
    }
}

/// The key that the "or else" branch of a transaction read.
pub(super) fn found(response: &TxnResponse) -> Option<KeyValue> {
    response.op_responses().into_iter().find_map(|r| match r {
        TxnOpResponse::Get(mut get) => get.take_kvs().into_iter().next(),
        _ => None,
    })
}

/// Maps a failure that occurred before the actual write was sent.
pub(super) fn not_done(error: DcsError) -> DcsError {
    match error {
        DcsError::Unknown(text) => DcsError::Unreachable(text),
        other => other,
    }
}

pub(super) fn plain(error: CallError) -> DcsError {
    match error {
        CallError::LeaseNotFound => DcsError::Unreachable("Our lease disappeared from Etcd".to_owned()),
        CallError::Dcs(error) => error,
    }
}
