//! A private etcd in a temporary directory, on free ports.

use crate::common::etcd::{Etcd, local_url};
use crate::common::process::{Program, free_ports};
use crate::test_settings;
use patroni::config::{Settings, Store};
use patroni::dcs::etcd3::EtcdSettings;
use patroni::net::Verify;
use serde_json::json;
use std::path::Path;
use std::time::Duration;

pub struct Server {
    /// `None` after [`Self::kill`].
    program: Option<Program>,
    etcd: Etcd,
    _dir: tempfile::TempDir,
    client_port: u16,
}

impl Server {
    /// If `args` start with `--cert-file`, the server uses TLS.
    pub async fn start(args: &[&str]) -> Self {
        let server = Self::spawn(&[local_url(free_port())], 0, args);
        server.ready().await;
        server
    }

    /// A TLS server that requires client certificates. The certificate in `dir` is also the CA.
    pub async fn with_certificates(dir: &Path, args: &[&str]) -> Self {
        let file = |option: &str, name: &str| format!("--{option}={}", dir.join(name).display());
        let files = [file("cert-file", "cert.pem"), file("key-file", "key.pem"), file("trusted-ca-file", "cert.pem")];
        Self::start(&[&files.each_ref().map(String::as_str)[..], &["--client-cert-auth"], args].concat()).await
    }

    /// A cluster of three servers.
    pub async fn start_three() -> Vec<Self> {
        let peers = [(); 3].map(|()| local_url(free_port()));
        let servers: Vec<Self> = (0..peers.len()).map(|index| Self::spawn(&peers, index, &[])).collect();
        for server in &servers {
            server.ready().await;
        }
        servers
    }

    fn spawn(peers: &[String], index: usize, args: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let client_port = free_port();
        let scheme = if args.iter().any(|a| a.starts_with("--cert-file")) { "https" } else { "http" };
        let mut etcd = Etcd::member(dir.path(), &format!("{scheme}://127.0.0.1:{client_port}"), peers, index);
        // One-second leases need a short heartbeat.
        let timing = ["--heartbeat-interval=50", "--election-timeout=500"];
        etcd.options = timing.iter().chain(args).map(|&option| option.to_owned()).collect();
        Self { program: Some(etcd.start()), etcd, _dir: dir, client_port }
    }

    async fn ready(&self) {
        let deadline = Duration::from_secs(30);
        let listening = async {
            while tokio::net::TcpStream::connect(("127.0.0.1", self.client_port)).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(deadline, listening).await.expect("etcd does not start");
        if self.etcd.client_url.starts_with("http:") {
            let responding = async {
                while self.client().await.status().await.is_err() {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            };
            tokio::time::timeout(deadline, responding).await.expect("etcd does not respond");
        }
    }

    pub fn host(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    pub async fn client(&self) -> etcd_client::Client {
        etcd_client::Client::connect([format!("http://{}", self.host())], None).await.unwrap()
    }

    pub fn signal(&self, name: &str) {
        self.program.as_ref().unwrap().signal(name);
    }

    pub fn kill(&mut self) {
        self.program = None;
    }

    /// Deletes the data. Call it after [`Self::kill`].
    pub fn forget(&self) {
        std::fs::remove_dir_all(self.etcd.data_dir()).unwrap();
    }

    /// Starts it again after [`Self::kill`], with its data.
    pub async fn restart(&mut self) {
        self.program = Some(self.etcd.start());
        self.ready().await;
    }
}

pub fn free_port() -> u16 {
    free_ports(1)[0]
}

pub fn store(hosts: &[String]) -> EtcdSettings {
    EtcdSettings {
        hosts: hosts.to_vec(),
        https: false,
        use_proxies: false,
        srv: None,
        srv_suffix: None,
        cacert: None,
        cert: None,
        key: None,
        verify: Verify::Full,
        authentication: None,
    }
}

pub fn settings(scope: &str, name: &str, store: EtcdSettings) -> Settings {
    test_settings::settings(|s| {
        scope.clone_into(&mut s.scope);
        name.clone_into(&mut s.name);
        s.store = section("etcd3", &store);
    })
}

/// The configuration section for these settings.
pub fn section(name: &'static str, etcd: &EtcdSettings) -> Store {
    let login = etcd.authentication.as_ref();
    let section = json!({
        "hosts": etcd.hosts,
        "protocol": if etcd.https { "https" } else { "http" },
        "use_proxies": etcd.use_proxies,
        "cacert": etcd.cacert,
        "cert": etcd.cert,
        "key": etcd.key,
        "verify": etcd.verify != Verify::None,
        "verify_hostname": etcd.verify != Verify::Chain,
        "hostname_checks_common_name": etcd.verify != Verify::AlternativeNames,
        "username": login.map(|login| &login.username),
        "password": login.map(|login| login.password.reveal()),
    });
    Store::new(name, section.as_object().cloned().unwrap_or_default())
}
