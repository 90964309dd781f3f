//! Selects the DCS. Each back end in `src/dcs` reads its own section.

use super::error::ConfigError;
use super::keys;
use super::reader::Section;
use serde_json::{Map, Value};
use std::path::PathBuf;

/// An available DCS back end.
#[derive(Clone, Copy, Debug)]
pub struct StoreKind {
    /// The name of its section.
    pub section: &'static str,
    /// Reports problems in the section.
    pub check: fn(&Section<'_>),
}

/// The selected DCS and its raw section.
#[derive(Clone, PartialEq)]
pub struct Store {
    name: &'static str,
    section: Map<String, Value>,
    /// The written form of the values that YAML parsed as different numbers.
    written: Map<String, Value>,
}

/// Omits the values, which include passwords.
impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Store {
    #[must_use]
    pub fn new(name: &'static str, section: Map<String, Value>) -> Self {
        Self { name, section, written: Map::new() }
    }

    /// The name of its section.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Reads the section. Its problems were already reported when the DCS was selected.
    pub fn read<T>(&self, read: impl FnOnce(&Section<'_>) -> T) -> T {
        Section::alone(self.name, &self.section, &self.written, read)
    }

    /// The section, with values that YAML read as numbers in their written form.
    #[must_use]
    pub fn as_written(&self) -> Map<String, Value> {
        self.section.clone().into_iter().chain(self.written.clone()).collect()
    }

    /// `cert` and `cacert`.
    #[must_use]
    pub fn certificates(&self) -> (Option<PathBuf>, Option<PathBuf>) {
        self.read(|section| (section.path("cert"), section.path("cacert")))
    }
}

/// Selects the configured DCS.
///
/// # Errors
/// No supported DCS is configured.
pub(super) fn read(root: &Section<'_>, stores: &[StoreKind]) -> Result<Store, ConfigError> {
    let kind = |name: &str| stores.iter().find(|store| store.section == name);
    let named: Vec<&str> = keys::stores().map(|row| row.name).filter(|name| root.raw(name).is_some()).collect();
    let Some(kind) = named.iter().find_map(|name| kind(name)) else {
        return Err(ConfigError::NoStore);
    };
    let others: Vec<&str> = named.iter().copied().filter(|name| *name != kind.section).collect();
    if !others.is_empty() {
        // Members that use different ones would elect separate leaders.
        let used = kind.section;
        root.warn(format!("{used} is used as the DCS, not {}: all members must use the same one", others.join(", ")));
    }
    Ok(take(root, kind))
}

/// A DCS of this kind, even if its section is missing.
pub(super) fn take(root: &Section<'_>, kind: &StoreKind) -> Store {
    let section = root.section(kind.section);
    (kind.check)(&section);
    let (section, written) = section.maps();
    Store { name: kind.section, section, written }
}
