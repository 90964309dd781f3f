//! TLS: server certificate, client certificates, renewal.

use super::client::{Reply, request, send, talk};
use super::fixture::snapshot;
use super::gateway::Fake;
use openssl::asn1::Asn1Time;
use openssl::bn::BigNum;
use openssl::hash::MessageDigest;
use openssl::pkey::{PKey, Private};
use openssl::rsa::Rsa;
use openssl::ssl::{SslConnector, SslFiletype, SslMethod, SslStream, SslVerifyMode};
use openssl::symm::Cipher;
use openssl::x509::extension::BasicConstraints;
use openssl::x509::{X509, X509Builder, X509NameBuilder};
use patroni::api::ServerHandle;
use patroni::api::server::start;
use patroni::config::settings::{RestApi, Secret, VerifyClient};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

struct Authority {
    dir: tempfile::TempDir,
    certificate: X509,
    key: PKey<Private>,
}

fn builder(name: &str, serial: u32, key: &PKey<Private>) -> X509Builder {
    let mut subject = X509NameBuilder::new().unwrap();
    subject.append_entry_by_text("CN", name).unwrap();
    let subject = subject.build();
    let mut builder = X509::builder().unwrap();
    builder.set_version(2).unwrap();
    builder.set_serial_number(&BigNum::from_u32(serial).unwrap().to_asn1_integer().unwrap()).unwrap();
    builder.set_subject_name(&subject).unwrap();
    builder.set_issuer_name(&subject).unwrap();
    builder.set_pubkey(key).unwrap();
    builder.set_not_before(&Asn1Time::days_from_now(0).unwrap()).unwrap();
    builder.set_not_after(&Asn1Time::days_from_now(2).unwrap()).unwrap();
    builder
}

fn new_key() -> PKey<Private> {
    PKey::from_rsa(Rsa::generate(2048).unwrap()).unwrap()
}

impl Authority {
    fn new() -> Self {
        let key = new_key();
        let mut builder = builder("Test CA", 1, &key);
        builder.append_extension(BasicConstraints::new().critical().ca().build().unwrap()).unwrap();
        builder.sign(&key, MessageDigest::sha256()).unwrap();
        let certificate = builder.build();
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("ca.crt"), certificate.to_pem().unwrap()).unwrap();
        Self { dir, certificate, key }
    }

    /// Writes `<name>.crt` and `<name>.key` (encrypted with `password`).
    fn issue(&self, name: &str, serial: u32, password: Option<&str>) -> (PathBuf, PathBuf) {
        let key = new_key();
        let mut builder = builder(name, serial, &key);
        builder.set_issuer_name(self.certificate.subject_name()).unwrap();
        builder.sign(&self.key, MessageDigest::sha256()).unwrap();
        let (crt, key_file) = (self.path(&format!("{name}.crt")), self.path(&format!("{name}.key")));
        std::fs::write(&crt, builder.build().to_pem().unwrap()).unwrap();
        let pem = match password {
            Some(p) => key.private_key_to_pem_pkcs8_passphrase(Cipher::aes_256_cbc(), p.as_bytes()).unwrap(),
            None => key.private_key_to_pem_pkcs8().unwrap(),
        };
        std::fs::write(&key_file, pem).unwrap();
        (crt, key_file)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn server(&self, change: impl FnOnce(&mut RestApi)) -> Result<(ServerHandle, Arc<Fake>), String> {
        let (crt, key) = self.issue("server", 2, None);
        let mut snapshot = snapshot();
        let restapi = &mut Arc::make_mut(&mut snapshot.settings).restapi;
        (restapi.certfile, restapi.keyfile) = (Some(crt), Some(key));
        restapi.cafile = Some(self.path("ca.crt"));
        change(restapi);
        let settings = Arc::clone(&snapshot.settings);
        let fake = Fake::new(snapshot);
        Ok((start(&settings, fake.clone()).map_err(|e| e.to_string())?, fake))
    }

    /// Sends a request over TLS with this client certificate. `None` if the handshake or the response failed.
    fn ask(&self, server: &ServerHandle, path: (&str, &str), certificate: Option<&Path>) -> Option<Reply> {
        let stream = self.connect(server.addresses()[0], certificate)?;
        let text = talk(stream, &request(path.0, path.1, None, &[]));
        (!text.is_empty()).then(|| Reply::parse(&text))
    }

    /// The serial number of the server's certificate.
    fn serial(&self, server: &ServerHandle) -> Option<u32> {
        let stream = self.connect(server.addresses()[0], None)?;
        let number = stream.ssl().peer_certificate()?.serial_number().to_bn().ok()?;
        number.to_dec_str().ok()?.parse().ok()
    }

    fn connect(&self, address: SocketAddr, certificate: Option<&Path>) -> Option<SslStream<TcpStream>> {
        let mut connector = SslConnector::builder(SslMethod::tls_client()).unwrap();
        connector.set_ca_file(self.path("ca.crt")).unwrap();
        connector.set_verify(SslVerifyMode::PEER);
        if let Some(crt) = certificate {
            connector.set_certificate_file(crt, SslFiletype::PEM).unwrap();
            connector.set_private_key_file(crt.with_extension("key"), SslFiletype::PEM).unwrap();
        }
        let tcp = TcpStream::connect(address).unwrap();
        tcp.set_read_timeout(Some(std::time::Duration::from_secs(20))).unwrap();
        let mut config = connector.build().configure().unwrap();
        config.set_verify_hostname(false);
        config.connect("localhost", tcp).ok()
    }
}

#[apply(system_test)]
fn an_unfinished_handshake_gets_the_configured_time() {
    use std::io::{Read as _, Write as _};
    let (authority, timeout) = (Authority::new(), std::time::Duration::from_secs(3));
    let (server, _) =
        authority.server(|api| (api.handshake_timeout, api.request_timeout) = (timeout, timeout * 100)).unwrap();
    let (started, mut stream) = (std::time::Instant::now(), TcpStream::connect(server.addresses()[0]).unwrap());
    stream.set_read_timeout(Some(timeout * 10)).unwrap();
    stream.write_all(&[0x16, 3, 1]).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    assert!(started.elapsed() >= timeout);
}

#[apply(system_test)]
fn client_certificates_are_asked_for_as_configured() {
    let authority = Authority::new();
    let (client, _) = authority.issue("client", 3, None);
    let stranger = Authority::new();
    let (foreign, _) = stranger.issue("client", 3, None);
    for (verify, get_without, post_without) in [
        (VerifyClient::None, Some(200), Some(202)),
        (VerifyClient::Optional, Some(200), Some(403)),
        (VerifyClient::Required, None, None),
    ] {
        let (server, _) = authority.server(|r| r.verify_client = verify).unwrap();
        let ask = |method: &str, path: &str, crt: Option<&Path>| {
            authority.ask(&server, (method, path), crt).map(|r| (r.code, r.body))
        };
        assert_eq!(ask("GET", "/primary", None).map(|r| r.0), get_without, "{verify:?}");
        let post = ask("POST", "/reload", None);
        assert_eq!(post.as_ref().map(|r| r.0), post_without, "{verify:?}");
        if let Some((403, text)) = post {
            assert_eq!(text, "client certificate required");
        }
        assert_eq!(ask("POST", "/reload", Some(&client)).map(|r| r.0), Some(202), "{verify:?}");
        if verify != VerifyClient::None {
            assert_eq!(ask("GET", "/primary", Some(&foreign)), None, "{verify:?}: of another authority");
        }
    }
}

#[apply(system_test)]
fn headers_for_https_are_added() {
    let authority = Authority::new();
    let change = |r: &mut RestApi| drop(r.https_extra_headers.insert("X-Two".into(), "2".into()));
    let (server, _) = authority.server(change).unwrap();
    let reply = authority.ask(&server, ("GET", "/patroni"), None).unwrap();
    assert_eq!(reply.header("x-two"), Some("2"));
}

#[apply(system_test)]
fn an_encrypted_key_needs_its_password() {
    let authority = Authority::new();
    let (crt, key) = authority.issue("locked", 4, Some("geheim"));
    for (password, works) in [(Some("geheim"), true), (Some("falsch"), false), (None, false)] {
        let started = authority.server(|r| {
            (r.certfile, r.keyfile) = (Some(crt.clone()), Some(key.clone()));
            r.keyfile_password = password.map(Secret::new);
        });
        match started {
            Ok(_) => assert!(works, "{password:?}"),
            Err(error) => assert!(!works && error.contains("restapi.keyfile"), "{password:?}: {error}"),
        }
    }
}

#[apply(system_test)]
fn wrong_settings_are_named() {
    let authority = Authority::new();
    type Spoiled = fn(&mut RestApi);
    let cases: [(&str, Spoiled); 4] = [
        ("restapi.certfile '/no/such'", |r| r.certfile = Some("/no/such".into())),
        ("restapi.keyfile '/no/such'", |r| r.keyfile = Some("/no/such".into())),
        ("restapi.cafile '/no/such'", |r| r.cafile = Some("/no/such".into())),
        ("restapi.ciphers", |r| r.ciphers = Some("NOSUCH".into())),
    ];
    for (text, change) in cases {
        let Err(error) = authority.server(change) else { panic!("{text}") };
        assert!(error.contains(text), "{error}");
    }
}

#[apply(system_test)]
fn a_renewed_certificate_is_shown_and_a_broken_one_changes_nothing() {
    let authority = Authority::new();
    let (mut server, fake) = authority.server(|_| {}).unwrap();
    let settings = fake.with(|s| Arc::clone(&s.snapshot.settings));
    assert_eq!((authority.serial(&server), server.adopt(&settings)), (Some(2), Ok(true)));
    let address = server.addresses()[0];
    authority.issue("server", 5, None);
    let old = authority.connect(address, None).unwrap();
    assert_eq!(authority.serial(&server), Some(2), "not before a reload");
    assert_eq!((server.adopt(&settings), authority.serial(&server)), (Ok(true), Some(5)));
    // An existing connection gets its response and is then closed.
    let request = "GET /patroni HTTP/1.1\r\nHost: x\r\n\r\n";
    let reply = Reply::parse(&talk(old, request));
    assert_eq!((reply.code, reply.header("connection")), (200, Some("close")));

    std::fs::write(authority.path("server.key"), "half written").unwrap();
    let error = server.adopt(&settings).unwrap_err().to_string();
    assert!(error.contains("restapi.keyfile"), "{error}");
    assert_eq!(authority.serial(&server), Some(5));
    let page = authority.ask(&server, ("GET", "/metrics"), None).unwrap().body;
    let expiry =
        patroni::net::tls::expiry(settings.restapi.certfile.as_ref().unwrap(), patroni::net::tls::Holds::Chain);
    let series = page.lines().find(|line| line.starts_with("patroni_restapi_certificate_expiry{")).unwrap();
    assert!(series.ends_with(&format!("}} {}", expiry.unwrap().as_second())), "{series}");
    authority.issue("server", 6, None);
    assert_eq!((server.adopt(&settings), authority.serial(&server)), (Ok(true), Some(6)));

    // Turn TLS off and on again on the same socket.
    let mut plain = (*settings).clone();
    plain.restapi.certfile = None;
    assert_eq!(server.adopt(&plain), Ok(true));
    assert_eq!(send(address, "GET", "/patroni", None, &[]).code, 200);
    assert_eq!(server.adopt(&settings), Ok(true));
    assert_eq!(authority.ask(&server, ("GET", "/patroni"), None).map(|r| r.code), Some(200));
}

#[apply(system_test)]
fn only_the_configured_ciphers_are_spoken() {
    let authority = Authority::new();
    let (server, _) = authority.server(|r| r.ciphers = Some("ECDHE-RSA-AES256-GCM-SHA384".into())).unwrap();
    for (offered, works) in [("ECDHE-RSA-AES256-GCM-SHA384", true), ("ECDHE-RSA-AES128-GCM-SHA256", false)] {
        let mut connector = SslConnector::builder(SslMethod::tls_client()).unwrap();
        connector.set_verify(SslVerifyMode::NONE);
        connector.set_max_proto_version(Some(openssl::ssl::SslVersion::TLS1_2)).unwrap();
        connector.set_cipher_list(offered).unwrap();
        let tcp = TcpStream::connect(server.addresses()[0]).unwrap();
        assert_eq!(connector.build().connect("localhost", tcp).is_ok(), works, "{offered}");
    }
    // Nothing older than TLS 1.2, whatever is configured.
    let mut connector = SslConnector::builder(SslMethod::tls_client()).unwrap();
    connector.set_verify(SslVerifyMode::NONE);
    connector.set_max_proto_version(Some(openssl::ssl::SslVersion::TLS1_1)).unwrap();
    let tcp = TcpStream::connect(server.addresses()[0]).unwrap();
    assert!(connector.build().connect("localhost", tcp).is_err());
}

#[apply(system_test)]
fn actions_of_the_page_need_the_certificate_of_the_viewer() {
    use patroni::config::settings::BasicAuth;
    let authority = Authority::new();
    let (client, _) = authority.issue("client", 3, None);
    let login = Some(BasicAuth { username: "u".into(), password: Secret::new("p") });
    let (server, _) =
        authority.server(|r| (r.verify_client, r.authentication) = (VerifyClient::Optional, login)).unwrap();
    let forwarded = |certificate| vec!["X-Patroni-Client-Address: 127.0.0.1", certificate];
    for (path, crt, mut headers, code) in [
        ("/ui/login", None, vec![], 403),
        ("/ui/login", Some(client.as_path()), vec![], 200),
        ("/restart", None, forwarded("X-Patroni-Client-Certificate: true"), 403),
        ("/restart", Some(&client), forwarded("X-Patroni-Client-Certificate: false"), 403),
        ("/restart", Some(&client), forwarded("X-Patroni-Client-Certificate: true"), 200),
    ] {
        headers.extend(super::ui::LOGGED_IN);
        let stream = authority.connect(server.addresses()[0], crt).unwrap();
        assert_eq!(Reply::parse(&talk(stream, &request("POST", path, None, &headers))).code, code, "{headers:?}");
    }
}
