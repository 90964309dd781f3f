//! The agent's configuration: the local layers, the dynamic configuration and the resulting settings.

use super::build;
use super::environment::{self, Setting};
use super::error::ConfigError;
use super::fixed;
use super::layers::Local;
use super::patch;
use super::settings::Settings;
use super::store::StoreKind;
use serde_json::{Map, Value};
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Messages to log as warnings.
pub type Warnings = Vec<String>;

/// The local configuration before it is converted to settings.
pub(super) struct Layers {
    pub local: Local,
    pub environment: Vec<Setting>,
    /// The given path, if it exists.
    pub existing: Option<PathBuf>,
    pub warnings: Warnings,
}

impl Layers {
    /// Adds to `start` the first source that exists: the file or directory plus the environment,
    /// `PATRONI_CONFIGURATION`, or the environment alone.
    pub fn read<I>(path: Option<&Path>, environment: I, start: Local) -> Result<Self, ConfigError>
    where
        I: IntoIterator<Item = (String, String)>,
    {
        let mut warnings = Vec::new();
        let variables: Vec<(String, String)> = environment.into_iter().collect();
        let inline = variables.iter().find(|(name, text)| name == environment::CONFIGURATION && !text.is_empty());
        let inline = inline.map(|(_, text)| text.clone());
        let (environment, bad_variables) = environment::read(variables);
        warnings.extend(bad_variables);
        let existing = path.filter(|path| path.exists());
        if let (Some(path), None) = (path, existing) {
            warnings.push(format!("configuration file {} does not exist", path.display()));
        }
        let local = match (existing, inline) {
            (Some(path), _) => start.with_path(path, &environment)?,
            (None, Some(text)) => {
                if !environment.is_empty() {
                    warnings.push("PATRONI_CONFIGURATION is used: other PATRONI_ variables are ignored".into());
                }
                start.with_text(&text, environment::CONFIGURATION)?
            }
            (None, None) => start.with_environment(&environment),
        };
        Ok(Self { local, environment, existing: existing.map(Path::to_owned), warnings })
    }
}

/// All configuration sources and the current settings. An operation that fails leaves them unchanged.
#[derive(Clone)]
pub struct Config {
    /// A file or directory; `None`: environment only.
    path: Option<PathBuf>,
    environment: Vec<Setting>,
    local: Local,
    dynamic: Arc<Map<String, Value>>,
    stores: &'static [StoreKind],
    settings: Arc<Settings>,
    /// Warnings already logged, so that each is logged once.
    given: HashSet<String>,
}

/// Omits the values, which include passwords.
impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Config {
    /// Reads the file or directory and applies the environment on top. If the path does not exist, reads
    /// `PATRONI_CONFIGURATION` or, if that is not set, the environment alone. The dynamic configuration starts empty:
    /// see `config_cache::restore`. `stores` lists the available DCS back ends.
    ///
    /// # Errors
    /// The configuration is missing, unreadable or invalid.
    pub fn load<I>(
        path: Option<&Path>,
        environment: I,
        stores: &'static [StoreKind],
    ) -> Result<(Self, Warnings), ConfigError>
    where
        I: IntoIterator<Item = (String, String)>,
    {
        let Layers { local, environment, existing, mut warnings } = Layers::read(path, environment, Local::default())?;
        if local.tree.is_empty() {
            return Err(match path.filter(|_| existing.is_none()) {
                Some(path) => ConfigError::Path(path.to_owned()),
                None => ConfigError::Empty,
            });
        }
        let dynamic = Arc::new(Map::new());
        let (settings, complaints) = build::settings(&local, &dynamic, stores)?;
        warnings.extend(complaints);
        let given = warnings.iter().cloned().collect();
        let settings = Arc::new(settings);
        Ok((Self { path: existing, environment, local, dynamic, stores, settings, given }, warnings))
    }

    /// Rereads the local layers, logs new warnings and returns whether anything changed. Keys that need an agent
    /// restart (name, data directory, DCS) keep their values, with a warning.
    ///
    /// # Errors
    /// The layers are unreadable or invalid. The previous settings stay in effect.
    pub fn reload(&mut self) -> Result<bool, ConfigError> {
        let Some(path) = &self.path else { return Ok(false) };
        let mut local = Local::from_path(path, &self.environment)?;
        if patch::same(&self.local.tree, &local.tree) && patch::same(&self.local.written, &local.written) {
            tracing::info!("No local configuration items changed.");
            return Ok(false);
        }
        let (mut settings, mut warnings) = build::settings(&local, &self.dynamic, self.stores)?;
        let kept = fixed::keep(&self.local.tree, &mut local.tree);
        if !kept.is_empty() {
            (settings, warnings) = build::settings(&local, &self.dynamic, self.stores)?;
            warnings.extend(kept);
        }
        self.local = local;
        self.adopt(settings);
        self.warn(warnings);
        Ok(true)
    }

    /// The file or directory; `None`: environment only.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// Rereads the local layers as a start would, and changes nothing.
    ///
    /// # Errors
    /// The layers are unreadable or invalid.
    pub fn check_files(&self) -> Result<(), ConfigError> {
        let Some(path) = &self.path else { return Ok(()) };
        build::settings(&Local::from_path(path, &self.environment)?, &Map::new(), self.stores).map(drop)
    }

    /// Applies a dynamic configuration and returns whether anything changed. An invalid value is replaced by its
    /// default or the nearest bound, and the mask of GET /config by the former value, each with a warning.
    ///
    /// # Errors
    /// The resulting settings are invalid. The previous ones stay in effect.
    pub fn set_dynamic(&mut self, dynamic: &Map<String, Value>) -> Result<bool, ConfigError> {
        let mut dynamic = dynamic.clone();
        let explain = |key| format!("{key} holds the mask of GET /config, which is not applied; see patronictl doctor");
        let masks: Warnings =
            super::masked::keep_former(&mut dynamic, &self.dynamic).into_iter().map(explain).collect();
        let is_known = masks.iter().all(|warning| self.given.contains(warning));
        let is_same = patch::same(&self.dynamic, &dynamic);
        if is_same && is_known {
            return Ok(false);
        }
        let (settings, warnings) = build::settings(&self.local, &dynamic, self.stores)?;
        self.dynamic = Arc::new(dynamic);
        self.adopt(settings);
        self.warn([warnings, masks].concat());
        Ok(!is_same)
    }

    /// Sets a site that was found at startup.
    pub fn set_site(&mut self, site: String) {
        Arc::make_mut(&mut self.settings).site = Some(site);
    }

    /// The site does not change while the agent runs, and may not come from the layers.
    fn adopt(&mut self, settings: Settings) {
        self.settings = Arc::new(Settings { site: self.settings.site.clone(), ..settings });
    }

    #[must_use]
    pub fn settings(&self) -> Arc<Settings> {
        self.settings.clone()
    }

    /// The current dynamic configuration, as received.
    #[must_use]
    pub fn dynamic(&self) -> Arc<Map<String, Value>> {
        self.dynamic.clone()
    }

    /// The local configuration: the files merged with the environment.
    #[must_use]
    pub fn local(&self) -> &Map<String, Value> {
        &self.local.tree
    }

    fn warn(&mut self, warnings: Warnings) {
        let current: HashSet<String> = warnings.iter().cloned().collect();
        for warning in warnings.iter().filter(|warning| !self.given.contains(*warning)) {
            tracing::warn!("{warning}");
        }
        self.given = current;
    }
}
