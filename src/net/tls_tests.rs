use super::*;
use crate::test_certificate::{certificate, self_signed};
use openssl::rsa::Rsa;

fn pair(cert: &Path, key: &Path, password: Option<&str>) -> KeyPair {
    KeyPair { cert: cert.to_owned(), key: Some(key.to_owned()), password: password.map(str::to_owned) }
}

fn failure(tls: &ClientTls) -> String {
    tls.connector().map(|_| ()).unwrap_err().to_string()
}

#[test]
fn good_files_make_contexts() {
    let t = self_signed();
    let client = ClientTls {
        ca_file: Some(t.cert.clone()),
        key_pair: Some(pair(&t.cert, &t.locked_key, Some("secret"))),
        ciphers: Some("ECDHE-RSA-AES256-GCM-SHA384".into()),
        verify: Verify::Full,
    };
    client.connector().unwrap();
    let server = ServerTls {
        key_pair: pair(&t.cert, &t.key, None),
        ca_file: Some(t.cert.clone()),
        ciphers: None,
        clients: ClientCertificates::Required,
    };
    server.acceptor().unwrap();
    // Certificate and key in one file.
    let both = t.dir.path().join("both.pem");
    let text = [std::fs::read(&t.key).unwrap(), std::fs::read(&t.cert).unwrap()].concat();
    std::fs::write(&both, text).unwrap();
    let key_pair = KeyPair { cert: both, key: None, password: None };
    ClientTls { key_pair: Some(key_pair), ..ClientTls::default() }.connector().unwrap();
}

#[test]
fn bad_files_are_named() {
    let t = self_signed();
    let missing = t.dir.path().join("missing.pem");
    let garbage = t.dir.path().join("garbage.pem");
    std::fs::write(&garbage, "nothing").unwrap();
    let with_pair = |pair| ClientTls { key_pair: Some(pair), ..ClientTls::default() };
    for (tls, parts) in [
        (ClientTls { ca_file: Some(missing.clone()), ..ClientTls::default() }, ["cannot read", "missing.pem"]),
        (ClientTls { ca_file: Some(garbage.clone()), ..ClientTls::default() }, ["garbage.pem", "no certificate"]),
        (with_pair(pair(&garbage, &t.key, None)), ["certificate", "garbage.pem"]),
        (with_pair(pair(&t.cert, &missing, None)), ["cannot read", "missing.pem"]),
        (with_pair(pair(&t.cert, &t.locked_key, None)), ["key", "locked.pem"]),
        (with_pair(pair(&t.cert, &t.locked_key, Some("wrong"))), ["key", "locked.pem"]),
        (with_pair(pair(&t.cert, &self_signed().key, None)), ["key", "key.pem"]),
        (ClientTls { ciphers: Some("NO-SUCH".into()), ..ClientTls::default() }, ["ciphers", "NO-SUCH"]),
    ] {
        let text = failure(&tls);
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    }
}

#[test]
fn what_was_loaded_does_not_change_with_its_files() {
    let t = self_signed();
    let key_pair = Some(pair(&t.cert, &t.locked_key, Some("secret")));
    let tls = ClientTls { ca_file: Some(t.cert.clone()), key_pair, ..ClientTls::default() };
    let loaded = tls.load().unwrap();
    assert!(loaded == tls.load().unwrap());
    std::fs::write(&t.locked_key, "half written").unwrap();
    assert!(loaded != tls.load().unwrap() && tls.connector().is_err());
    std::fs::remove_file(&t.cert).unwrap();
    loaded.connector().unwrap();
}

#[test]
fn issuers_are_shown_with_a_certificate() {
    let (t, other) = (self_signed(), self_signed());
    let issuer = std::fs::read(&other.cert).unwrap();
    std::fs::write(&t.cert, [std::fs::read(&t.cert).unwrap(), issuer.clone()].concat()).unwrap();
    let tls = ClientTls { key_pair: Some(pair(&t.cert, &t.key, None)), ..ClientTls::default() };
    let connector = tls.connector().unwrap();
    let shown: Vec<_> = connector.extra_chain_certs().iter().map(|c| c.to_pem().unwrap()).collect();
    assert_eq!(shown, [issuer]);
}

#[test]
fn the_expiry_of_a_certificate_is_read_from_its_file() {
    let cert = self_signed();
    let pem = std::fs::read(&cert.cert).unwrap();
    let parsed = X509::from_pem(&pem).unwrap();
    let end = expiry(&cert.cert, Holds::Chain).unwrap();
    // OpenSSL's format: "May  1 12:00:00 2036 GMT".
    let words = end.to_zoned_datetime(jiff::tz::TimeZone::UTC).strftime("%b %e %H:%M:%S %Y GMT").to_string();
    assert_eq!(parsed.not_after().to_string(), words);
    assert!(expiry(Path::new("/nowhere.pem"), Holds::Chain).unwrap_err().to_string().contains("/nowhere.pem"));
    assert!(expiry(&cert.key, Holds::Chain).is_err(), "a key is not a certificate");
}

#[test]
fn a_ca_file_expires_with_its_last_certificate_and_a_chain_with_its_first() {
    let key = PKey::from_rsa(Rsa::generate(2048).unwrap()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let [short, long] = [3, 30].map(|days| certificate(&key, days).to_pem().unwrap());
    let file = |name: &str, pems: &[&[u8]]| {
        std::fs::write(dir.path().join(name), pems.concat()).unwrap();
        dir.path().join(name)
    };
    let (both, old, new) = (file("both", &[&short, &long]), file("old", &[&short]), file("new", &[&long]));
    let end = |file: &Path, setting| expiry(file, Holds::of_setting(setting)).unwrap();
    assert!(end(&old, "ctl.cacert") < end(&new, "ctl.cacert"));
    for setting in ["ctl.cacert", "restapi.cafile", "postgresql ssl_ca_file"] {
        assert_eq!(end(&both, setting), end(&new, setting), "{setting}");
    }
    for setting in ["ctl.certfile", "etcd3.cert", "postgresql ssl_cert_file"] {
        assert_eq!(end(&both, setting), end(&old, setting), "{setting}");
    }
}

#[tokio::test]
async fn the_certificate_that_a_server_shows_is_read_trusted_or_not() {
    let cert = self_signed();
    for clients in [ClientCertificates::Ignored, ClientCertificates::Required] {
        let ca_file = (clients == ClientCertificates::Required).then(|| cert.cert.clone());
        let key_pair = pair(&cert.cert, &cert.key, None);
        let acceptor = ServerTls { key_pair, ca_file, ciphers: None, clients }.acceptor().unwrap().build();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serving = async {
            let (tcp, _) = listener.accept().await.unwrap();
            let ssl = openssl::ssl::Ssl::new(acceptor.context()).unwrap();
            let mut stream = tokio_openssl::SslStream::new(ssl, tcp).unwrap();
            // A client without a certificate may be refused.
            std::pin::Pin::new(&mut stream).accept().await.ok();
        };
        let (shown, ()) = tokio::join!(shown_expiry(&address), serving);
        assert_eq!(shown, expiry(&cert.cert, Holds::Chain).map_err(|e| e.to_string()));
    }
    let nobody = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    assert!(shown_expiry(&nobody).await.is_err());
}
