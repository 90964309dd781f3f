//! The REST API of real members: with PostgreSQL frozen, after reloads, and between members.

use super::harness::{Cluster, Node, NodeOptions, wait_for};
use openssl::asn1::Asn1Time;
use openssl::bn::BigNum;
use openssl::hash::MessageDigest;
use openssl::pkey::{PKey, Private};
use openssl::rsa::Rsa;
use openssl::ssl::{SslConnector, SslFiletype, SslMethod, SslVerifyMode};
use openssl::x509::extension::BasicConstraints;
use openssl::x509::{X509, X509NameBuilder};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The postmaster and its children.
fn server_processes(node: &Node) -> Vec<u32> {
    let postmaster = node.postmaster().unwrap();
    let parent = |pid: u32| -> Option<u32> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()
    };
    let all = std::fs::read_dir("/proc").unwrap().flatten().filter_map(|e| e.file_name().to_str()?.parse().ok());
    all.filter(|pid| *pid == postmaster || parent(*pid) == Some(postmaster)).collect()
}

fn signal(name: &str, processes: &[u32]) {
    for pid in processes {
        crate::common::process::kill(name, *pid);
    }
}

#[apply(system_test)]
fn checks_respond_correctly_while_postgres_is_frozen() {
    let cluster = Cluster::with_members("frozen", 1);
    let node = &cluster.nodes[0];
    cluster.wait("the first check", 10, || node.get("/primary").code == 200);
    let frozen = server_processes(node);
    assert!(frozen.len() > 3, "{frozen:?}");
    signal("STOP", &frozen);
    let begin = Instant::now();
    let (mut slow, mut all, mut slowest) = (0, 0, Duration::ZERO);
    let mut last = (0, Value::Null, 0);
    while begin.elapsed() < Duration::from_secs(6) {
        for path in ["/primary", "/patroni", "/health", "/replica", "/liveness", "/readiness", "/metrics"] {
            let asked = Instant::now();
            let reply = node.get(path);
            let took = asked.elapsed();
            all += 1;
            // A request that queried the server would take more than two seconds.
            slow += u32::from(took > Duration::from_millis(500));
            slowest = slowest.max(took);
            match path {
                // The lease lasts longer than this.
                "/primary" | "/liveness" | "/readiness" => assert_eq!(reply.code, 200, "{path}: {}", reply.body),
                "/patroni" => last.1 = reply.json(),
                "/health" => last.2 = reply.code,
                _ => {}
            }
            last.0 += 1;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    signal("CONT", &frozen);
    assert_eq!((last.1["state"].as_str(), last.2), (Some("unknown"), 503), "{}", last.1);
    // Other load on the machine may delay some requests. If they waited for the server, most would be slow.
    assert!(slow * 2 <= all, "{slow} of {all} were slow, at most {slowest:?}");
    cluster.wait("the server to be seen again", 10, || node.get("/patroni").json()["state"] == "running");
    assert_eq!((node.get("/primary").code, node.get("/health").code), (200, 200));
}

struct Authority {
    dir: PathBuf,
    certificate: X509,
    key: PKey<Private>,
}

impl Authority {
    fn new(dir: &Path) -> Self {
        let key = PKey::from_rsa(Rsa::generate(2048).unwrap()).unwrap();
        let certificate = Self::sign("ca", 1, &key, None, &key);
        let dir = dir.join("tls");
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("ca.crt"), certificate.to_pem().unwrap()).unwrap();
        let own = Self { dir, certificate, key };
        own.issue("client", 9);
        own
    }

    fn sign(name: &str, serial: u32, key: &PKey<Private>, issuer: Option<&X509>, by: &PKey<Private>) -> X509 {
        let mut subject = X509NameBuilder::new().unwrap();
        subject.append_entry_by_text("CN", name).unwrap();
        let subject = subject.build();
        let mut builder = X509::builder().unwrap();
        builder.set_version(2).unwrap();
        builder.set_serial_number(&BigNum::from_u32(serial).unwrap().to_asn1_integer().unwrap()).unwrap();
        builder.set_subject_name(&subject).unwrap();
        builder.set_issuer_name(issuer.map_or(&*subject, |i| i.subject_name())).unwrap();
        builder.set_pubkey(key).unwrap();
        builder.set_not_before(&Asn1Time::days_from_now(0).unwrap()).unwrap();
        builder.set_not_after(&Asn1Time::days_from_now(2).unwrap()).unwrap();
        if issuer.is_none() {
            builder.append_extension(BasicConstraints::new().critical().ca().build().unwrap()).unwrap();
        }
        builder.sign(by, MessageDigest::sha256()).unwrap();
        builder.build()
    }

    /// Writes `<name>.crt` and `<name>.key`.
    fn issue(&self, name: &str, serial: u32) {
        let key = PKey::from_rsa(Rsa::generate(2048).unwrap()).unwrap();
        let certificate = Self::sign(name, serial, &key, Some(&self.certificate), &self.key);
        std::fs::write(self.file(&format!("{name}.crt")), certificate.to_pem().unwrap()).unwrap();
        std::fs::write(self.file(&format!("{name}.key")), key.private_key_to_pem_pkcs8().unwrap()).unwrap();
        crate::common::process::give_to_postgres(&self.dir);
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Sends a request with a client certificate. Returns the serial number of the server's certificate and the
    /// response.
    fn ask(&self, port: u16, method: &str, path: &str, body: &str, header: &str) -> Option<(String, u16, String)> {
        let mut connector = SslConnector::builder(SslMethod::tls_client()).unwrap();
        connector.set_ca_file(self.file("ca.crt")).unwrap();
        connector.set_verify(SslVerifyMode::PEER);
        connector.set_certificate_file(self.file("client.crt"), SslFiletype::PEM).unwrap();
        connector.set_private_key_file(self.file("client.key"), SslFiletype::PEM).unwrap();
        let tcp = TcpStream::connect(("127.0.0.1", port)).ok()?;
        tcp.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let mut config = connector.build().configure().unwrap();
        config.set_verify_hostname(false);
        let mut stream = config.connect("localhost", tcp).ok()?;
        let serial = stream.ssl().peer_certificate()?.serial_number().to_bn().ok()?.to_dec_str().ok()?.to_string();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{header}Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).ok()?;
        let mut response = String::new();
        let _end = stream.read_to_string(&mut response);
        let (head, body) = response.split_once("\r\n\r\n")?;
        Some((serial, head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
    }

    fn serial(&self, port: u16) -> Option<String> {
        self.ask(port, "GET", "/primary", "", "").filter(|a| a.1 == 200).map(|a| a.0)
    }
}

/// Patches a section of the member's file and reloads it.
pub fn reconfigure(node: &Node, section: &str, change: &Value) {
    let mut config: Value = serde_json::from_str(&std::fs::read_to_string(&node.config_file).unwrap()).unwrap();
    for (key, value) in change.as_object().unwrap() {
        config[section][key] = value.clone();
    }
    std::fs::write(&node.config_file, config.to_string()).unwrap();
    node.agent.signal("HUP");
}

#[apply(system_test)]
fn listener_and_certificates_follow_a_reload() {
    let cluster = Cluster::with_members("relisten", 1);
    let node = &cluster.nodes[0];
    let authority = Authority::new(&cluster.dir);
    authority.issue("server", 2);
    let api_url = || {
        cluster.key("members/postgres-0").and_then(|v| {
            let member: Value = serde_json::from_str(&v).ok()?;
            member["api_url"].as_str().map(str::to_owned)
        })
    };
    let port = node.api_port;
    reconfigure(
        node,
        "restapi",
        &json!({"certfile": authority.file("server.crt"), "keyfile": authority.file("server.key")}),
    );
    cluster.wait("TLS", 10, || authority.serial(port).as_deref() == Some("2"));
    cluster.wait("the address to be published", 10, || api_url() == Some(format!("https://127.0.0.1:{port}/patroni")));
    assert_eq!(node.get("/primary").code, 0, "no plain response any more");

    // Renewed under the same name: the settings do not change.
    authority.issue("server", 3);
    node.agent.signal("HUP");
    cluster.wait("the renewed certificate", 10, || authority.serial(port).as_deref() == Some("3"));
    std::fs::write(authority.file("server.key"), "half written").unwrap();
    node.agent.signal("HUP");
    cluster.wait("the complaint", 10, || node.log().contains("REST API keeps its former settings: restapi.keyfile"));
    assert_eq!(authority.serial(port).as_deref(), Some("3"));
    authority.issue("server", 4);
    node.agent.signal("HUP");
    cluster.wait("the next certificate", 10, || authority.serial(port).as_deref() == Some("4"));

    // Move to another port, which is in use at first.
    let other = crate::common::process::free_ports(1)[0];
    let squatter = std::net::TcpListener::bind(("127.0.0.1", other)).unwrap();
    let address = format!("127.0.0.1:{other}");
    reconfigure(node, "restapi", &json!({"listen": address, "connect_address": address}));
    cluster.wait("the complaint", 10, || {
        node.log().contains(&format!("REST API keeps its former settings: restapi.listen '{address}'"))
    });
    let served = format!("https://127.0.0.1:{port}/patroni");
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(4) {
        assert_eq!(authority.serial(port).as_deref(), Some("4"), "the former address serves on");
        assert_eq!(api_url().as_deref(), Some(served.as_str()), "and is what is published");
        std::thread::sleep(Duration::from_millis(100));
    }
    drop(squatter);
    // Without another reload.
    cluster.wait("the other port", 30, || authority.serial(other).as_deref() == Some("4"));
    cluster.wait("the address to be published", 10, || api_url() == Some(format!("https://{address}/patroni")));
    cluster.wait("the former port to be closed", 10, || TcpStream::connect(("127.0.0.1", port)).is_err());
    assert_eq!(node.sql("SELECT pg_is_in_recovery()"), Ok("f".to_owned()));
}

#[apply(system_test)]
fn members_show_each_other_certificate_and_password() {
    let mut cluster = Cluster::new("mutual");
    let authority = Authority::new(&cluster.dir);
    authority.issue("server", 2);
    let (crt, key, ca) = (authority.file("server.crt"), authority.file("server.key"), authority.file("ca.crt"));
    for number in 0..2 {
        let options = NodeOptions::new(number).with(json!({
            "restapi": {
                "certfile": crt, "keyfile": key, "cafile": ca, "verify_client": "required",
                "authentication": {"username": "u", "password": "p"},
            },
            "ctl": {"certfile": authority.file("client.crt"), "keyfile": authority.file("client.key")},
            "bootstrap": {"dcs": {"failsafe_mode": true}},
        }));
        cluster.add(options);
        cluster.wait_leader(40);
    }
    cluster.wait_streaming(1, 60);
    let ports = [cluster.nodes[0].api_port, cluster.nodes[1].api_port];
    assert_eq!(cluster.nodes[0].get("/primary").code, 0, "a client certificate is required");
    let body = json!({"leader": "postgres-0", "candidate": "postgres-1"}).to_string();
    let refused = authority.ask(ports[0], "POST", "/switchover", &body, "").unwrap();
    assert_eq!((refused.1, refused.2.as_str()), (401, "no auth header received"));
    // The leader queries the candidate before a switchover.
    cluster.wait("the candidate to see its server run", 30, || {
        authority
            .ask(ports[1], "GET", "/patroni", "", "")
            .is_some_and(|reply| reply.2.contains("\"state\": \"running\""))
    });
    let password = "Authorization: Basic dTpw\r\n";
    cluster.switch_over_by(1, || {
        let (_, code, text) = authority.ask(ports[0], "POST", "/switchover", &body, password).unwrap();
        (code, text)
    });
    assert_eq!(cluster.wait_other_leader(0, 30), 1);
    cluster.wait_streaming(1, 60);
    // Without the DCS, the primary keeps running only if the other member accepts its POST.
    let is_complete =
        || authority.ask(ports[0], "GET", "/failsafe", "", "").is_some_and(|a| a.2.matches("https://").count() == 2);
    cluster.wait("the map", 15, is_complete);
    cluster.freeze_store();
    let active =
        || authority.ask(ports[1], "GET", "/patroni", "", "").is_some_and(|a| a.2.contains("failsafe_mode_is_active"));
    wait_for("fail-safe mode", 20, active);
    std::thread::sleep(Duration::from_secs(3));
    assert!(cluster.nodes[1].is_writable() && active(), "{}", cluster.logs());
    cluster.thaw_store();
    wait_for("the end of it", 20, || !active());
}
