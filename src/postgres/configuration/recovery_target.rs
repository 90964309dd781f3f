//! Finds the recovery target that a backup tool has left in a restored data directory.

use super::conf_file;
use super::places::postgresql_conf;
use super::recovery::{Recovery, TARGETS};
use super::state::Configuration;
use crate::postgres::process::postmaster;

/// The target, as `name = 'value'`, of a recovery that has not ended. PostgreSQL removes `recovery.signal` and renames
/// `recovery.conf` when it ends. A target of a custom bootstrap method or of a standby does not count.
pub fn pending(configuration: &Configuration) -> Option<String> {
    let instance = &*configuration.instance;
    if instance.has_file("standby.signal") || configuration.custom_bootstrap.get().running {
        return None;
    }
    let files = if instance.has_file("recovery.signal") {
        vec![postgresql_conf(instance), instance.data_dir().join("postgresql.auto.conf")]
    } else {
        vec![instance.data_dir().join("recovery.conf")]
    };
    let texts = files.iter().filter_map(|file| std::fs::read(file).ok());
    let lines: Vec<_> = texts.flat_map(|text| conf_file::parse(&String::from_utf8_lossy(&text))).collect();
    let is_primary = || instance.last_status().as_ref().is_some_and(|status| !status.in_recovery);
    target(&lines).filter(|_| postmaster::find(instance).is_none() || !is_primary())
}

fn target(lines: &[(String, String)]) -> Option<String> {
    let recovery = (!is_standby_mode(lines)).then(|| Recovery::of_file(lines, false))?;
    let is_set = |name: &str| Some((name.to_owned(), recovery.settings.get(name).filter(|value| !value.is_empty())?));
    TARGETS.into_iter().find_map(is_set).map(|(name, value)| format!("{name} = {}", conf_file::quoted(value)))
}

fn is_standby_mode(lines: &[(String, String)]) -> bool {
    let setting = lines.iter().rfind(|(name, _)| name.eq_ignore_ascii_case("standby_mode"));
    setting.and_then(|(_, value)| crate::types::quantity::parse_server_bool(value)) == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_value_of_a_target_counts() {
        for (text, expected) in [
            ("recovery_target_name = ''\r\nRecovery_Target_Name = good\r\n", Some("recovery_target_name = 'good'")),
            ("recovery_target = 'immediate'\nrecovery_target = ''", None),
            ("recovery_target_timeline = 2\nrecovery_target_action = promote", None),
            ("# recovery_target_xid = 7", None),
            ("standby_mode = on\nrecovery_target_xid = 7", None),
        ] {
            assert_eq!(target(&conf_file::parse(text)).as_deref(), expected, "{text}");
        }
    }
}
