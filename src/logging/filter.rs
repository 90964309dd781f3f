//! Decides which events are logged, from `log.level` and `log.loggers`.

use super::level::Level;
use crate::config::settings::Log;

/// Maps the loggers of Patroni and its libraries to ours.
const ALIASES: [(&str, &[&str]); 12] = [
    ("patroni.__main__", &["patroni.main", "patroni.actors.lifecycle"]),
    ("patroni.ha", &["patroni.actors.coordinator"]),
    ("patroni.dcs", &["patroni.actors.dcs_session"]),
    ("patroni.dcs.etcd3", &["patroni.dcs.etcd3"]),
    ("patroni.api", &["patroni.actors.rest"]),
    (
        "patroni.postgresql",
        &["patroni.postgres", "patroni.actors.postgres_supervisor", "patroni.actors.postgres_monitor"],
    ),
    ("patroni.watchdog", &["patroni.fencing", "patroni.actors.watchdog"]),
    ("patroni.config", &["patroni.actors.config_store"]),
    ("patroni.request", &["patroni.net", "patroni.actors.peers"]),
    ("urllib3", &["patroni.net", "hyper", "hyper_util", "h2"]),
    ("etcd", &["etcd_client", "tonic", "tower"]),
    ("psycopg", &["tokio_postgres"]),
];

/// Errors in these libraries are caused by remote peers and must not flood the log. We log them ourselves: the REST API
/// logs bad requests at DEBUG, and the embedded store logs once for each peer that stops responding.
const OF_STRANGERS: [&str; 2] = ["actix_http", "openraft"];

#[derive(Clone, Debug)]
pub(super) struct Filter {
    pub root: Level,
    /// Backtraces are written at level DEBUG instead of with the error.
    pub traceback_at_debug: bool,
    /// Logger and level, longest name first.
    rules: Vec<(String, Level)>,
}

impl Default for Filter {
    fn default() -> Self {
        Self { root: Level::Info, traceback_at_debug: false, rules: Vec::new() }
    }
}

impl Filter {
    pub fn new(log: &Log) -> Self {
        let mut rules = Vec::new();
        for (name, level) in &log.loggers {
            let Some(level) = Level::parse(level) else { continue };
            for here in places(name) {
                // An explicitly configured logger takes precedence over an alias.
                if !log.loggers.contains_key(&here) || here == *name {
                    rules.push((here, level));
                }
            }
        }
        rules.sort_by_key(|(name, _)| std::cmp::Reverse(name.len()));
        Self {
            root: Level::parse(&log.level).unwrap_or(Level::Info),
            traceback_at_debug: Level::parse(&log.traceback_level) == Some(Level::Debug),
            rules,
        }
    }

    /// Whether an event of this logger is logged.
    pub fn enabled(&self, logger: &str, level: Level) -> bool {
        level >= self.level(logger)
    }

    /// The lowest level of all loggers.
    pub fn lowest(&self) -> Level {
        self.rules.iter().map(|(_, level)| *level).chain([self.root]).min().unwrap_or(self.root)
    }

    fn level(&self, logger: &str) -> Level {
        let rule = self.rules.iter().find(|(name, _)| is_within(logger, name));
        match rule {
            Some((_, level)) => *level,
            None if is_within(logger, "patroni") => self.root,
            None if OF_STRANGERS.iter().any(|name| is_within(logger, name)) => Level::Critical,
            // Rust libraries are more verbose than Python's. Log only warnings and above, unless configured by name.
            None => self.root.max(Level::Warning),
        }
    }
}

/// Modules whose logger name differs from their path. This keeps logger names stable when files move.
const RENAMED: [(&str, &str); 28] = [
    ("patroni.postgres.connection.local", "patroni.postgres.connection"),
    ("patroni.postgres.connection.session", "patroni.postgres.connection"),
    ("patroni.postgres.data_dir.directory", "patroni.postgres.data_dir"),
    ("patroni.postgres.slots.copy", "patroni.postgres.slot_copy"),
    ("patroni.postgres.slots.logical", "patroni.postgres.logical_slots"),
    ("patroni.postgres.slots.list", "patroni.postgres.slots"),
    ("patroni.postgres.slots.reconcile", "patroni.postgres.slots"),
    ("patroni.postgres.configuration", "patroni.postgres"),
    ("patroni.postgres.connection", "patroni.postgres"),
    ("patroni.postgres.data_dir", "patroni.postgres"),
    ("patroni.postgres.monitoring", "patroni.postgres"),
    ("patroni.postgres.process", "patroni.postgres"),
    ("patroni.postgres.provision", "patroni.postgres"),
    ("patroni.actors.config_store.layers", "patroni.actors.config_layers"),
    ("patroni.actors.coordinator.me", "patroni.actors.me"),
    ("patroni.actors.journal.explain", "patroni.actors.explain"),
    ("patroni.actors.journal.replay", "patroni.actors.replay"),
    ("patroni.actors.monitor.checkup", "patroni.actors.checkup"),
    ("patroni.actors.monitor", "patroni.actors.postgres_monitor"),
    ("patroni.actors.peers.http", "patroni.actors.peer_http"),
    ("patroni.actors.rest.gateway", "patroni.actors.rest_gateway"),
    ("patroni.actors.rest.recovery_progress", "patroni.actors.recovery_progress"),
    ("patroni.actors.rest.server", "patroni.actors.rest_server"),
    ("patroni.actors.rest.snapshot_publisher", "patroni.actors.snapshot_publisher"),
    ("patroni.actors.supervisor.commands", "patroni.actors.server_commands"),
    ("patroni.actors.supervisor.jobs", "patroni.actors.jobs"),
    ("patroni.actors.supervisor.server", "patroni.actors.server"),
    ("patroni.actors.supervisor", "patroni.actors.postgres_supervisor"),
];

const CRATES: [&str; 6] =
    ["patroni_model", "patroni_host", "patroni_ha", "patroni_dcs", "patroni_postgres", "patroni_services"];

/// Converts a tracing target to a dotted, Python-style logger name.
pub(super) fn logger_name(target: &str) -> String {
    // The crates of the workspace, such as `patroni_dcs`, share one tree of loggers.
    let name = match target.split_once("::") {
        Some((layer, module)) if CRATES.contains(&layer) => format!("patroni.{module}"),
        _ => target.to_owned(),
    };
    let name = name.replace("::", ".");
    let renamed = RENAMED.iter().find(|(module, _)| is_within(&name, module));
    match renamed {
        Some((module, logger)) => format!("{logger}{}", name.get(module.len()..).unwrap_or_default()),
        None => name,
    }
}

fn is_within(logger: &str, name: &str) -> bool {
    logger.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// The logger itself and its equivalents in this agent. A child of an aliased logger (`patroni.postgresql.slots`) keeps
/// its suffix.
fn places(name: &str) -> Vec<String> {
    let name = logger_name(name);
    let mut places = vec![name.clone()];
    for (python, here) in ALIASES {
        if name == python {
            places.extend(here.iter().map(|place| (*place).to_owned()));
        } else if let Some(rest) = name.strip_prefix(python).and_then(|rest| rest.strip_prefix('.')) {
            places.extend(here.iter().take(1).map(|place| format!("{place}.{rest}")));
        }
    }
    if let Some(rest) = name.strip_prefix("patroni.postmaster") {
        places.push(format!("patroni.postgres.postmaster{rest}"));
    }
    places
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logging::logging_tests::settings;

    fn filter(level: &str, loggers: &[(&str, &str)]) -> Filter {
        let mut log = settings();
        log.level = level.into();
        log.loggers = loggers.iter().map(|(n, l)| ((*n).to_owned(), (*l).to_owned())).collect();
        Filter::new(&log)
    }

    #[test]
    fn loggers_keep_their_names_when_files_are_moved() {
        for (target, name) in [
            ("patroni_postgres::postgres::provision::rewind", "patroni.postgres.rewind"),
            ("patroni_postgres::postgres::slots::reconcile", "patroni.postgres.slots"),
            ("patroni_postgres::postgres::data_dir::directory", "patroni.postgres.data_dir"),
            ("patroni::actors::supervisor::jobs::launch", "patroni.actors.jobs.launch"),
            ("patroni::actors::supervisor", "patroni.actors.postgres_supervisor"),
            ("patroni.ha", "patroni.ha"),
            (module_path!(), "patroni.logging.filter.tests"),
            ("patroni_raft_controller", "patroni_raft_controller"),
        ] {
            assert_eq!(logger_name(target), name);
        }
        assert!(
            filter("INFO", &[("patroni.postgres.rewind", "DEBUG")]).enabled("patroni.postgres.rewind", Level::Debug)
        );
    }

    #[test]
    fn the_most_exact_logger_decides() {
        let filter = filter("INFO", &[("patroni", "ERROR"), ("patroni.ha", "DEBUG")]);
        for (logger, level, enabled) in [
            ("patroni.ha", Level::Debug, true),
            ("patroni.ha.decide", Level::Debug, true),
            ("patroni.actors.coordinator", Level::Debug, true),
            ("patroni.hax", Level::Info, false),
            ("patroni.api", Level::Warning, false),
            ("patroni.api", Level::Error, true),
        ] {
            assert_eq!(filter.enabled(logger, level), enabled, "{logger} {level:?}");
        }
        assert_eq!(filter.lowest(), Level::Debug);
    }

    #[test]
    fn python_logger_names_map_to_ours() {
        for (name, logger) in [
            ("patroni.postgresql", "patroni.postgres.slots"),
            ("patroni.postgresql.slots", "patroni.postgres.slots"),
            ("patroni.postgresql.postmaster", "patroni.postgres.postmaster"),
            ("patroni.postmaster", "patroni.postgres.postmaster"),
            ("patroni.dcs.etcd3", "patroni.dcs.etcd3.lease"),
            ("urllib3.connectionpool", "patroni.net.connectionpool"),
            ("urllib3", "hyper_util.client"),
            ("patroni::dcs", "patroni.dcs"),
        ] {
            let filter = filter("INFO", &[(name, "CRITICAL")]);
            assert!(!filter.enabled(logger, Level::Error), "{name} {logger}");
        }
    }

    #[test]
    fn libraries_are_quiet_unless_named() {
        assert!(!filter("DEBUG", &[]).enabled("h2.codec", Level::Info));
        assert!(filter("DEBUG", &[]).enabled("h2.codec", Level::Warning));
        assert!(filter("DEBUG", &[]).enabled("patroni.ha", Level::Debug));
        assert!(filter("INFO", &[("h2", "DEBUG")]).enabled("h2.codec", Level::Debug));
        assert!(!filter("DEBUG", &[]).enabled("actix_http.h1.dispatcher", Level::Error), "caused by remote clients");
        assert!(
            !filter("DEBUG", &[]).enabled("openraft.replication", Level::Error),
            "once for each message to a dead node"
        );
        assert!(filter("INFO", &[("actix_http", "DEBUG")]).enabled("actix_http.h1.dispatcher", Level::Debug));
        assert!(!filter("CRITICAL", &[]).enabled("h2.codec", Level::Error));
    }
}
