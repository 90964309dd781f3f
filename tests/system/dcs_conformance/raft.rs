//! The embedded store: nodes in this process, as agents keep them, with real files and sockets.

use crate::common::ports::free_ports;
use crate::dcs_conformance::bench::{Bench, TIME_LIMIT, soon};
use crate::test_settings;
use patroni::clock::Clock;
use patroni::config::Settings;
use patroni::config::Store;
use patroni::config::settings::Secret;
use patroni::dcs::Dcs;
use patroni::dcs::failover::Retries;
use patroni::dcs::raft::protocol::{Action, Command, Expect, Request, Response};
use patroni::dcs::raft::{Client, Security, Wire};
use patroni::dcs::raft::{RaftPace, RaftSettings};
use serde_json::json;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// The nodes run until the process exits. Dropping this value removes their files.
pub struct RaftBench {
    addresses: Vec<String>,
    directory: tempfile::TempDir,
    client: Client,
}

impl RaftBench {
    /// Starts the nodes and waits for a leader.
    pub async fn new(nodes: usize) -> Self {
        // As in an agent. The nodes raise their priority, and would starve their client.
        patroni::sys::raise_priority();
        let addresses: Vec<String> = free_ports(nodes).iter().map(|port| format!("127.0.0.1:{port}")).collect();
        // Use tmpfs if possible, because a slow disk would stall a node.
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let clock = Clock::system();
        let raft = raft(None, &addresses, &directory);
        let wire = Arc::new(Wire::new(Arc::new(Security::new(&raft).unwrap()), clock.clone()));
        let client = Client::new(None, wire, addresses.clone(), 0, clock);
        let bench = Self { addresses, directory, client };
        for number in 0..nodes {
            drop(patroni::dcs::connect(&bench.settings(number, "first", ""), Clock::system()).unwrap());
        }
        // The first election may take longer than the request timeout.
        let first = || Request::Read { prefix: "/".to_owned() };
        soon(async { while bench.client.ask(first(), Retries::UntilTimeout, TIME_LIMIT).await.is_err() {} }).await;
        bench
    }

    /// The settings of a member whose agent runs this node.
    fn settings(&self, number: usize, scope: &str, name: &str) -> Settings {
        let own = self.addresses.get(number % self.addresses.len());
        test_settings::settings(|settings| {
            scope.clone_into(&mut settings.scope);
            name.clone_into(&mut settings.name);
            settings.store = section(&raft(own.cloned(), &self.addresses, &self.directory));
        })
    }

    async fn write(&self, action: Action) {
        let command = Command { id: fastrand::u64(1..), writer: 0, session: None, action };
        let response = self.client.ask(Request::Write(command), Retries::UntilTimeout, TIME_LIMIT).await;
        assert!(matches!(response, Ok(Response::Applied(Ok(_)))), "{response:?}");
    }
}

fn raft(own: Option<String>, all: &[String], directory: &tempfile::TempDir) -> RaftSettings {
    RaftSettings {
        partner_addrs: all.iter().filter(|address| Some(*address) != own.as_ref()).cloned().collect(),
        self_addr: own,
        bind_addr: None,
        password: Some(Secret::new("conformance".to_owned())),
        data_dir: directory.path().to_owned(),
        cacert: None,
        cert: None,
        key: None,
        // A node closes its watches if its leader is unreachable this long. The default is short for a busy machine.
        revoked_keys: Vec::new(),
        spare_voters: Vec::new(),
        pace: RaftPace {
            min_timeout: Duration::from_secs(4),
            max_timeout: Duration::from_secs(5),
            slack: Duration::ZERO,
            ..RaftPace::default()
        },
    }
}

/// The configuration section for these settings.
pub fn section(raft: &RaftSettings) -> Store {
    let section = json!({
        "self_addr": raft.self_addr,
        "partner_addrs": raft.partner_addrs,
        "password": raft.password.as_ref().map(Secret::reveal),
        "data_dir": raft.data_dir,
        "append_entries_period": raft.pace.heartbeat.as_secs_f64(),
        "min_timeout": raft.pace.min_timeout.as_secs_f64(),
        "max_timeout": raft.pace.max_timeout.as_secs_f64(),
    });
    Store::new("raft", section.as_object().cloned().unwrap_or_default())
}

impl Bench for RaftBench {
    fn clock(&self) -> Clock {
        Clock::system()
    }

    fn session(&self, scope: &str, name: &str, ttl: Duration) -> Arc<dyn Dcs> {
        // Members of one cluster use different nodes.
        let mut settings = self.settings(name.bytes().map(usize::from).sum(), scope, name);
        settings.global.ttl = ttl;
        patroni::dcs::connect(&settings, Clock::system()).unwrap()
    }

    fn without_session(&self, scope: &str) -> Arc<dyn Dcs> {
        patroni::dcs::connect_without_session(&self.settings(0, scope, ""), Clock::system()).unwrap()
    }

    fn settings(&self, scope: &str, name: &str) -> Settings {
        self.settings(name.bytes().map(usize::from).sum(), scope, name)
    }

    fn put<'a>(&'a self, key: &'a str, value: &'a str) -> Pin<Box<dyn Future<Output = ()> + 'a>> {
        let (key, value) = (key.to_owned(), value.to_owned());
        Box::pin(self.write(Action::Put { key, value, expect: Expect::Anything, bound: false }))
    }

    fn delete<'a>(&'a self, key: &'a str) -> Pin<Box<dyn Future<Output = ()> + 'a>> {
        Box::pin(self.write(Action::Delete { key: key.to_owned(), value: None, version: None }))
    }

    fn get<'a>(&'a self, key: &'a str) -> Pin<Box<dyn Future<Output = Option<String>> + 'a>> {
        Box::pin(async move {
            let request = Request::Read { prefix: key.to_owned() };
            let response = self.client.ask(request, Retries::UntilTimeout, TIME_LIMIT).await;
            let Ok(Response::Items { items, .. }) = response else { panic!("{response:?}") };
            items.into_iter().find(|item| item.key == key).map(|item| item.value)
        })
    }
}
