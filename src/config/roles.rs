//! Role-specific keys of `postgresql`: `parameters_primary`, `pg_hba_replica` and so on.

use super::loose::Lines;
use super::parameters::{Parameters, is_controlled, spelled};
use super::python;
use super::reader::Section;
use super::settings::{ByRole, Postgresql, RoleSettings};
use indexmap::IndexMap;

/// Reads the keys of all roles. `common` holds the settings without them and `merged` its raw parameters. `complete`
/// turns a role's raw parameters into final ones.
pub(super) fn read(
    section: &Section<'_>,
    common: &Postgresql,
    merged: &Parameters,
    complete: impl Fn(&Parameters) -> (IndexMap<String, String>, IndexMap<String, String>),
) -> ByRole {
    let of = |role: &str| {
        let keys = ["parameters", "pg_hba", "pg_ident", "pg_hosts"].map(|key| format!("{key}_{role}"));
        if keys.iter().all(|key| section.raw(key).is_none()) {
            return None;
        }
        let [parameters, hba, ident, hosts] = keys;
        let (parameters, recovery_conf) = complete(&with_own(merged, &section.section(&parameters)));
        // As in Patroni, the list is replaced entirely. An empty list leaves the file unchanged.
        let lines = |key: &str, common: &Option<Vec<String>>| match section.get::<Lines>(key) {
            Some(lines) => Some(lines.0).filter(|lines| !lines.is_empty()),
            None => common.clone(),
        };
        let (pg_hba, pg_ident) = (lines(&hba, &common.pg_hba), lines(&ident, &common.pg_ident));
        Some(RoleSettings { parameters, recovery_conf, pg_hba, pg_ident, pg_hosts: lines(&hosts, &common.pg_hosts) })
    };
    ByRole { primary: of("primary"), replica: of("replica"), standby_leader: of("standby_leader") }
}

/// Merges a role's parameters over the common ones; null removes. Controlled parameters cannot differ by role.
fn with_own(common: &Parameters, own: &Section<'_>) -> Parameters {
    let mut parameters = common.clone();
    for (name, value) in own.entries() {
        if is_controlled(name) {
            own.warn(format!("Role-based config attempted to override protected parameter '{name}', ignoring"));
        } else if spelled(value).is_some() || value.is_null() {
            parameters.insert(name, own.written(name).unwrap_or(value).clone());
        } else {
            own.ignore(name, &format!("{} is not a valid parameter value", python::repr(value)));
        }
    }
    parameters
}

#[cfg(test)]
#[path = "roles_tests.rs"]
mod tests;
