//! The local layers: files, overridden by the environment. figment tracks the source of each value for error messages.
//! An ordered tree holds the values, because key order matters for tags and `bootstrap.dcs`.

use super::decode::read_text;
use super::environment::Setting;
use super::error::ConfigError;
use super::places::Places;
use super::{patch, yaml};
use figment::value::Dict;
use figment::{Figment, Metadata, Profile, Provider};
use serde_json::{Map, Value};
use std::path::{Path, PathBuf};

/// The layer's file in `membership.dir`.
pub const LAYER_FILE: &str = "settings.yml";

/// Local configuration with the provenance of each value.
#[derive(Clone, Default)]
pub(super) struct Local {
    pub tree: Map<String, Value>,
    /// Like `tree`, but a number that Python would print differently is the string that the user wrote.
    pub written: Map<String, Value>,
    layers: Figment,
    /// The line and column of each key, recorded only on request.
    pub places: Option<Places>,
}

impl Local {
    /// An empty configuration that records key locations.
    pub fn recording() -> Self {
        Self { places: Some(Places::default()), ..Self::default() }
    }

    pub fn from_environment(settings: &[Setting]) -> Self {
        Self::default().with_environment(settings)
    }

    /// A YAML string, such as the value of `PATRONI_CONFIGURATION`.
    pub fn from_text(text: &str, name: &str) -> Result<Self, ConfigError> {
        Self::default().with_text(text, name)
    }

    /// A file or directory, with the environment on top.
    pub fn from_path(path: &Path, settings: &[Setting]) -> Result<Self, ConfigError> {
        Self::default().with_path(path, settings)
    }

    pub fn with_environment(mut self, settings: &[Setting]) -> Self {
        self.add_environment(settings);
        self
    }

    pub fn with_text(mut self, text: &str, name: &str) -> Result<Self, ConfigError> {
        self.add_text(text, name)?;
        Ok(self)
    }

    /// Adds the layer in `membership.dir` if the path names one, then the path's files, and then the environment.
    pub fn with_path(self, path: &Path, settings: &[Setting]) -> Result<Self, ConfigError> {
        let mut local = self.clone().with_files(path)?;
        if let Some(dir) = local.membership_dir() {
            let file = dir.join(LAYER_FILE);
            let of_agent = self.with_files(&file)?;
            // The member's own file cannot lift its role.
            let mut role = of_agent.tree.get("membership").and_then(Value::as_object).cloned().unwrap_or_default();
            role.retain(|key, _| key == "role" || key == "delay");
            let role = Map::from_iter([("membership".to_owned(), role.into())]);
            local = of_agent.with_files(path)?;
            patch::patch(&mut local.written, &role);
            local.add(role, file.display().to_string());
        }
        Ok(local.with_environment(settings))
    }

    /// Adds a file, or a directory's `*.yml` and `*.yaml` files in name order.
    pub fn with_files(mut self, path: &Path) -> Result<Self, ConfigError> {
        for file in files(path)? {
            let read = std::fs::File::open(&file).map_err(|error| error.to_string()).and_then(read_text);
            let text = read.map_err(|reason| ConfigError::File { path: file.clone(), reason })?;
            self.add_text(&text, &file.display().to_string())?;
        }
        Ok(self)
    }

    pub fn membership_dir(&self) -> Option<PathBuf> {
        self.tree.get("membership")?.get("dir")?.as_str().filter(|dir| !dir.is_empty()).map(PathBuf::from)
    }

    /// The source of the value at this path; `None` if it is not local.
    pub fn origin(&self, path: &[String]) -> Option<String> {
        let mut keys = path.iter();
        let first = self.tree.get(keys.next()?)?;
        keys.try_fold(first, |value, key| value.get(key))?;
        let metadata = self.layers.find_metadata(path);
        Some(metadata.map_or_else(|| "the local configuration".into(), |metadata| metadata.name.to_string()))
    }

    fn add_text(&mut self, text: &str, name: &str) -> Result<(), ConfigError> {
        let value = match &mut self.places {
            None => yaml::load(text, name)?,
            Some(places) => {
                let (value, found) = yaml::load_with_places(text, name)?;
                places.add_text(name, found);
                value
            }
        };
        let Value::Object(map) = value else {
            return Err(ConfigError::NoMapping(name.to_owned()));
        };
        if let Value::Object(written) = yaml::load_as_written(text, name)? {
            patch::patch(&mut self.written, &written);
        }
        self.add(map, name.to_owned());
        Ok(())
    }

    fn add_environment(&mut self, settings: &[Setting]) {
        for setting in settings {
            if let Some(places) = &mut self.places {
                places.add_variable(setting);
            }
            patch::patch(&mut self.written, &setting.tree());
            self.add(setting.tree(), format!("environment variable {}", setting.variable));
        }
    }

    fn add(&mut self, map: Map<String, Value>, name: String) {
        patch::patch(&mut self.tree, &map);
        self.layers = std::mem::take(&mut self.layers).merge(Layer { map, name });
    }
}

struct Layer {
    map: Map<String, Value>,
    name: String,
}

impl Provider for Layer {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.name.clone())
    }

    fn data(&self) -> Result<figment::value::Map<Profile, Dict>, figment::Error> {
        let value = figment::value::Value::serialize(&self.map)?;
        let dict = value.into_dict().unwrap_or_default();
        Ok(std::iter::once((Profile::Default, dict)).collect())
    }
}

fn files(path: &Path) -> Result<Vec<PathBuf>, ConfigError> {
    if path.is_file() {
        return Ok(vec![path.to_owned()]);
    }
    let failed = |error: std::io::Error| ConfigError::File { path: path.to_owned(), reason: error.to_string() };
    if !path.is_dir() {
        return Err(ConfigError::Path(path.to_owned()));
    }
    let mut files = Vec::new();
    for entry in std::fs::read_dir(path).map_err(failed)? {
        let file = entry.map_err(failed)?.path();
        let yaml = file.extension().is_some_and(|extension| extension == "yml" || extension == "yaml");
        if yaml && file.is_file() {
            files.push(file);
        }
    }
    files.sort();
    Ok(files)
}
