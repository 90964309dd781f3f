//! The rules control `synchronous_standby_names` while a synchronous mode is on, and until they release it.

use super::conf_file;
use super::parameters::{self, Parameters};
use super::places::{has_recovery_file, postgresql_conf};
use crate::cluster::SyncNames;
use crate::config::Settings;
use crate::config::settings::{STRICT_PLACEHOLDER_NAME, SynchronousMode};
use crate::postgres::connection::local::LocalConnection;
use crate::postgres::instance::Instance;
use crate::postgres::{PgError, StartAs};
use crate::types::{Lsn, PgVersion};

const NAME: &str = "synchronous_standby_names";

/// A transaction that gets an ID writes a commit record. This one must not wait for standbys.
pub(crate) const PRODUCE_WAL: &str =
    "DO $$BEGIN SET LOCAL synchronous_commit = 'off'; PERFORM pg_catalog.txid_current(); END$$";

/// A checkpoint that is its own redo point ended a shutdown or a crash recovery, when only prepared transactions can be
/// open. An age of 0 means that no transaction has got an ID since.
const COMMITS_END: &str = "SELECT checkpoint_lsn::text FROM pg_catalog.pg_control_checkpoint() \
    WHERE checkpoint_lsn = redo_lsn AND pg_catalog.age(pg_catalog.split_part(next_xid, ':', 2)::xid) = 0 \
    AND pg_catalog.current_setting('max_prepared_transactions') = '0'";

/// The position of the checkpoint that the primary started from, if it has committed nothing since. Its WAL position
/// does not show that, because even a reader writes page images.
pub async fn commits_end(connection: &LocalConnection) -> Option<Lsn> {
    if !connection.connected_version()?.at_least(100_000) {
        return None;
    }
    connection.query(COMMITS_END).await.ok()?.first()?.parse(0)
}

/// Writes a small amount of WAL.
pub async fn produce_wal(connection: &LocalConnection) -> Result<(), PgError> {
    connection.query(PRODUCE_WAL).await?;
    Ok(())
}

/// Sets the value in the parameters for a start, or for a rewrite if `start` is `None`.
pub(crate) fn apply(
    instance: &Instance,
    known: Option<SyncNames>,
    parameters: &mut Parameters,
    start: Option<&StartAs>,
    version: PgVersion,
) {
    let settings = instance.settings();
    let value = match known {
        Some(SyncNames::Own(text)) => text,
        Some(SyncNames::Users) => return,
        None if !is_active(&settings) => return,
        None => unsaid(instance, start, version),
    };
    if value.is_empty() {
        parameters::remove(parameters, NAME);
    } else {
        parameters::set(parameters, NAME, value);
    }
}

/// The value to use if a synchronous mode is on and the rules have not set one yet in this process.
fn unsaid(instance: &Instance, start: Option<&StartAs>, version: PgVersion) -> String {
    let settings = instance.settings();
    let global = &settings.global;
    let is_standby = match start {
        Some(start) => matches!(start, StartAs::Standby { .. }),
        None => has_recovery_file(instance, version),
    };
    let kept = match start {
        // Whether strict mode is on by default is not known before the DCS has been read.
        Some(StartAs::Standby { .. }) => in_file(instance, NAME).filter(|text| text == STRICT_PLACEHOLDER_NAME),
        Some(StartAs::CustomRecovery { .. }) => None,
        Some(StartAs::Primary) | None => in_file(instance, NAME),
    };
    // In strict mode, commits must wait for a standby from the start.
    let filler = match () {
        () if global.keeps_sync_names() => STRICT_PLACEHOLDER_NAME,
        () if global.synchronous_mode_strict && !is_standby => "*",
        () => "",
    };
    kept.filter(|text| !text.is_empty()).unwrap_or_else(|| filler.to_owned())
}

/// Whether the settings give the rules control of the parameter. They never do in a standby cluster.
fn is_active(settings: &Settings) -> bool {
    settings.global.synchronous_mode != SynchronousMode::Off && settings.global.standby_cluster.is_none()
}

/// The value that an earlier agent process wrote. A running primary must keep waiting for the standbys that may be
/// promoted.
pub(super) fn in_file(instance: &Instance, parameter: &str) -> Option<String> {
    let text = std::fs::read_to_string(postgresql_conf(instance)).ok()?;
    if !text.starts_with(conf_file::HEADER) {
        return None;
    }
    conf_file::parse(&text)
        .into_iter()
        .rev()
        .find(|(name, _)| name.eq_ignore_ascii_case(parameter))
        .map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::postgres::test_settings;
    use std::sync::Arc;

    /// The value for a start or rewrite when the files contained `before`; `None` if it is not set.
    fn applied(change: impl FnOnce(&mut Settings), start: Option<&StartAs>, before: Option<&str>) -> Option<String> {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = test_settings::settings(dir.path());
        settings.global.synchronous_mode = SynchronousMode::On;
        change(&mut settings);
        if let Some(before) = before {
            let text = format!("{}{NAME} = '{before}'\n", conf_file::HEADER);
            std::fs::write(dir.path().join("postgresql.conf"), text).unwrap();
        }
        let instance = Instance::new(Arc::new(settings), Clock::system());
        let mut parameters = Parameters::default();
        parameters::set(&mut parameters, NAME, "of_the_user".to_owned());
        apply(&instance, None, &mut parameters, start, PgVersion(150_000));
        parameters.get(NAME).cloned()
    }

    #[test]
    fn the_value_before_the_rules_have_set_one() {
        let strict = |s: &mut Settings| s.global.synchronous_mode_strict = true;
        let named = |s: &mut Settings| s.global = s.global.with_strict_defaults();
        let nobody = Some(STRICT_PLACEHOLDER_NAME);
        let off = |s: &mut Settings| s.global.synchronous_mode = SynchronousMode::Off;
        let standby_cluster =
            |s: &mut Settings| s.global.standby_cluster = Some(crate::config::StandbyCluster::default());
        let (primary, standby) = (StartAs::Primary, StartAs::Standby { upstream: None });
        let restore = StartAs::CustomRecovery { recovery: indexmap::IndexMap::new() };
        for (what, value, wanted) in [
            ("off: the user's", applied(off, Some(&primary), Some("x")), Some("of_the_user")),
            ("a standby cluster: the user's", applied(standby_cluster, Some(&primary), None), Some("of_the_user")),
            ("a new cluster", applied(|_| (), Some(&primary), None), None),
            ("strict, a new cluster", applied(strict, Some(&primary), None), Some("*")),
            ("strict, a restored cluster", applied(strict, Some(&restore), Some("x")), Some("*")),
            ("what an earlier agent wrote", applied(strict, Some(&primary), Some("b")), Some("b")),
            ("strict, the list was empty", applied(strict, None, Some("")), Some("*")),
            ("a standby has no list", applied(strict, Some(&standby), Some("b")), None),
            ("except for the placeholder", applied(named, Some(&standby), Some("b")), nobody),
            ("which it keeps without the DCS", applied(|_| (), Some(&standby), nobody), nobody),
        ] {
            assert_eq!(value.as_deref(), wanted, "{what}");
        }
    }
}
