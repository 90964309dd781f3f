//! The part of a checkup about logins, commits and installed versions.

use crate::config::settings::Postgresql;
use crate::postgres::connection::session::{Session, literal};
use crate::postgres::connection::sql_error::SqlError;
use crate::postgres::instance::Instance;
use crate::postgres::provision::password;
use crate::reports::{ServiceCheckup, Versions};
use crate::types::PgVersion;
use std::path::Path;
use std::time::Duration;

const UNIT: &str = "/etc/systemd/system/patroni.service";
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(2);
const STALL_PAUSE: Duration = Duration::from_millis(500);

/// Before 12, WAL senders count against `max_connections`.
const CONNECTIONS: &str = "SELECT pg_catalog.count(*) - 1, \
        (SELECT pg_catalog.sum(CASE name WHEN 'max_connections' THEN setting::int ELSE -setting::int END) \
        FROM pg_catalog.pg_settings \
        WHERE name IN ('max_connections', 'superuser_reserved_connections', 'reserved_connections')) \
    FROM pg_catalog.pg_stat_activity WHERE backend_type = 'client backend' \
        OR backend_type = 'walsender' AND pg_catalog.current_setting('server_version_num')::int < 120000";
/// A limit of 0 forbids logins on purpose, and on the primary too.
const REACHED_LIMITS: &str = "WITH clients AS (SELECT usesysid, datid FROM pg_catalog.pg_stat_activity \
        WHERE backend_type = 'client backend' AND pid <> pg_catalog.pg_backend_pid()) \
    SELECT pg_catalog.concat('role ', rolname) FROM pg_catalog.pg_roles r WHERE rolconnlimit > 0 AND NOT rolsuper \
        AND rolconnlimit <= (SELECT pg_catalog.count(*) FROM clients WHERE usesysid = r.oid) \
    UNION SELECT pg_catalog.concat('database ', datname) FROM pg_catalog.pg_database d WHERE datconnlimit > 0 \
        AND datconnlimit <= (SELECT pg_catalog.count(*) FROM clients WHERE datid = d.oid) ORDER BY 1";
/// ALTER ROLE and ALTER DATABASE store a value as it was spelled.
const ASYNCHRONOUS_DEFAULTS: &str = "SELECT CASE WHEN setrole = 0 AND setdatabase = 0 THEN 'all roles' ELSE \
        pg_catalog.concat_ws(' in ', 'role ' || rolname::text, 'database ' || datname::text) END \
    FROM pg_catalog.pg_db_role_setting LEFT JOIN pg_catalog.pg_roles r ON r.oid = setrole \
        LEFT JOIN pg_catalog.pg_database d ON d.oid = setdatabase, pg_catalog.unnest(setconfig) setting \
    WHERE setting ~* '^synchronous_commit=(off|local|false|no|0)$' ORDER BY 1";
/// The oldest statement that waits for a standby, with the standbys' positions; null if there is none.
const WAITING: &str = "SELECT pg_catalog.min(query_start)::text || \
        (SELECT COALESCE(pg_catalog.sum((write_lsn - '0/0') + (replay_lsn - '0/0')), 0)::text \
        FROM pg_catalog.pg_stat_replication WHERE sync_state IN ('sync', 'quorum')) \
    FROM pg_catalog.pg_stat_activity WHERE wait_event = 'SyncRep' AND query_start < pg_catalog.now() - interval '10 s'";

/// The other sessions, and how many there may be without the reserved ones. PostgreSQL 10 and later.
///
/// # Errors
/// The query fails.
pub async fn connections(session: &Session) -> Result<Option<(u32, u32)>, SqlError> {
    Ok(session.query(CONNECTIONS).await?.first().and_then(|row| row.parse(0).zip(row.parse(1))))
}

/// PostgreSQL 10 and later.
pub(super) async fn look(session: &Session, postgresql: &Postgresql) -> Result<ServiceCheckup, SqlError> {
    let connections = connections(session).await?;
    let waiting =
        async || Ok::<_, SqlError>(session.query(WAITING).await?.first().and_then(|row| row.parse::<String>(0)));
    let mut commits_stall = false;
    // A long statement may only just have reached its commit.
    if let Some(before) = waiting().await? {
        tokio::time::sleep(STALL_PAUSE).await;
        commits_stall = waiting().await? == Some(before);
    }
    let restart_seconds = tokio::task::spawn_blocking(|| restart_seconds(Path::new(UNIT))).await.unwrap_or_default();
    let changed_passwords = changed_passwords(session, postgresql).await?;
    let authid_grant = authid_grant(session, postgresql).await?;
    let reached_limits = session.query(REACHED_LIMITS).await?.iter().filter_map(|row| row.parse(0)).collect();
    let defaults = session.query(ASYNCHRONOUS_DEFAULTS).await?;
    Ok(ServiceCheckup {
        asynchronous_defaults: defaults.iter().filter_map(|row| row.parse(0)).collect(),
        connections,
        commits_stall,
        restart_seconds,
        changed_passwords,
        authid_grant,
        reached_limits,
        ..ServiceCheckup::default()
    })
}

async fn authid_grant(session: &Session, postgresql: &Postgresql) -> Result<Option<(String, String)>, SqlError> {
    let Some(role) = postgresql.rewind.as_ref().and_then(|user| user.username.as_deref()) else { return Ok(None) };
    let sql = format!(
        "SELECT pg_catalog.quote_ident(rolname) FROM pg_catalog.pg_class c, pg_catalog.aclexplode(relacl), \
         pg_catalog.pg_roles r WHERE c.oid = 'pg_catalog.pg_authid'::pg_catalog.regclass AND grantee = r.oid \
         AND privilege_type = 'SELECT' AND NOT rolsuper AND rolname = {}",
        literal(role)
    );
    Ok(session.query(&sql).await?.first().and_then(|row| Some((row.parse(0)?, postgresql.database.clone()))))
}

/// Open connections and `peer` logins outlast a changed password, so only its hash shows the change.
async fn changed_passwords(session: &Session, postgresql: &Postgresql) -> Result<Vec<String>, SqlError> {
    let Postgresql { superuser, replication, rewind, .. } = postgresql;
    let rewind = rewind.as_ref().map(|user| ("rewind", user));
    let mut changed = Vec::new();
    for (key, user) in [("superuser", superuser), ("replication", replication)].into_iter().chain(rewind) {
        let Some((role, secret)) = user.username.clone().zip(user.password.clone()) else { continue };
        let sql = format!(
            "SELECT rolpassword FROM pg_catalog.pg_authid WHERE rolname = {} AND NOT pg_catalog.pg_is_in_recovery()",
            literal(&role)
        );
        let Some(stored) = session.query(&sql).await?.first().and_then(|row| row.parse::<String>(0)) else { continue };
        let comparison = tokio::task::spawn_blocking(move || password::matches(&role, secret.reveal(), &stored));
        if matches!(comparison.await, Ok(Some(false))) {
            changed.push(key.to_owned());
        }
    }
    Ok(changed)
}

/// The last setting in a unit and its drop-ins. `None` unless it is in whole seconds.
fn restart_seconds(unit: &Path) -> Option<u64> {
    let entries = std::fs::read_dir(unit.with_extension("service.d")).into_iter().flatten().flatten();
    let mut files: Vec<_> = entries.map(|it| it.path()).filter(|it| it.extension() == Some("conf".as_ref())).collect();
    files.sort();
    files.insert(0, unit.to_owned());
    let text = files.iter().flat_map(std::fs::read_to_string).collect::<Vec<_>>().join("\n");
    let value = text.lines().rev().find_map(|line| line.trim().strip_prefix("RestartSec="))?;
    value.trim_end_matches('s').parse().ok()
}

pub(super) async fn versions(instance: &Instance) -> Versions {
    let server = output(&instance.bin("postgres"), "--version").await;
    Versions {
        installed_server: server.and_then(|text| PgVersion::from_full(text.split_once(") ")?.1)),
        running_agent: Some(crate::OWN_VERSION.to_owned()),
        installed_agent: installed_agent().await,
    }
}

async fn installed_agent() -> Option<String> {
    let running = std::fs::read_link("/proc/self/exe").ok()?;
    let replaced = Path::new(running.to_str()?.strip_suffix(" (deleted)")?);
    Some(output(replaced, "--build-version").await?.split_whitespace().nth(1)?.to_owned())
}

async fn output(program: &Path, option: &str) -> Option<String> {
    let output = crate::sys::output(tokio::process::Command::new(program).arg(option), PROGRAM_TIMEOUT).await.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
