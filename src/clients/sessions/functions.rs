//! Detects that a function which a session may have called is no longer in the catalog.
//!
//! Each session reads only the row versions of `pg_proc`. GRANT changes those too, so a hash of the bodies decides if
//! they differ. That hash is expensive, and is computed once for all sessions that see the same row versions.

use super::backend::{Backend, Failure};
use super::protocol::startup::Startup;
use super::state::catalog_batch;
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use tokio::sync::OnceCell;

const MOST_HASHES: usize = 4096;
const HIGHEST_OID: &[u8] = b"4294967295";

/// Temporary functions come and go with other sessions.
const FUNCTIONS: &str =
    "pg_proc WHERE oid >= 16384 AND pronamespace NOT IN (SELECT oid FROM pg_namespace WHERE nspname ~ '^pg_temp_')";
/// Identifies the row versions of the functions up to the OID `$1`.
const VERSIONS: &str = "concat_ws(' ', max(oid) FILTER (WHERE oid <= $1), count(*) FILTER (WHERE oid <= $1),
    sum(xmin::text::bigint) FILTER (WHERE oid <= $1))";

/// The functions of a database at one time.
pub struct Functions {
    highest_oid: Vec<u8>,
    versions: Vec<u8>,
    /// These statistics cover functions that are created later too, but arrive some seconds late.
    deleted: Vec<u8>,
    updated: Vec<u8>,
    hash: Hash,
}

/// A hash of the functions that may set a setting. `None` if unknown.
type Hash = Option<Vec<u8>>;
/// The database, the user and the row versions. One user's session does not read for another's.
type Key = (String, String, Vec<u8>);

#[derive(Default)]
pub struct Hashes(RefCell<HashMap<Key, Rc<OnceCell<Hash>>>>);

impl Hashes {
    /// `None` if the catalog is unreadable.
    pub async fn at_login(&self, backend: &mut Backend, startup: &Startup) -> Result<Option<Functions>, Failure> {
        let Some(now) = without_hash(backend, HIGHEST_OID).await? else { return Ok(None) };
        let hash = self.get(backend, startup, &now.versions, &now.highest_oid).await?;
        Ok(Some(Functions { hash, ..now }))
    }

    /// Whether it is certain that no function was dropped since the login, and none that may set a setting was replaced.
    pub async fn are_unchanged(
        &self,
        backend: &mut Backend,
        startup: &Startup,
        at_login: Option<&Functions>,
    ) -> Result<bool, Failure> {
        let Some(before) = at_login else { return Ok(false) };
        let Some(now) = without_hash(backend, &before.highest_oid).await? else { return Ok(false) };
        // The hash omits functions that were created after the login, so any update may have replaced one of those.
        if now.deleted != before.deleted || now.highest_oid != before.highest_oid && now.updated != before.updated {
            return Ok(false);
        }
        if now.versions == before.versions {
            return Ok(true);
        }
        Ok(before.hash.is_some()
            && self.get(backend, startup, &now.versions, &before.highest_oid).await? == before.hash)
    }

    /// An unknown hash is kept too, or each login would wait for the same timeout.
    async fn get(&self, backend: &mut Backend, who: &Startup, versions: &[u8], up_to: &[u8]) -> Result<Hash, Failure> {
        if self.0.borrow().len() > MOST_HASHES {
            self.0.take();
        }
        let key = (who.database.clone(), who.user.clone(), versions.to_vec());
        let cell = Rc::clone(self.0.borrow_mut().entry(key).or_default());
        cell.get_or_try_init(|| hash(backend, versions, up_to)).await.cloned()
    }
}

async fn without_hash(backend: &mut Backend, up_to: &[u8]) -> Result<Option<Functions>, Failure> {
    let sql = format!(
        "SELECT coalesce(max(oid), 0), {VERSIONS}, pg_stat_get_tuples_deleted('pg_proc'::regclass),
        pg_stat_get_tuples_updated('pg_proc'::regclass) FROM {FUNCTIONS}"
    );
    let Some([highest_oid, versions, deleted, updated]) = row(backend, sql, up_to).await? else { return Ok(None) };
    Ok(Some(Functions { highest_oid, versions, deleted, updated, hash: None }))
}

async fn hash(backend: &mut Backend, versions: &[u8], up_to: &[u8]) -> Result<Hash, Failure> {
    let source = format!("concat(prosrc, proargdefaults{})", if backend.version >= 14 { ", prosqlbody" } else { "" });
    let sql = format!(
        "SELECT {VERSIONS}, sum(hashtextextended(concat({source}, proconfig), 0))
            FILTER (WHERE oid <= $1 AND ({source} ~ '[sS][eE][tT]' OR proconfig IS NOT NULL)) FROM {FUNCTIONS}"
    );
    Ok(row(backend, sql, up_to).await?.and_then(|[seen, hash]| (seen == versions).then_some(hash)))
}

/// `None` if the statement fails.
async fn row<const N: usize>(backend: &mut Backend, sql: String, oid: &[u8]) -> Result<Option<[Vec<u8>; N]>, Failure> {
    let mut batch = catalog_batch(backend);
    batch.run(sql, &[oid]);
    match backend.run(batch).await {
        Err(Failure::Statement(_)) => Ok(None),
        results => Ok(results?.rows.pop().and_then(|row| row.try_into().ok())),
    }
}
