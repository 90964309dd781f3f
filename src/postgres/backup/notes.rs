//! The agent's own small files in a stanza. They are archived like history files, so they are encrypted, a later one
//! replaces an earlier one, and pgBackRest's expiry ignores them. Only the leader writes them.

use super::config_file::write_private;
use super::failure;
use super::output::Stanza;
use super::pgbackrest::Repository;
use crate::clock::Clock;
use crate::postgres::PgError;
use crate::postgres::process::program::pause;
use std::time::Duration;

const SIGN_OF_LIFE: &str = "patroni.leader";
pub const SIGN_INTERVAL: Duration = Duration::from_secs(30);
/// One sign may be missed.
const SILENCE: Duration = Duration::from_secs(70);
const POLL: Duration = Duration::from_secs(5);
/// No working cluster has a clock that is this far behind, so a sign of this age needs no wait.
const OLD_SECONDS: i64 = 3600;

pub(super) async fn read(repository: &Repository, stanza: &Stanza, name: &str) -> Result<Option<String>, PgError> {
    if repository.files(&stanza.archive, &format!("^{name}$")).await?.is_empty() {
        return Ok(None);
    }
    repository.read(&format!("{}/{name}", stanza.archive)).await.map(Some)
}

pub(super) async fn write(repository: &Repository, name: &str, text: String) -> Result<(), PgError> {
    let path = repository.config_file.with_file_name(name);
    write_private(path.clone(), text).await?;
    repository.push(&path).await
}

/// On the leader: shows that a cluster uses this stanza.
pub async fn leave_sign_of_life(repository: &Repository, member: &str, clock: &Clock) -> Result<(), PgError> {
    write(repository, SIGN_OF_LIFE, format!("{} {member}\n", clock.wall().as_second())).await
}

/// Fails if a leader still leaves signs of life in the stanza.
pub(super) async fn require_silence(repository: &Repository, clock: &Clock) -> Result<(), PgError> {
    let Some(stanza) = repository.read_stanza().await? else { return Ok(()) };
    let (Some(first), began) = (read(repository, &stanza, SIGN_OF_LIFE).await?, clock.mono()) else { return Ok(()) };
    let written_at = first.split(' ').next().and_then(|text| text.parse::<i64>().ok());
    if written_at.is_some_and(|at| clock.wall().as_second().saturating_sub(at) > OLD_SECONDS) {
        return Ok(());
    }
    tracing::info!("Watching {} for {} s, to make sure that its cluster is gone", repository.place, SILENCE.as_secs());
    while clock.mono().since(began) < SILENCE {
        pause(POLL, &repository.cancel).await?;
        if let Some(sign) = read(repository, &stanza, SIGN_OF_LIFE).await?.filter(|sign| *sign != first) {
            return failure(format!(
                "the leader {} of a running cluster still writes to {}, and its next restore would return this cluster's \
                 data. For a drill or a copy, use repo and stanza instead of continue, and another backup.stanza. To \
                 replace that cluster, stop it first, or set from_backup.force",
                sign.split_once(' ').unwrap_or_default().1.trim().escape_debug(),
                repository.place
            ));
        }
    }
    Ok(())
}
