//! ZooKeeper for the members of a test.

use crate::common::process::{Program, as_postgres, free_ports, give_to_postgres};
use crate::common::zookeeper::{self as client, Client};
use std::collections::BTreeMap;
use std::io::Result;
use std::path::Path;

/// Writes its configuration and returns its port.
pub fn prepare(dir: &Path) -> u16 {
    let (port, own) = (free_ports(1)[0], dir.join("zookeeper"));
    std::fs::create_dir_all(&own).unwrap();
    client::configure(&own, port);
    give_to_postgres(&own);
    port
}

pub fn start(dir: &Path) -> Program {
    let mut command = as_postgres("java");
    command.current_dir(dir).args(client::arguments(&dir.join("zookeeper")));
    Program::start(command, &dir.join("zookeeper.log"))
}

/// All keys with this prefix, or `None` if there is no response.
pub fn read(port: u16, prefix: &str) -> Option<BTreeMap<String, String>> {
    let mut found = BTreeMap::new();
    let folder = if prefix.ends_with('/') { prefix.trim_end_matches('/') } else { prefix };
    collect(&mut Client::connect(port).ok()?, folder, &mut found).ok()?;
    Some(found)
}

/// Collects the node and its descendants, except parent nodes without a value.
fn collect(client: &mut Client, path: &str, found: &mut BTreeMap<String, String>) -> Result<()> {
    let value = if path.is_empty() { None } else { client.get(path)? };
    let names = client.children(if path.is_empty() { "/" } else { path })?;
    found.extend(value.filter(|value| !value.is_empty() || names.is_empty()).map(|value| (path.to_owned(), value)));
    // Skip ZooKeeper's own nodes.
    names
        .iter()
        .filter(|name| *name != "zookeeper")
        .try_for_each(|name| collect(client, &format!("{path}/{name}"), found))
}

/// Deletes the node at this path and its descendants.
pub fn delete(port: u16, prefix: &str) {
    fn remove(client: &mut Client, path: &str) {
        let names = client.children(if path.is_empty() { "/" } else { path }).unwrap();
        for name in names.iter().filter(|name| *name != "zookeeper") {
            remove(client, &format!("{path}/{name}"));
        }
        if !path.is_empty() {
            client.delete(path).unwrap();
        }
    }
    remove(&mut Client::connect(port).unwrap(), prefix.trim_end_matches('/'));
}
