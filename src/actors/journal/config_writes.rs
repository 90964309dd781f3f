//! The entries of the audit record for what the agent does by itself.

use crate::api::audit::AuditLog;
use crate::ha::{Command, CycleResult, Outcome, View};
use crate::reports::audit::{ConfigChange, Entry};

/// Records the changes that the rules themselves have made to the configuration in this cycle.
pub(super) fn record(log: &AuditLog, view: &View, finish: &CycleResult) {
    let Some(before) = view.cluster.as_ref().ok().and_then(|cluster| cluster.config.as_ref()) else { return };
    let done = view.done.iter().filter(|(_, outcome)| matches!(outcome, Outcome::Ok | Outcome::Unknown(_)));
    let mut before = &*before.data;
    for command in done.map(|(command, _)| command).chain(&finish.commands) {
        let Command::WriteConfig { data, .. } = command else { continue };
        let ConfigChange { detail, transition } = ConfigChange::between(std::mem::replace(&mut before, data), data);
        if !detail.is_empty() {
            let entry = Entry::of_config(format!("the agent of {}", view.me.name), view.me.name.as_str(), detail);
            log.add(Entry { at: view.wall, ..entry }, Some(transition));
        }
    }
}
