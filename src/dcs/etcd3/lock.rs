//! The leader key: acquire, renew, release (DCS-17 to DCS-19).

use super::Etcd3Store;
use super::caller::{CallError, Reply};
use super::session::{Held, KeepAlive};
use crate::cluster::Revision;
use crate::dcs::failover::{Effect, Patience};
use crate::dcs::key_value::{Release, held_by, not_acquired};
use crate::dcs::{DcsError, Lease, countdown};
use etcd_client::{
    Client, Compare, CompareOp, GetResponse, KeyValue, PutOptions, Txn, TxnOp, TxnOpResponse, TxnResponse,
};
use std::time::Duration;

/// More turns than this in one operation means that the store does not come to rest.
const TURNS: usize = 3;

/// What a look at the leader key showed.
enum Holder {
    /// Our name, bound to our lease.
    Us,
    /// Our name, bound to another lease, in this version of the key. Version 0: there is no key.
    Unbound(i64),
    Other(String),
}

impl Etcd3Store {
    pub(super) async fn acquire_lock(&self, name: &str, budget: Duration) -> Result<Lease, DcsError> {
        let left = countdown(self.caller.clock(), budget);
        for _ in 0..TURNS {
            // Nothing is written before the lease is there.
            let held = self.session.ensure(&self.caller, KeepAlive::Always, left()).await.map_err(not_done)?;
            match self.create_leader(name, &held, left()).await {
                Ok(Some(true)) => return Ok(held.lease()),
                // The lock is ours, but until when?
                Ok(Some(false)) => return self.renew_lock(name, left()).await,
                Ok(None) => return Err(not_acquired()),
                Err(CallError::LeaseNotFound) => {
                    tracing::error!("Our lease disappeared from Etcd. Will try to get a new one and retry attempt");
                    self.session.lost(held.id);
                }
                Err(CallError::Dcs(error)) => return Err(error),
            }
        }
        Err(DcsError::Unreachable("Our lease disappeared from Etcd again and again".to_owned()))
    }

    /// A keep-alive is answered by whoever believes to lead the etcd cluster. It counts only when the same node, still in
    /// the same raft term, then reads the leader key with the consent of a majority: a leader that was voted out
    /// cannot promise anything.
    pub(super) async fn renew_lock(&self, name: &str, budget: Duration) -> Result<Lease, DcsError> {
        let left = countdown(self.caller.clock(), budget);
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
        Err(DcsError::Unknown("Etcd changes its leader: the renewal is not certain".to_owned()))
    }

    pub(super) async fn release_lock(
        &self,
        name: &str,
        version: Revision,
        budget: Duration,
    ) -> Result<Release, DcsError> {
        let key = self.keys.key("leader");
        let version = i64::try_from(version.0).unwrap_or(0);
        let txn = Txn::new()
            .when([
                Compare::value(key.clone(), CompareOp::Equal, name),
                Compare::mod_revision(key.clone(), CompareOp::Equal, version),
            ])
            .and_then([TxnOp::delete(key, None)]);
        let reply = self.txn(Patience::OneRound, budget, txn).await.map_err(plain)?;
        Ok(match (reply.response.succeeded(), reply.perhaps_done_before) {
            (true, _) => Release::Done,
            (false, true) => Release::PerhapsDone,
            (false, false) => Release::NotFound,
        })
    }

    /// Creates the key; says whether that proves the keep-alive before it. `None`: somebody holds the lock.
    async fn create_leader(&self, name: &str, held: &Held, budget: Duration) -> Result<Option<bool>, CallError> {
        let key = self.keys.key("leader");
        let txn = Txn::new()
            .when([Compare::create_revision(key.clone(), CompareOp::Equal, 0)])
            .and_then([TxnOp::put(key.clone(), name, Some(PutOptions::new().with_lease(held.id)))])
            .or_else([TxnOp::get(key, None)]);
        let reply = self.txn(Patience::Budget, budget, txn).await?;
        // An earlier try, whose answer was lost, may have been the one that created it.
        let found = || found(&reply.response);
        let ours = reply.response.succeeded()
            || found().is_some_and(|kv| kv.value() == name.as_bytes() && kv.lease() == held.id);
        Ok(ours.then(|| held.is_proven_by(&reply)))
    }

    /// Binds this version of the key to our lease. `false`: the key has changed. Without the version a request that arrives late
    /// could bind the key to a former lease, which ends sooner than the one that the primary relies on.
    async fn rebind_leader(&self, name: &str, version: i64, held: &Held, budget: Duration) -> Result<bool, CallError> {
        let key = self.keys.key("leader");
        let txn = Txn::new()
            .when([Compare::mod_revision(key.clone(), CompareOp::Equal, version)])
            .and_then([TxnOp::put(key, name, Some(PutOptions::new().with_lease(held.id)))]);
        Ok(self.txn(Patience::Budget, budget, txn).await?.response.succeeded())
    }

    /// Who holds the lock, and whether that proves the keep-alive before it.
    async fn look(&self, name: &str, held: &Held, budget: Duration) -> Result<(Holder, bool), DcsError> {
        // The keep-alive was perhaps heard.
        let reply = self.read_lock(Patience::Budget, budget).await.map_err(|error| match error {
            DcsError::Unreachable(text) => DcsError::Unknown(text),
            other => other,
        })?;
        Ok((holder_of(reply.response.kvs().first(), name, held.id), held.is_proven_by(&reply)))
    }

    pub(super) async fn read_lock(&self, patience: Patience, budget: Duration) -> Result<Reply<GetResponse>, DcsError> {
        let key = self.keys.key("leader");
        let request = |mut client: Client| {
            let key = key.clone();
            async move { client.get(key, None).await }
        };
        self.caller.call(Effect::Read, patience, budget, request).await.map_err(plain)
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

/// A failure before the write that matters.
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
