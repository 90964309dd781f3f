//! Reads SCRAM verifiers from `pg_authid`. An outdated one admits nobody, because the server checks the key again.

use super::host::{Options, Target};
use super::protocol::scram::Verifier;
use crate::postgres::connection::conninfo::Conninfo;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::Session;
use crate::types::Mono;
use crate::types::digest::{hex, random_hex};
use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Mutex, OnceCell};

/// Until the primary is tried again. Each failed attempt is in its log.
const FALLBACK_LIFETIME: Duration = Duration::from_mins(1);
/// Waiting clients share a failure for this long.
const FAILURE_LIFETIME: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
enum Origin {
    Primary,
    Standby,
}

struct Source {
    primary: Target,
    session: Result<(Rc<Session>, Origin), String>,
    expires: Option<Mono>,
}

#[derive(Default)]
pub struct Verifiers {
    source: Mutex<Option<Source>>,
    secret: OnceCell<String>,
}

impl Verifiers {
    /// A decoy if the user does not exist, or has no valid SCRAM password.
    pub async fn get(&self, user: &str, primary: &Target, options: &Options, now: Mono) -> io::Result<Verifier> {
        let sql = format!(
            "SET LOCAL search_path = pg_catalog, pg_temp; \
             SELECT rolpassword FROM pg_authid WHERE (rolvaliduntil < now()) IS NOT TRUE \
              AND rolname = {}",
            name(user)
        );
        let rows = self.session(primary, options, now).await?.0.query(&sql).await.map_err(io::Error::other)?;
        let stored = rows.first().and_then(|row| row.text(0));
        let decoy = Verifier::decoy(self.secret.get_or_try_init(async || random_hex::<32>()).await?, user);
        Ok(stored.and_then(Verifier::parse).unwrap_or(decoy))
    }

    /// Unlike `pg_has_role`, pg_hba does not count a superuser as a member of every role.
    pub async fn roles_of(
        &self,
        user: &str,
        primary: &Target,
        options: &Options,
        now: Mono,
    ) -> io::Result<Option<BTreeSet<String>>> {
        let (session, Origin::Primary) = self.session(primary, options, now).await? else { return Ok(None) };
        let sql = format!(
            "SET LOCAL search_path = pg_catalog, pg_temp; \
             WITH RECURSIVE own(id) AS (SELECT oid FROM pg_authid WHERE rolname = {} \
              UNION SELECT roleid FROM pg_auth_members JOIN own ON member = id) \
             SELECT rolname FROM pg_authid JOIN own ON oid = id",
            name(user)
        );
        let rows = session.query(&sql).await.map_err(io::Error::other)?;
        Ok(rows.iter().map(|row| row.text(0).map(str::to_owned)).collect())
    }

    async fn session(&self, primary: &Target, options: &Options, now: Mono) -> io::Result<(Rc<Session>, Origin)> {
        let mut slot = self.source.lock().await;
        slot.take_if(|source| {
            let is_closed = source.session.as_ref().is_ok_and(|(session, _)| session.is_closed());
            is_closed || source.primary != *primary || source.expires.is_some_and(|at| now >= at)
        });
        let source = match slot.take() {
            Some(source) => source,
            None => open(primary, options, now).await,
        };
        slot.insert(source).session.clone().map_err(io::Error::other)
    }
}

fn name(user: &str) -> String {
    format!("convert_from(decode('{}', 'hex'), 'SQL_ASCII')::name", hex(user.as_bytes()))
}

/// The primary need not admit the agent from other hosts. This member's standby then has the same rows, if later.
async fn open(primary: &Target, options: &Options, now: Mono) -> Source {
    let source = |session, expires| Source { primary: primary.clone(), session, expires };
    let connect = async |conn: &Conninfo| {
        let session = Session::open(conn, &SessionOptions::short("proxy")).await?;
        session.query("SELECT 1 FROM pg_catalog.pg_authid LIMIT 0").await.map(|_| Rc::new(session))
    };
    let (mut errors, is_remote) = (String::new(), primary.name != options.member);
    for login in [&options.superuser].into_iter().chain(&options.role_reader).filter(|_| is_remote) {
        let mut remote = options.verification.clone();
        remote.extend(login.clone());
        remote.extend([("host".to_owned(), primary.host.clone()), ("port".to_owned(), primary.port.to_string())]);
        match connect(&remote).await {
            Ok(session) => return source(Ok((session, Origin::Primary)), None),
            Err(error) => errors += &format!("{error}; "),
        }
    }
    match connect(&options.superuser).await {
        Ok(session) if is_remote => source(Ok((session, Origin::Standby)), Some(now + FALLBACK_LIFETIME)),
        Ok(session) => source(Ok((session, Origin::Primary)), None),
        Err(error) => source(Err(format!("cannot read pg_authid: {errors}{error}")), Some(now + FAILURE_LIFETIME)),
    }
}
