//! The database users of a new cluster.

use super::password::{self, Commit};
use crate::config::settings::PgUser;
use crate::postgres::PgError;
use crate::postgres::connection::local;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::remote_probe::REWIND_FUNCTIONS;
use crate::postgres::connection::session::{Session, identifier, literal};
use crate::postgres::connection::sql_error::SqlError;
use crate::postgres::instance::Instance;
use std::time::Duration;
use tracing::debug;

/// All versions. `{who}` is the name as a literal, `{name}` as an identifier. The commit is local, because a new
/// cluster may wait for synchronous standbys that do not exist yet.
const CREATE_OR_ALTER: &str = "DO $patroni$
BEGIN
    SET local synchronous_commit = 'local';
    PERFORM * FROM pg_catalog.pg_authid WHERE rolname = {who};
    IF FOUND THEN
        ALTER ROLE {name} WITH {options};
    ELSE
        CREATE ROLE {name} WITH {options};
    END IF;
END;$patroni$";

/// 11 and later. Before that, only a superuser may call these functions.
const GRANT: &str = "DO $patroni$
BEGIN
    SET local synchronous_commit = 'local';
    GRANT EXECUTE ON function pg_catalog.{function} TO {name};
END;$patroni$";

/// The same without event triggers, for which versions before 17 have no parameter. It is one transaction, so no
/// failure leaves them disabled.
const GRANT_IN_COPY: &str = "DO $patroni$
DECLARE
    states jsonb := (SELECT pg_catalog.jsonb_object_agg(oid::text, evtenabled::text) FROM pg_catalog.pg_event_trigger);
BEGIN
    UPDATE pg_catalog.pg_event_trigger SET evtenabled = 'D' WHERE evtenabled <> 'D';
    GRANT EXECUTE ON function pg_catalog.{function} TO {name};
    UPDATE pg_catalog.pg_event_trigger SET evtenabled = states ->> oid::text WHERE states ->> oid::text <> 'D';
END;$patroni$";

/// Creating roles is quick, but the disk may be busy.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Sets the superuser's password, if both name and password are configured.
pub async fn set_superuser(instance: &Instance) -> Result<(), PgError> {
    let user = instance.superuser();
    if user.username.is_none() || user.password.is_none() {
        return Ok(());
    }
    let session = local::open(instance, &SessionOptions::unlimited()).await?;
    create_or_update(&session, &user, &["SUPERUSER"]).await?;
    Ok(())
}

/// Creates the replication user, and the rewind user with its privileges.
pub async fn create_others(instance: &Instance) -> Result<(), PgError> {
    let rewind = Some(instance.rewind_user()).filter(|rewind| *rewind != instance.superuser());
    Ok(create_in(
        &local::open(instance, &SessionOptions::unlimited()).await?,
        &instance.replication_user(),
        rewind.as_ref(),
    )
    .await?)
}

/// Like [`create_others`], in a superuser's session.
pub async fn create_in(session: &Session, replication: &PgUser, rewind: Option<&PgUser>) -> Result<(), SqlError> {
    create(session, replication, rewind, GRANT).await
}

/// The same in restored data that no member uses yet.
pub async fn create_in_copy(session: &Session, replication: &PgUser, rewind: Option<&PgUser>) -> Result<(), SqlError> {
    create(session, replication, rewind, GRANT_IN_COPY).await
}

async fn create(session: &Session, replication: &PgUser, rewind: Option<&PgUser>, grant: &str) -> Result<(), SqlError> {
    create_or_update(session, replication, &["REPLICATION"]).await?;
    if let Some(rewind) = rewind {
        create_or_update(session, rewind, &[]).await?;
        if let Some(name) = &rewind.username {
            for function in REWIND_FUNCTIONS {
                let sql = grant.replace("{function}", function).replace("{name}", &identifier(name));
                session.query_within(&sql, TIMEOUT).await?;
            }
        }
    }
    Ok(())
}

async fn create_or_update(session: &Session, user: &PgUser, rights: &[&str]) -> Result<(), SqlError> {
    let Some(name) = user.username.as_deref().filter(|name| !name.is_empty()) else {
        debug!("a user without a name is not created");
        return Ok(());
    };
    session.query_within(&statement(name, rights), TIMEOUT).await?;
    match user.password.as_ref().filter(|it| !it.reveal().is_empty()) {
        Some(secret) => password::set(session, name, secret.reveal(), Commit::Local).await,
        None => Ok(()),
    }
}

fn statement(name: &str, rights: &[&str]) -> String {
    let options = [rights, &["LOGIN"]].concat();
    // Substitute in one pass, so that user-supplied strings are never scanned for placeholders.
    let parts = CREATE_OR_ALTER.split('{').map(|part| match part.split_once('}') {
        Some(("who", rest)) => literal(name) + rest,
        Some(("name", rest)) => identifier(name) + rest,
        Some(("options", rest)) => options.join(" ") + rest,
        _ => part.to_owned(),
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_quoted_and_nothing_in_them_is_expanded() {
        let sql = statement("we\"{name}", &["REPLICATION"]);
        assert!(sql.contains("rolname = 'we\"{name}';"), "{sql}");
        assert!(sql.contains(r#"ALTER ROLE "we""{name}" WITH REPLICATION LOGIN;"#), "{sql}");
        assert!(sql.contains(r#"CREATE ROLE "we""{name}" WITH REPLICATION LOGIN;"#), "{sql}");
        let sql = statement("plain", &[]);
        assert!(sql.contains("CREATE ROLE \"plain\" WITH LOGIN;"), "{sql}");
    }
}
