//! From layers to [`Settings`].

use super::clients;
use super::effective;
use super::error::ConfigError;
use super::global;
use super::keys::dynamic::STRICT_PLACEHOLDER;
use super::known;
use super::layers::Local;
use super::loose::parse_int;
use super::postgresql;
use super::protection;
use super::python;
use super::reader::{Problems, Section};
use super::sections;
use super::settings::{STRICT_PLACEHOLDER_NAME, Settings};
use super::store::{self, StoreKind};
use super::unsupported;
use serde_json::{Map, Value};

/// The settings that the layers make, and the warnings.
///
/// # Errors
/// A local value is missing or cannot be used, or there is no store.
pub(super) fn settings(
    local: &Local,
    dynamic: &Map<String, Value>,
    stores: &[StoreKind],
) -> Result<(Settings, Vec<String>), ConfigError> {
    let mut warnings = Vec::new();
    let merged = effective::merge(dynamic, &local.tree, &mut warnings);
    // It would say the same again.
    let written = effective::merge(dynamic, &local.written, &mut Vec::new());
    let problems = Problems::default();
    let root = Section::root(&merged.root, local, &problems).with_written(&written.root);
    let store = store::read(&root, stores);
    for key in ["scope", "name"] {
        if root.text(key).is_none() {
            root.missing(key);
        }
    }
    if root.text("name").is_some_and(|name| name.eq_ignore_ascii_case(STRICT_PLACEHOLDER_NAME)) {
        root.problem("name", &format!("'{STRICT_PLACEHOLDER_NAME}' is the name of nobody"));
    }
    protection::check(&root);
    let scope = root.text("scope").unwrap_or_default();
    let pg = root.section("postgresql");
    let restapi = root.section("restapi");
    let global = global::read(dynamic, &pg, root.flag(STRICT_PLACEHOLDER.name), &mut warnings);
    root.section("tags").name_misread();
    let tags: Map<String, Value> =
        root.section("tags").entries().map(|(key, value)| (key.clone(), value.clone())).collect();
    let mut postgresql = postgresql::read(&pg, &scope, &merged.parameters.with_written(&written.parameters));
    if let Some(standby) = &global.standby_cluster {
        postgresql.create_replica_methods = postgresql::methods(&pg, &standby.create_replica_methods);
    }
    let mut settings = Settings {
        postgresql,
        scope,
        namespace: root.text_or_default("namespace"),
        name: root.text("name").unwrap_or_default(),
        global,
        ctl: sections::ctl(&root.section("ctl"), &restapi),
        restapi: sections::restapi(&restapi),
        store: store?,
        bootstrap: postgresql::bootstrap(&root.section("bootstrap")),
        citus: sections::citus(&root.section("citus")),
        watchdog: sections::watchdog(&root.section("watchdog")),
        log: sections::log(&root.section("log")),
        proxy: clients::proxy(&root.section("proxy")),
        pgbouncer: clients::pgbouncer(&root.section("pgbouncer")),
        tags,
    };
    clients::check_proxy(&root.section("proxy"), &settings);
    if settings.citus.is_some() {
        // What a worker has confirmed must not be lost while the others keep it (CIT-04).
        let dcs = &mut settings.bootstrap.get_or_insert_default().dcs;
        dcs.entry("synchronous_mode").or_insert_with(|| "quorum".into());
    }
    let mut errors = problems.errors.into_inner();
    errors.extend(protection::misspelt(&local.tree));
    if !errors.is_empty() {
        let mut seen = std::collections::HashSet::new();
        errors.retain(|line| seen.insert(line.clone()));
        return Err(ConfigError::Invalid(errors));
    }
    warnings.extend(problems.warnings.into_inner());
    warnings.extend(contradictory_tags(&settings.tags));
    warnings.extend(unsupported::warnings(&local.tree));
    warnings.extend(known::near_misses(&local.tree, dynamic));
    Ok((settings, warnings))
}

/// nofailover against failover_priority, nosync against sync_priority (TAG-*); the boolean wins.
fn contradictory_tags(tags: &Map<String, Value>) -> Vec<String> {
    [("nofailover", "failover_priority"), ("nosync", "sync_priority")]
        .iter()
        .filter_map(|(switch, priority)| {
            let flag = tags.get(*switch)?;
            let number = parse_int(tags.get(*priority)?, None)?;
            // Patroni tests the value itself: any text that is not empty counts as true.
            let contradiction = if python::truth(flag) { number > 0 } else { number <= 0 };
            let flag = python::text(flag);
            contradiction.then(|| {
                format!(
                    "Conflicting configuration between {switch}: {flag} and {priority}: {number}. Defaulting to \
                     {switch}: {flag}"
                )
            })
        })
        .collect()
}
