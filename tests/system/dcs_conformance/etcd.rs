//! A private etcd in a temporary directory, on free ports.

use crate::common::ports::free_ports;
use crate::test_settings;
use patroni::config::{Settings, Store};
use patroni::dcs::etcd3::EtcdSettings;
use serde_json::json;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

pub struct Server {
    child: Child,
    dir: tempfile::TempDir,
    args: Vec<String>,
    scheme: &'static str,
    client_port: u16,
}

impl Server {
    /// If `args` start with `--cert-file`, the server uses TLS.
    pub async fn start(args: &[&str]) -> Self {
        let peer_port = free_port();
        let server = Self::spawn("n", peer_port, &format!("n=http://127.0.0.1:{peer_port}"), args);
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
        let members = [("n0", free_port()), ("n1", free_port()), ("n2", free_port())];
        let cluster = members.map(|(name, port)| format!("{name}=http://127.0.0.1:{port}")).join(",");
        let servers: Vec<Self> = members.iter().map(|(name, port)| Self::spawn(name, *port, &cluster, &[])).collect();
        for server in &servers {
            server.ready().await;
        }
        servers
    }

    fn spawn(name: &str, peer_port: u16, cluster: &str, args: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let client_port = free_port();
        let scheme = if args.iter().any(|a| a.starts_with("--cert-file")) { "https" } else { "http" };
        let client_url = format!("{scheme}://127.0.0.1:{client_port}");
        let peer_url = format!("http://127.0.0.1:{peer_port}");
        let mut all: Vec<String> = Vec::new();
        for (option, value) in [
            ("--name", name),
            ("--data-dir", dir.path().join("data").to_str().unwrap()),
            ("--listen-client-urls", &client_url),
            ("--advertise-client-urls", &client_url),
            ("--listen-peer-urls", &peer_url),
            ("--initial-advertise-peer-urls", &peer_url),
            ("--initial-cluster", cluster),
            // One-second leases need a short heartbeat.
            ("--heartbeat-interval", "50"),
            ("--election-timeout", "500"),
        ] {
            all.extend([option.to_owned(), value.to_owned()]);
        }
        // Reduces the load on the disk.
        all.push("--unsafe-no-fsync".to_owned());
        all.extend(args.iter().map(|a| (*a).to_owned()));
        Self { child: spawn(&all), dir, args: all, scheme, client_port }
    }

    async fn ready(&self) {
        let deadline = Duration::from_secs(30);
        let listening = async {
            while tokio::net::TcpStream::connect(("127.0.0.1", self.client_port)).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(deadline, listening).await.expect("etcd does not start");
        if self.scheme == "http" {
            let answering = async {
                while self.client().await.status().await.is_err() {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            };
            tokio::time::timeout(deadline, answering).await.expect("etcd does not answer");
        }
    }

    pub fn host(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    pub async fn client(&self) -> etcd_client::Client {
        etcd_client::Client::connect([format!("http://{}", self.host())], None).await.unwrap()
    }

    pub fn signal(&self, name: &str) {
        crate::common::signal::kill(name, self.child.id());
    }

    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Deletes the data. Call it after [`Self::kill`].
    pub fn forget(&self) {
        std::fs::remove_dir_all(self.dir.path().join("data")).unwrap();
    }

    /// Starts it again after [`Self::kill`], with its data.
    pub async fn restart(&mut self) {
        self.child = spawn(&self.args);
        assert!(self.dir.path().exists());
        self.ready().await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may be dead already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn spawn(args: &[String]) -> Child {
    let mut command = Command::new("etcd");
    command.args(args).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().unwrap()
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
        "username": login.map(|login| &login.username),
        "password": login.map(|login| login.password.reveal()),
    });
    Store::new(name, section.as_object().cloned().unwrap_or_default())
}
