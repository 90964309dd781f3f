//! The restart that an adopted server needs, and what fails until then.

use super::adopt::connection;
use super::machine::Machine;
use super::{block_on, say};
use crate::cluster::{Cluster, PendingRestart, PendingRestartValue};
use crate::config::Config;
use crate::diagnosis::doctor::until_restart;
use crate::membership::State;
use crate::postgres::configuration::{guc, parameters};
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::Session;
use anyhow::{Context as _, Result, anyhow};

pub fn report(machine: &Machine<'_>, cluster: &Cluster, state: &State) {
    let member = cluster.member(&state.name);
    let mut pending = member.and_then(|member| member.data.pending_restart_reason.clone()).unwrap_or_default();
    // The caller may be inside a runtime.
    let ask =
        || std::thread::scope(|scope| scope.spawn(|| machine.as_user(|| compare(machine, cluster, state))).join());
    let compared =
        if state.membership.adopted { ask().unwrap_or(Err(anyhow!("internal error"))) } else { Ok(Default::default()) };
    let (own, has_checksums) = compared.unwrap_or_else(|error| {
        say(format!(
            "WARNING: the settings cannot be compared: {error:#}. `patronictl doctor` names those that are pending"
        ));
        Default::default()
    });
    pending.extend(own);
    let is_primary = cluster.leader_name().is_some_and(|leader| leader.as_str() == state.name);
    lines(&pending, &state.scope, is_primary, has_checksums).into_iter().for_each(say);
}

/// The agent publishes its list only some time after its first reload. Also returns whether the data has checksums.
fn compare(machine: &Machine<'_>, cluster: &Cluster, state: &State) -> Result<(PendingRestart, bool)> {
    let (mut config, _) = Config::load(Some(&machine.args.config), [], crate::dcs::STORES)?;
    config.set_dynamic(&cluster.config.as_ref().context("the config key is missing")?.data)?;
    let settings = config.settings();
    let conn = connection(state, &settings.postgresql.data_dir)?;
    block_on(async {
        let session = Session::open(&conn, &SessionOptions::short("")).await?;
        let rows = guc::parse(&session.query(guc::SETTINGS).await?);
        let wanted =
            parameters::server_parameters(&settings, &settings.postgresql.config_dir, Some(session.version().major()));
        let has_checksums = rows.iter().any(|row| row.name == "data_checksums" && row.setting == "on");
        let mut pending = parameters::restart_needed(&rows, &wanted);
        for row in guc::parse(&session.query(guc::PENDING).await?) {
            pending.entry(row.name.clone()).or_insert_with(|| parameters::difference(&row, "?"));
        }
        Ok((pending, has_checksums))
    })
}

fn lines(pending: &PendingRestart, scope: &str, is_primary: bool, has_checksums: bool) -> Vec<String> {
    if pending.is_empty() {
        return Vec::new();
    }
    let names = Vec::from_iter(pending.keys().map(String::as_str)).join(", ");
    let mut lines = vec![format!("These settings need a restart: {names}.")];
    let (mut is_urgent, mut blocks_joins) = (false, false);
    for (name, PendingRestartValue { old_value: old, new_value: new }) in pending {
        blocks_joins |= is_primary && (name == "listen_addresses" || name == "wal_level" && old == "minimal");
        if let Some(effect) = until_restart(name, old).filter(|_| name != "wal_log_hints" || !has_checksums) {
            is_urgent = true;
            lines.push(format!("WARNING: {name} is {old} until then: {effect}."));
        }
        if is_primary && parameters::is_standby_limit(name) && new.parse::<u32>().ok() > old.parse().ok() {
            lines.push(format!(
                "WARNING: the restart raises {name} from {old} to {new}, which pauses or stops a standby that has not joined."
            ));
        }
    }
    lines.push(match (blocks_joins, is_urgent) {
        (true, _) => format!("Run `patronictl restart {scope}` before other hosts join."),
        (_, true) => format!("Run `patronictl restart {scope}` as soon as all standbys have joined."),
        _ => format!("When all standbys have joined and it suits you, run `patronictl restart {scope}`."),
    });
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_depends_on_what_fails_meanwhile() {
        let text = |name: &str, old: &str, new: &str, has_checksums| {
            let value = PendingRestartValue { old_value: old.to_owned(), new_value: new.to_owned() };
            lines(&PendingRestart::from_iter([(name.to_owned(), value)]), "prod", true, has_checksums).concat()
        };
        for (name, old, new, wanted) in [
            ("archive_mode", "off", "on", "no WAL is archived"),
            ("wal_level", "replica", "logical", "as soon as all standbys have joined"),
            ("wal_level", "minimal", "replica", "before other hosts join"),
            ("wal_log_hints", "off", "on", "cannot be rewound"),
            ("max_wal_senders", "2", "10", "pauses or stops a standby"),
        ] {
            assert!(text(name, old, new, false).contains(wanted), "{name}");
        }
        assert!(!text("wal_log_hints", "off", "on", true).contains("WARNING"));
    }
}
