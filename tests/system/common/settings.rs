//! Settings for unit and integration tests, parsed from a short configuration file. All other keys have their defaults.

use patroni::config::{Config, Settings};

const FILE: &str = "\
scope: batman
name: a
restapi:
  listen: 127.0.0.1:8008
etcd3:
  host: 127.0.0.1:2379
postgresql:
  listen: 127.0.0.1:5432
  data_dir: /nonexistent/data
  authentication:
    superuser:
      username: postgres
      password: zalando
    replication:
      username: replicator
      password: rep-pass
watchdog:
  mode: 'off'
";

/// The settings of member `a` of the cluster `batman`, modified by `change`.
pub fn settings(change: impl FnOnce(&mut Settings)) -> Settings {
    let variables = [("PATRONI_CONFIGURATION".to_owned(), FILE.to_owned())];
    let (config, _) = Config::load(None, variables, patroni::dcs::STORES).unwrap();
    let mut settings = Settings::clone(&config.settings());
    change(&mut settings);
    settings
}
