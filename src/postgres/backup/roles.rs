//! Keeps a restore from bringing back passwords and logins that have been withdrawn since its target.

use super::{QUERY_TIMEOUT, failure};
use crate::cluster::Upstream;
use crate::postgres::PgError;
use crate::postgres::connection::local;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::replication::member_connection;
use crate::postgres::connection::session::Session;
use crate::postgres::instance::Instance;
use crate::postgres::provision::password::{self, Commit, alter_role};
use crate::postgres::provision::users;
use std::collections::BTreeMap;
use std::time::Duration;

/// Each role, with the options of ALTER ROLE that decide whether it can log in.
const LOGINS: &str = "SELECT rolname, pg_catalog.format('%sLOGIN PASSWORD %L VALID UNTIL %L', \
    CASE WHEN NOT rolcanlogin THEN 'NO' END, rolpassword, \
    pg_catalog.to_json(COALESCE(rolvaliduntil, 'infinity')) #>> '{}') FROM pg_catalog.pg_authid WHERE rolname !~ '^pg_'";

const CATCH_UP_POLL: Duration = Duration::from_millis(100);
const CATCH_UP_ROUNDS: u32 = 300;

/// The primary or, if its `pg_hba.conf` refuses the superuser, the local server once it has caught up.
async fn current_server(instance: &Instance, primary: Option<&Upstream>) -> Result<Option<Session>, PgError> {
    let options = SessionOptions::unlimited();
    let Some(primary) = primary.filter(|it| it.name != instance.settings().name) else {
        let local = local::open(instance, &options).await;
        return Ok(if primary.is_some() { Some(local?) } else { local.ok() });
    };
    if let Ok(session) = Session::open(&member_connection(instance, primary, &instance.superuser()), &options).await {
        return Ok(Some(session));
    }
    let end = crate::postgres::connection::replication::sender_wal(instance, primary).await?.lsn;
    let (session, sql) =
        (local::open(instance, &options).await?, format!("SELECT pg_catalog.pg_last_wal_replay_lsn() >= '{end}'"));
    for _ in 0..CATCH_UP_ROUNDS {
        if session.query(&sql).await?.first().is_some_and(|row| row.flag(0)) {
            return Ok(Some(session));
        }
        tokio::time::sleep(CATCH_UP_POLL).await;
    }
    failure("this standby lags behind, so the current passwords are unknown; let it catch up, or use --member")
}

async fn logins(session: &Session) -> Result<BTreeMap<String, String>, PgError> {
    let rows = session.query_within(LOGINS, QUERY_TIMEOUT).await?;
    Ok(rows.iter().filter_map(|row| Some((row.text(0)?.to_owned(), row.text(1)?.to_owned()))).collect())
}

/// Returns the warnings. A rollback is meant to bring back the roles that the restore has discarded.
pub(super) async fn carry_over(
    instance: &Instance,
    primary: Option<&Upstream>,
    restored: &Session,
    is_rollback: bool,
) -> Result<Vec<String>, PgError> {
    let (superuser, rewind) = (instance.superuser(), instance.rewind_user());
    users::create_in_copy(restored, &instance.replication_user(), Some(&rewind).filter(|it| **it != superuser)).await?;
    let Some(live) = current_server(instance, primary).await? else {
        if let Some((name, secret)) = superuser.username.zip(superuser.password) {
            password::set(restored, &name, secret.reveal(), Commit::Local).await?;
        }
        let text = "no server was running, so roles other than the agent's have the passwords and rights to log in that \
            are in the restored data; review them";
        return Ok(vec![text.to_owned()]);
    };
    let (current, mut disabled) = (logins(&live).await?, Vec::new());
    for (role, options) in logins(restored).await? {
        match current.get(&role) {
            Some(wanted) if *wanted != options => alter_role(restored, &role, wanted, Commit::Local).await?,
            None if options.starts_with("LOGIN") && !is_rollback => {
                alter_role(restored, &role, "NOLOGIN", Commit::Local).await?;
                disabled.push(role);
            }
            _ => {}
        }
    }
    let text = "roles that were dropped after the target cannot log in until you run ALTER ROLE ... LOGIN";
    Ok((!disabled.is_empty()).then(|| format!("{text}: {}", disabled.join(", "))).into_iter().collect())
}
