//! Configuration: merges YAML files, the environment and the dynamic configuration into validated, typed settings.

mod agent;
mod archiving;
pub mod backup;
mod build;
mod clients;
mod controller;
mod ctl;
mod decode;
mod effective;
pub mod environment;
mod error;
pub mod fixed;
pub mod generate;
mod global;
pub mod hba;
pub mod keys;
pub mod known;
mod layers;
pub mod loose;
pub mod masked;
pub mod membership;
mod options;
pub mod parameters;
mod patch;
mod places;
mod postgresql;
mod protection;
pub mod published;
pub mod python;
mod reader;
mod roles;
mod sections;
pub mod settings;
mod standby_cluster;
mod store;
pub mod unsupported;
pub mod validate;
pub mod words;
pub mod yaml;

pub use agent::{Config, Warnings};
pub use build::complaints;
pub use controller::ControllerConfig;
pub use ctl::{CtlConfig, Remote, for_editing};
pub use decode::{decode, read_text};
pub use error::ConfigError;
pub use global::permanent_slots_key;
pub use patch::{patch, same};
pub use reader::Section;
pub use settings::{ByRole, Citus, DynamicConfig, PgRole, RoleSettings, Settings};
pub use standby_cluster::StandbyCluster;
pub use store::{Store, StoreKind};

#[cfg(test)]
mod dynamic_tests;
#[cfg(test)]
mod environment_tests;
#[cfg(test)]
mod keys_tests;
#[cfg(test)]
mod testing;
