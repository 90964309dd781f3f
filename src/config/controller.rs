//! The configuration of `patroni_raft_controller`: only the `raft` and `log` sections.

use super::agent::{Layers, Warnings};
use super::error::ConfigError;
use super::layers::Local;
use super::reader::{Problems, Section};
use super::sections;
use super::settings::Log;
use super::store::{self, Store, StoreKind};
use std::path::Path;

/// The configuration of a voter without PostgreSQL.
#[derive(Clone, Debug)]
pub struct ControllerConfig {
    /// The `raft` section.
    pub store: Store,
    pub namespace: String,
    pub log: Log,
    pub warnings: Warnings,
}

impl ControllerConfig {
    /// Reads the same layers as the agent. `raft` describes the embedded store.
    ///
    /// # Errors
    /// The layers are unreadable, or `raft.self_addr` is missing.
    pub fn load<I>(path: Option<&Path>, environment: I, raft: &StoreKind) -> Result<Self, ConfigError>
    where
        I: IntoIterator<Item = (String, String)>,
    {
        let Layers { local, existing, mut warnings, .. } = Layers::read(path, environment, Local::default())?;
        if local.tree.is_empty() {
            return Err(match path.filter(|_| existing.is_none()) {
                Some(path) => ConfigError::Path(path.to_owned()),
                None => ConfigError::Empty,
            });
        }
        let problems = Problems::default();
        let root = Section::root(&local.tree, &local, &problems).with_written(&local.written);
        let store = store::take(&root, raft);
        let section = root.section(raft.section);
        if section.raw("self_addr").is_none() {
            section.missing("self_addr");
        }
        let log = sections::log(&root.section("log"));
        let namespace = root.text_or_default("namespace");
        let errors = problems.errors.into_inner();
        if !errors.is_empty() {
            return Err(ConfigError::Invalid(errors));
        }
        warnings.extend(problems.warnings.into_inner());
        Ok(Self { store, namespace, log, warnings })
    }
}
