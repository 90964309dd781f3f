//! A PostgreSQL connection that can be abandoned at any time.

use super::record::Reign;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio_postgres::{Client, Config, NoTls};

/// The port of PostgreSQL on every node.
pub const PORT: u16 = 5432;

/// The timeline that a primary writes on, for `RETURNING`.
pub const TIMELINE: &str = "substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8)";

/// How to connect to a server.
#[derive(Clone, Debug)]
pub enum Way {
    /// Over the network.
    Address(Ipv4Addr),
    /// Through its socket, which no partition cuts.
    Socket(PathBuf),
}

/// Dropping a connection abandons its running statement.
pub struct Connection {
    pub client: Client,
    driver: JoinHandle<()>,
}

impl Connection {
    /// Connects within `time_limit`. `options`: settings of the session, as in `-c name=value`.
    pub async fn open(way: &Way, options: &str, time_limit: Duration) -> Option<Self> {
        let mut config = Config::new();
        match way {
            Way::Address(address) => config.hostaddr((*address).into()),
            Way::Socket(dir) => config.host_path::<&Path>(dir),
        };
        config.port(PORT).user("postgres").password("super").dbname("postgres").options(options);
        let (client, connection) = tokio::time::timeout(time_limit, config.connect(NoTls)).await.ok()?.ok()?;
        let driver = tokio::spawn(async move {
            // A connection error is reported through the client.
            connection.await.ok();
        });
        Some(Self { client, driver })
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// The reign that accepted a write, from the result of [`TIMELINE`].
pub fn reign(node: usize, timeline: &str) -> Reign {
    Reign { node, timeline: u32::from_str_radix(timeline, 16).unwrap() }
}
