//! The I/O that validation needs: name resolution, ports, files and binaries. The rest of validation is pure.

use serde_json::Value;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;

/// What is at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    Nothing,
    Directory,
    /// Anything other than a directory.
    File,
}

/// Access to the host. Every call returns within seconds.
pub trait Probe {
    /// The first address of a host.
    ///
    /// # Errors
    /// Resolution failed. The message is Python's.
    fn resolve(&self, host: &str, port: u16) -> Result<SocketAddr, String>;

    /// Whether something accepts connections there.
    fn accepts(&self, address: SocketAddr) -> bool;

    /// Follows symbolic links.
    fn look(&self, path: &Path) -> Found;

    /// The entries of a directory.
    ///
    /// # Errors
    /// The directory is unreadable. The message is Python's.
    fn names(&self, directory: &Path) -> Result<Vec<String>, String>;

    /// The content of a file.
    ///
    /// # Errors
    /// As [`Probe::names`].
    fn text(&self, file: &Path) -> Result<String, String>;

    /// Whether this executable exists in the directory or, without one, in `PATH`.
    fn has_program(&self, name: &str, directory: Option<&str>) -> bool;

    /// The output of `postgres --version`.
    ///
    /// # Errors
    /// The command failed. The message is Patroni's.
    fn postgres_version(&self, name: &str, directory: Option<&str>) -> Result<String, String>;
}

/// The host, and the values of other keys that checks depend on.
pub(super) struct Surroundings<'a> {
    pub probe: &'a dyn Probe,
    /// Accept listen ports that are in use.
    pub ignore_listen_port: bool,
    pub consul: &'a Value,
    bin_dir: Option<&'a str>,
    bin_names: HashMap<&'a str, &'a str>,
}

impl<'a> Surroundings<'a> {
    pub fn new(tree: &'a serde_json::Map<String, Value>, probe: &'a dyn Probe, ignore_listen_port: bool) -> Self {
        let postgresql = tree.get("postgresql");
        let bin_dir = postgresql.and_then(|pg| pg.get("bin_dir")).and_then(Value::as_str).filter(|dir| !dir.is_empty());
        let bin_names = postgresql.and_then(|pg| pg.get("bin_name")).and_then(Value::as_object);
        let bin_names =
            bin_names.into_iter().flatten().filter_map(|(name, own)| Some((name.as_str(), own.as_str()?))).collect();
        Self { probe, ignore_listen_port, consul: tree.get("consul").unwrap_or(&Value::Null), bin_dir, bin_names }
    }

    /// The directory of the PostgreSQL binaries; `None`: search `PATH`.
    pub fn bin_dir(&self) -> Option<&str> {
        self.bin_dir
    }

    /// The installed name of a PostgreSQL binary.
    pub fn bin_name<'b>(&'b self, program: &'b str) -> &'b str {
        self.bin_names.get(program).copied().unwrap_or(program)
    }
}
