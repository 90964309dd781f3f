//! The command line of `patroni demo`.

use clap::{Parser, ValueEnum};
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// Starts a complete cluster and a small application on this machine, displays them, and stops them on exit.
///
/// Only PostgreSQL has to be installed. All processes run as the caller, or as the user `postgres` if the caller is
/// root. They listen on 127.0.0.1 only and trust every local user, so do not store secrets in the demo.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "patroni demo",
    max_term_width = 80,
    after_help = "Ctrl-C or SIGTERM stops everything cleanly; a second signal kills it.\n\
    The exit code is 0, or 1 if the cluster could not be started or a member exited unexpectedly."
)]
pub struct Options {
    /// Number of members, 1 to 9
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub nodes: u8,
    /// Directory for all files, which must be empty or not exist; it is kept afterwards. Default: a temporary directory
    /// that is removed on exit
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// First ports for PostgreSQL, the REST API and the DCS; a single number applies to all three. Ports in use are
    /// skipped
    #[arg(long, value_name = "PORT[,PORT,PORT]", default_value_t = FirstPorts::default())]
    pub ports: FirstPorts,
    /// The DCS: the embedded store, or an etcd, which must be in PATH
    #[arg(long, value_enum, default_value_t = StoreKind::Raft)]
    pub dcs: StoreKind,
    /// Replication mode: whether commits wait for a standby, and which standbys may take over. Default: quorum, as
    /// after `patroni init`
    #[arg(long, value_enum)]
    pub mode: Option<Mode>,
    /// Print only one line of JSON on standard output, once all members are up: name, api_url, conn_url, agent_pid and
    /// postmaster_pid for each of the `members`
    #[arg(long)]
    pub json: bool,
    /// Stop after this many seconds
    #[arg(long, value_name = "N")]
    pub seconds: Option<u32>,
}

impl Options {
    /// Checks for conflicting options.
    ///
    /// # Errors
    /// The message for the user.
    pub fn check(&self) -> Result<(), String> {
        if self.mode.is_some_and(|mode| mode != Mode::Async) && self.nodes < 2 {
            return Err("--mode sync and --mode quorum need a standby: --nodes 2 or more".to_owned());
        }
        Ok(())
    }
}

/// `--dcs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StoreKind {
    Raft,
    Etcd3,
}

/// `--mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    Async,
    Sync,
    Quorum,
}

/// `--ports`: where the search for free ports begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FirstPorts {
    pub postgres: u16,
    pub api: u16,
    pub store: u16,
}

impl Default for FirstPorts {
    fn default() -> Self {
        Self { postgres: 5432, api: 8008, store: 2222 }
    }
}

impl fmt::Display for FirstPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{},{}", self.postgres, self.api, self.store)
    }
}

impl FromStr for FirstPorts {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let port = |word: &str| match word.trim().parse() {
            Ok(0) | Err(_) => Err(format!("'{word}' is not a valid port (1 to 65535)")),
            Ok(port) => Ok(port),
        };
        match text.split(',').map(port).collect::<Result<Vec<u16>, _>>()?.as_slice() {
            [all] => Ok(Self { postgres: *all, api: *all, store: *all }),
            [postgres, api, store] => Ok(Self { postgres: *postgres, api: *api, store: *store }),
            _ => Err("specify one port or three".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(words: &[&str]) -> Result<Options, String> {
        let options = Options::try_parse_from(["patroni demo"].iter().chain(words)).map_err(|e| e.to_string())?;
        options.check().map(|()| options)
    }

    #[test]
    fn options_are_read() {
        let options = read(&[]).unwrap();
        assert_eq!((options.nodes, options.ports), (3, FirstPorts { postgres: 5432, api: 8008, store: 2222 }));
        assert_eq!((options.dcs, options.mode), (StoreKind::Raft, None));
        let options = read(&["--ports", "7000", "--mode", "quorum", "--dcs=etcd3", "--seconds", "5"]).unwrap();
        assert_eq!(options.ports, FirstPorts { postgres: 7000, api: 7000, store: 7000 });
        assert_eq!((options.dcs, options.mode, options.seconds), (StoreKind::Etcd3, Some(Mode::Quorum), Some(5)));
        assert_eq!(read(&["--ports", "1,2,3"]).unwrap().ports, FirstPorts { postgres: 1, api: 2, store: 3 });
    }

    #[test]
    fn invalid_options_are_named_in_the_error() {
        for (words, part) in [
            (&["--nodes", "0"][..], "0 is not in 1..=9"),
            (&["--nodes", "10"], "10 is not in 1..=9"),
            (&["--nodes", "1", "--mode", "sync"], "--nodes 2"),
            (&["--ports", "0"], "'0' is not a valid port"),
            (&["--ports", "1,2"], "one port or three"),
            (&["--ports", "70000"], "'70000' is not a valid port"),
            (&["--dcs", "consul"], "'consul'"),
            (&["--mode", "perhaps"], "'perhaps'"),
            (&["--seconds", "-1"], "-1"),
            (&["more"], "'more'"),
        ] {
            let error = read(words).unwrap_err();
            assert!(error.contains(part), "{words:?}: {error}");
        }
    }
}
