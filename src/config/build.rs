//! Builds [`Settings`] from the layers.

use super::clients;
use super::effective;
use super::error::ConfigError;
use super::global;
use super::keys::dynamic::STRICT_PLACEHOLDER;
use super::known;
use super::layers::Local;
use super::loose::parse_int;
use super::membership;
use super::postgresql;
use super::protection;
use super::python;
use super::reader::{Problems, Section};
use super::sections;
use super::settings::{DynamicConfig, STRICT_PLACEHOLDER_NAME, Settings};
use super::store::{self, StoreKind};
use super::unsupported;
use serde_json::{Map, Value};

/// Returns the settings and the warnings.
///
/// # Errors
/// A local value is missing or invalid, or no DCS is configured.
pub(super) fn settings(
    local: &Local,
    dynamic: &Map<String, Value>,
    stores: &[StoreKind],
) -> Result<(Settings, Vec<String>), ConfigError> {
    let mut warnings = Vec::new();
    let merged = effective::merge(dynamic, &local.tree, &mut warnings);
    // The warnings would be duplicates.
    let written = effective::merge(dynamic, &local.written, &mut Vec::new());
    let problems = Problems::default();
    let root = Section::root(&merged.root, local, &problems).with_written(&written.root);
    let store = store::read(&root, stores);
    check_names(&root);
    protection::check(&root);
    let scope = root.text("scope").unwrap_or_default();
    let pg = root.section("postgresql");
    let (restapi, citus) = (root.section("restapi"), root.section("citus"));
    let placeholder = root.raw(STRICT_PLACEHOLDER.name).map(|_| root.flag(STRICT_PLACEHOLDER.name));
    let global = global::read(dynamic, &pg, placeholder, &mut warnings);
    root.section("tags").name_misread();
    let tags: Map<String, Value> =
        root.section("tags").entries().map(|(key, value)| (key.clone(), value.clone())).collect();
    let mut postgresql = postgresql::read(&pg, &scope, &merged.parameters.with_written(&written.parameters));
    postgresql::name_gssapi(&pg, &postgresql);
    if let Some(standby) = &global.standby_cluster {
        postgresql.create_replica_methods = postgresql::methods(&pg, &standby.create_replica_methods);
    }
    let mut settings = Settings {
        membership: membership::read(&root.section("membership"), &mut postgresql),
        postgresql,
        scope,
        namespace: root.text_or_default("namespace"),
        name: root.text("name").unwrap_or_default(),
        site: root.text("site").filter(|site| !site.is_empty()),
        global,
        reload_certificates: root.flag("reload_certificates"),
        ctl: sections::ctl(&root.section("ctl"), &restapi),
        restapi: sections::restapi(&restapi),
        store: store?,
        bootstrap: postgresql::bootstrap(&root.section("bootstrap")),
        citus: sections::citus(&citus).inspect_err(|remedy| citus.fail(remedy)).unwrap_or_default(),
        watchdog: sections::watchdog(&root.section("watchdog")),
        log: sections::log(&root.section("log")),
        proxy: clients::proxy(&root.section("proxy")),
        vip: clients::vip(&root.section("vip")),
        pgbouncer: clients::pgbouncer(&root.section("pgbouncer")),
        webhook: clients::webhook(&root.section("webhook")),
        backup: super::backup::Backup::default(),
        local_names: super::settings::LocalNames(effective::local_names(&local.tree)),
        tags,
    };
    if settings.membership.dir.is_some() {
        settings.global = settings.global.enrolled();
    }
    super::archiving::apply(&root.section("pgbackrest"), dynamic, &mut settings);
    clients::check_proxy(&root.section("proxy"), &settings);
    if settings.citus.is_some() {
        // A worker must not lose a commit that the other groups keep.
        let dcs = &mut settings.bootstrap.get_or_insert_default().dcs;
        dcs.entry("synchronous_mode").or_insert_with(|| "quorum".into());
    }
    let reporting_delay = membership::reporting_delay(&root.section("membership"));
    let mut errors = problems.errors.into_inner();
    errors.extend(protection::misspelt(&local.tree).iter().map(protection::refusal));
    if !errors.is_empty() {
        let mut seen = std::collections::HashSet::new();
        errors.retain(|line| seen.insert(line.clone()));
        return Err(ConfigError::Invalid(errors));
    }
    warnings.extend(problems.warnings.into_inner());
    warnings.extend(contradictory_tags(&settings.tags));
    if let Some(delay) = reporting_delay {
        membership::make_reporting(&mut settings, delay);
    }
    warnings.extend(unsupported::warnings(&local.tree));
    warnings.extend(known::near_misses(&local.tree, dynamic));
    Ok((settings, warnings))
}

fn check_names(root: &Section<'_>) {
    for key in ["scope", "name"] {
        if root.text(key).is_none() {
            root.missing(key);
        }
    }
    if root.text("name").is_some_and(|name| name.eq_ignore_ascii_case(STRICT_PLACEHOLDER_NAME)) {
        root.problem("name", &format!("'{STRICT_PLACEHOLDER_NAME}' is a reserved name"));
    }
}

/// The warnings that members will log for this dynamic configuration: invalid values and likely misspellings. Those
/// about the values of server parameters are left out, because they depend on the version.
#[must_use]
pub fn complaints(dynamic: &Map<String, Value>) -> Vec<String> {
    let (_, mut lines) = DynamicConfig::of_dynamic(dynamic);
    let (local, problems) = (Local::default(), Problems::default());
    let merged = effective::merge(dynamic, &local.tree, &mut Vec::new());
    // The errors only say that the local keys are missing.
    postgresql::read(&Section::root(&merged.root, &local, &problems).section("postgresql"), "", &merged.parameters);
    lines.extend(problems.warnings.into_inner());
    if let Some(policy) = super::backup::Policy::of_dynamic(dynamic, "") {
        lines.extend(policy.problems.into_iter().chain(policy.scratch_parameters.err()));
    }
    lines.extend(known::near_misses(&local.tree, dynamic));
    lines
}

/// Warns when `nofailover` contradicts `failover_priority`, or `nosync` contradicts `sync_priority`. The boolean wins.
fn contradictory_tags(tags: &Map<String, Value>) -> Vec<String> {
    [("nofailover", "failover_priority"), ("nosync", "sync_priority")]
        .iter()
        .filter_map(|(switch, priority)| {
            let flag = tags.get(*switch)?;
            let number = parse_int(tags.get(*priority)?, None)?;
            // Patroni uses Python's truth value: any non-empty string is true.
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
