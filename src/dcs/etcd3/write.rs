//! Conditional and unconditional writes.

use super::Etcd3Store;
use super::cache::Item;
use super::caller::{CallError, Reply};
use super::lock::{found, not_done, plain};
use super::session::KeepAlive;
use crate::cluster::Revision;
use crate::dcs::failover::{Effect, Retries};
use crate::dcs::key_value::{Expect, changed_by_other, refused_write};
use crate::dcs::{DcsError, countdown};
use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, KeyValue, PutOptions, ResponseHeader, Txn, TxnOp, TxnResponse,
};
use std::time::Duration;

impl Etcd3Store {
    pub(super) async fn txn(
        &self,
        retries: Retries,
        time_limit: Duration,
        txn: Txn,
    ) -> Result<Reply<TxnResponse>, CallError> {
        let request = |client: Client| {
            let txn = txn.clone();
            async move { client.kv_client().max_decoding_message_size(super::channel::MAX_RESPONSE).txn(txn).await }
        };
        let reply = self.caller.call(Effect::Write, retries, time_limit, request).await?;
        if reply.response.succeeded() {
            let revision = revision_of(reply.response.header());
            self.seen.lock().note_own(revision);
            self.caller.cache().note_write(revision);
        } else {
            self.caller.cache().clear();
        }
        Ok(reply)
    }

    /// Writes a key without a lease. Returns its new version.
    pub(super) async fn write(
        &self,
        name: &str,
        value: &str,
        expect: Expect,
        retries: Retries,
        time_limit: Duration,
    ) -> Result<Revision, DcsError> {
        let key = self.keys.key(name);
        let condition = match expect {
            Expect::Anything => None,
            Expect::Absent => Some(Compare::create_revision(key.clone(), CompareOp::Equal, 0)),
            Expect::Version(Revision(n)) => {
                let n = i64::try_from(n).unwrap_or(i64::MAX);
                Some(Compare::mod_revision(key.clone(), CompareOp::Equal, n))
            }
        };
        let put = TxnOp::put(key.clone(), value, None);
        // The builder requires `when` first.
        let txn = match condition {
            None => Txn::new().and_then([put]),
            Some(condition) => Txn::new().when([condition]).and_then([put]).or_else([TxnOp::get(key, None)]),
        };
        let reply = self.txn(retries, time_limit, txn).await.map_err(plain)?;
        if reply.response.succeeded() {
            return Ok(Revision(revision_of(reply.response.header())));
        }
        let present = found(&reply.response);
        let present = present.as_ref().map(|kv| (kv.value(), version(kv.mod_revision())));
        refused_write(name, value, reply.perhaps_done_before, present)
    }

    /// Deletes a key. With `expect`, only if it has that version.
    pub(super) async fn delete_key(
        &self,
        name: &str,
        expect: Option<Revision>,
        time_limit: Duration,
    ) -> Result<(), DcsError> {
        let key = self.keys.key(name);
        let delete = TxnOp::delete(key.clone(), None);
        let txn = match expect {
            None => Txn::new().and_then([delete]),
            Some(Revision(n)) => {
                let n = i64::try_from(n).unwrap_or(i64::MAX);
                let condition = Compare::mod_revision(key.clone(), CompareOp::Equal, n);
                Txn::new().when([condition]).and_then([delete]).or_else([TxnOp::get(key, None)])
            }
        };
        let reply = self.txn(Retries::UntilTimeout, time_limit, txn).await.map_err(plain)?;
        if reply.response.succeeded() || reply.perhaps_done_before && found(&reply.response).is_none() {
            return Ok(());
        }
        Err(changed_by_other(name))
    }

    pub(super) async fn delete_prefix(&self, time_limit: Duration) -> Result<(), DcsError> {
        let prefix = self.keys.prefix();
        let request = |mut client: Client| {
            let prefix = prefix.clone();
            async move { client.delete(prefix, Some(DeleteOptions::new().with_prefix())).await }
        };
        self.caller.call(Effect::Write, Retries::UntilTimeout, time_limit, request).await.map(|_| ()).map_err(plain)
    }

    /// Writes the member key, unless it already got this value under the current lease.
    pub(super) async fn write_member(
        &self,
        name: &str,
        value: &str,
        written_in: Option<u64>,
        time_limit: Duration,
    ) -> Result<u64, DcsError> {
        let left = countdown(self.caller.clock(), time_limit);
        for _ in 0..2 {
            let mode = KeepAlive::UnlessFresh;
            let held = self.session.ensure(&self.caller, mode, left()).await.map_err(not_done)?;
            let session = u64::from_ne_bytes(held.id.to_ne_bytes());
            if written_in == Some(session) {
                return Ok(session);
            }
            let lease = PutOptions::new().with_lease(held.id);
            let txn = Txn::new().and_then([TxnOp::put(self.keys.member(name), value, Some(lease))]);
            match self.txn(Retries::OneRound, left(), txn).await {
                Ok(_) => return Ok(session),
                Err(CallError::LeaseNotFound) => {
                    tracing::error!("Our lease disappeared from Etcd, can not \"touch_member\"");
                    self.session.lost(held.id);
                }
                Err(CallError::Dcs(error)) => return Err(error),
            }
        }
        Err(DcsError::Unreachable("Our lease disappeared from Etcd again".to_owned()))
    }
}

pub(super) fn item(kv: &KeyValue) -> Item {
    Item {
        key: String::from_utf8_lossy(kv.key()).into_owned(),
        value: kv.value().to_vec(),
        revision: version(kv.mod_revision()).0,
        lease: kv.lease(),
    }
}

pub(super) fn version(revision: i64) -> Revision {
    Revision(u64::try_from(revision).unwrap_or(0))
}

/// The revision of the entire etcd cluster.
pub(super) fn revision_of(header: Option<&ResponseHeader>) -> u64 {
    version(header.map_or(0, ResponseHeader::revision)).0
}
