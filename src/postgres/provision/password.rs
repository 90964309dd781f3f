//! Sets the password of a role, so that it appears neither in the server log nor in a statistics view.

use crate::postgres::connection::session::{Session, identifier, literal};
use crate::postgres::connection::sql_error::SqlError;
use postgres_protocol::password::{md5, scram_sha_256};
use std::time::Duration;

/// The disk may be busy, and the commit may wait for a standby.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The join omits the parameters of other versions, and of libraries that are not loaded.
const SILENCE: &str = "SELECT pg_catalog.set_config(name, value, false) FROM (VALUES \
    ('log_statement', 'none'), ('log_min_duration_statement', '-1'), ('log_min_duration_sample', '-1'), \
    ('log_transaction_sample_rate', '0'), ('log_min_error_statement', 'panic'), ('track_activities', 'off'), \
    ('pg_stat_statements.track', 'none'), ('pg_stat_statements.track_utility', 'off'), ('pgaudit.log', 'none')\
    ) AS wanted (name, value) JOIN pg_catalog.pg_settings USING (name)";

/// The `synchronous_commit` of a change.
#[derive(Clone, Copy, Debug)]
pub enum Commit {
    /// For a new or restored server, whose synchronous standbys do not exist yet.
    Local,
    Synchronous,
}

/// Takes a password or an existing hash. The server receives only the hash, as `password_encryption` specifies it.
pub async fn set(session: &Session, role: &str, password: &str, commit: Commit) -> Result<(), SqlError> {
    let method = session.query_within("SHOW password_encryption", TIMEOUT).await?;
    let hash = hashed(role, password, method.first().and_then(|row| row.text(0)).unwrap_or_default());
    alter_role(session, role, &format!("PASSWORD {}", literal(&hash)), commit).await
}

/// Runs ALTER ROLE with options that may contain a hash. The session is not logged or tracked afterwards.
pub async fn alter_role(session: &Session, role: &str, options: &str, commit: Commit) -> Result<(), SqlError> {
    session.query_within(SILENCE, TIMEOUT).await?;
    let level = match commit {
        Commit::Local => "local",
        Commit::Synchronous => "on",
    };
    let sql =
        format!("BEGIN; SET LOCAL synchronous_commit = {level}; ALTER ROLE {} {options}; COMMIT", identifier(role));
    session.query_within(&sql, TIMEOUT).await.map(drop)
}

fn hashed(role: &str, password: &str, method: &str) -> String {
    match method {
        // PostgreSQL removes the password if it is empty.
        _ if password.is_empty() || is_hash(password) => password.to_owned(),
        "scram-sha-256" => scram_sha_256(password.as_bytes()),
        // Before version 10 the parameter is a boolean, and MD5 is the only method.
        _ => md5(password.as_bytes(), role),
    }
}

/// `md5` with 32 hexadecimal digits, or `SCRAM-SHA-256$iterations:salt$stored key:server key`.
fn is_hash(text: &str) -> bool {
    let is_md5 = |digits: &str| digits.len() == 32 && digits.bytes().all(|c| matches!(c, b'0'..=b'9' | b'a'..=b'f'));
    let is_scram = |rest: &str| match rest.split([':', '$']).collect::<Vec<_>>()[..] {
        [iterations, _, stored, server] => {
            iterations.parse::<u32>().is_ok() && stored.len() == 44 && server.len() == 44
        }
        _ => false,
    };
    text.strip_prefix("md5").is_some_and(is_md5) || text.strip_prefix("SCRAM-SHA-256$").is_some_and(is_scram)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_kept_and_a_password_that_resembles_one_is_hashed() {
        for method in ["md5", "on", "scram-sha-256"] {
            for hash in [md5(b"secret", "app"), scram_sha_256(b"secret")] {
                assert_eq!(hashed("app", &hash, method), hash);
            }
            for password in ["secret", "md5secret", "SCRAM-SHA-256$secret"] {
                let hash = hashed("app", password, method);
                assert!(is_hash(&hash) && hash.starts_with("md5") == (method != "scram-sha-256"), "{hash}");
            }
        }
    }
}
