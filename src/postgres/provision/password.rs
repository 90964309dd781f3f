//! Sets the password of a role, so that it appears neither in the server log nor in a statistics view.

use crate::postgres::connection::session::{Session, identifier, literal};
use crate::postgres::connection::sql_error::{SqlError, Stage};
use crate::types::digest::sha256;
use base64::prelude::{BASE64_STANDARD, Engine};
use openssl::{hash::MessageDigest, pkey::PKey, sign::Signer};
use postgres_protocol::password::{md5, scram_sha_256};
use std::time::Duration;

/// The disk may be busy, and the commit may wait for a standby.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The join omits the parameters of other versions, and of libraries that are not loaded.
const DISABLE_LOGGING: &str = "SELECT pg_catalog.set_config(name, value, false) FROM (VALUES \
    ('log_statement', 'none'), ('log_min_duration_statement', '-1'), ('log_min_duration_sample', '-1'), \
    ('log_transaction_sample_rate', '0'), ('log_min_error_statement', 'panic'), ('track_activities', 'off'), \
    ('pg_stat_statements.track', 'none'), ('pg_stat_statements.track_utility', 'off'), ('pgaudit.log', 'none')\
    ) AS wanted (name, value) JOIN pg_catalog.pg_settings USING (name)";

const METHOD: &str = "SELECT pg_catalog.current_setting('password_encryption'), \
    (SELECT setting FROM pg_catalog.pg_settings WHERE name = 'scram_iterations')";
const DEFAULT_ITERATIONS: usize = 4096;
/// Limits the CPU time of a comparison.
const MAX_COMPARED_ITERATIONS: usize = 100_000;

/// The `synchronous_commit` of a change.
#[derive(Clone, Copy, Debug)]
pub enum Commit {
    /// For a new or restored server, whose synchronous standbys do not exist yet.
    Local,
    Synchronous,
}

/// Takes a password or an existing hash. The server receives the password itself only if a hash does not serve.
pub async fn set(session: &Session, role: &str, password: &str, commit: Commit) -> Result<(), SqlError> {
    let rows = session.query_within(METHOD, TIMEOUT).await?;
    let method = rows.first().and_then(|row| row.text(0)).unwrap_or_default();
    let iterations = rows.first().and_then(|row| row.parse(1)).unwrap_or(DEFAULT_ITERATIONS);
    let send = async |text: &str| alter_role(session, role, &format!("PASSWORD {}", literal(text)), commit).await;
    let hash = hashed(role, password, method, iterations);
    match send(&hash).await {
        Err(error) if hash != password && is_from_password_check(&error) => {
            session.query_within("ROLLBACK", TIMEOUT).await?;
            send(password).await
        }
        result => result,
    }
}

/// An extension that checks the strength of passwords may refuse a hash. ALTER ROLE itself does not fail with these
/// classes of SQLSTATE.
fn is_from_password_check(error: &SqlError) -> bool {
    let code = error.code.as_deref().unwrap_or_default();
    error.stage == Stage::Statement && ["0A", "22", "28", "P0"].iter().any(|class| code.starts_with(class))
}

/// Runs ALTER ROLE with options that may contain a hash. The session is not logged or tracked afterwards.
pub async fn alter_role(session: &Session, role: &str, options: &str, commit: Commit) -> Result<(), SqlError> {
    session.query_within(DISABLE_LOGGING, TIMEOUT).await?;
    let level = match commit {
        Commit::Local => "local",
        Commit::Synchronous => "on",
    };
    let sql =
        format!("BEGIN; SET LOCAL synchronous_commit = {level}; ALTER ROLE {} {options}; COMMIT", identifier(role));
    session.query_within(&sql, TIMEOUT).await.map(drop)
}

fn hashed(role: &str, password: &str, method: &str, iterations: usize) -> String {
    match method {
        // PostgreSQL removes the password if it is empty.
        _ if password.is_empty() || is_hash(password) => password.to_owned(),
        "scram-sha-256" if iterations == DEFAULT_ITERATIONS => scram_sha_256(password.as_bytes()),
        "scram-sha-256" => scram(password, iterations).unwrap_or_else(|| password.to_owned()),
        // Before version 10 the parameter is a boolean, and MD5 is the only method.
        _ => md5(password.as_bytes(), role),
    }
}

/// The driver's function has a fixed number of iterations. `None` for a password that the server must normalize.
fn scram(password: &str, iterations: usize) -> Option<String> {
    let mut salt = [0; 16];
    openssl::rand::rand_bytes(&mut salt).ok()?;
    salted_scram(password, &salt, iterations)
}

/// Whether `stored`, a value of `rolpassword`, is a hash of this password. `None` if they cannot be compared.
#[must_use]
pub fn matches(role: &str, password: &str, stored: &str) -> Option<bool> {
    if password.is_empty() || is_hash(password) || !is_hash(stored) {
        return None;
    }
    let Some(rest) = stored.strip_prefix("SCRAM-SHA-256$") else {
        return Some(md5(password.as_bytes(), role) == stored);
    };
    let (iterations, salt) = rest.split_once('$')?.0.split_once(':')?;
    let iterations = iterations.parse::<usize>().ok().filter(|count| *count <= MAX_COMPARED_ITERATIONS)?;
    Some(salted_scram(password, &BASE64_STANDARD.decode(salt).ok()?, iterations)? == stored)
}

fn salted_scram(password: &str, salt: &[u8], iterations: usize) -> Option<String> {
    if !password.is_ascii() {
        return None;
    }
    let (mut salted, digest) = ([0; 32], MessageDigest::sha256());
    openssl::pkcs5::pbkdf2_hmac(password.as_bytes(), salt, iterations, digest, &mut salted).ok()?;
    let key = PKey::hmac(&salted).ok()?;
    let sign = |text: &[u8]| Signer::new(digest, &key).ok()?.sign_oneshot_to_vec(text).ok();
    let parts = [salt.to_vec(), sha256(&sign(b"Client Key")?).to_vec(), sign(b"Server Key")?];
    let [salt, stored, server] = parts.map(|bytes| BASE64_STANDARD.encode(bytes));
    Some(format!("SCRAM-SHA-256${iterations}:{salt}${stored}:{server}"))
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
    fn a_password_is_compared_with_either_kind_of_hash() {
        for stored in [md5(b"secret", "app"), scram_sha_256(b"secret"), scram("secret", 10).unwrap()] {
            assert_eq!(matches("app", "secret", &stored), Some(true));
            assert_eq!(matches("app", "other", &stored), Some(false));
            assert_eq!(matches("app", &stored, &stored), None);
        }
        assert_eq!(matches("app", "secret", &scram_sha_256(b"secret").replace("$4096:", "$2000000000:")), None);
    }

    #[test]
    fn a_hash_is_kept_and_a_password_that_resembles_one_is_hashed() {
        for method in ["md5", "on", "scram-sha-256"] {
            for hash in [md5(b"secret", "app"), scram_sha_256(b"secret")] {
                assert_eq!(hashed("app", &hash, method, 4096), hash);
            }
            for password in ["secret", "md5secret", "SCRAM-SHA-256$secret"] {
                let hash = hashed("app", password, method, 4096);
                assert!(is_hash(&hash) && hash.starts_with("md5") == (method != "scram-sha-256"), "{hash}");
            }
        }
    }
}
