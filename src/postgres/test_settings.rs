//! Settings and an upstream for tests of this module.

use super::configuration::state::Configuration;
use super::connection::local::LocalConnection;
use super::data_dir::controldata::ControlFile;
use super::instance::Instance;
use crate::clock::Clock;
use crate::cluster::Upstream;
use crate::config::Settings;
use indexmap::IndexMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

/// Member `node1` with its data in `data_dir` and no PostgreSQL binaries, even if the host has some.
pub(super) fn settings(data_dir: &Path) -> Settings {
    crate::test_settings::settings(|s| {
        s.name = "node1".to_owned();
        s.postgresql.data_dir = data_dir.to_owned();
        s.postgresql.config_dir = data_dir.to_owned();
        s.postgresql.bin_dir = Some(data_dir.with_extension("bin"));
        s.postgresql.pgpass = Some(data_dir.with_extension("pgpass"));
    })
}

/// An upstream member on this local port, with a slot for `node1`.
pub(super) fn upstream(name: &str, port: u16) -> Upstream {
    let conn = [("host", "127.0.0.1".to_owned()), ("port", port.to_string()), ("dbname", "postgres".to_owned())];
    Upstream {
        name: name.to_owned(),
        conn: conn.map(|(k, v)| (k.to_owned(), v)).into_iter().collect(),
        slot: Some("node1".to_owned()),
        recovery: IndexMap::new(),
        is_member: true,
    }
}

/// The configuration of an instance with these settings.
pub(super) fn configuration(settings: Settings) -> Configuration {
    let instance = Rc::new(Instance::new(Arc::new(settings), Clock::system()));
    let control = Rc::new(ControlFile::new(Rc::clone(&instance)));
    Configuration::new(Rc::new(LocalConnection::new(instance)), control)
}
