//! The HTTP transport to other members.

use super::{PeerResponse, PeerTransport};
use crate::clock::Clock;
use crate::cluster::MemberId;
use crate::config::Settings;
pub use crate::net::member_http::options;
use crate::net::{HttpClient, HttpRequest, Names};
use async_trait::async_trait;
use hyper::Method;
use serde_json::Value;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// DNS can fail together with the DCS. The last known addresses outlive a reload, which builds a new transport.
static NAMES: LazyLock<Names> =
    LazyLock::new(|| Names::system(Clock::system()).only_as_fallback(Duration::from_millis(250)));

struct PeerHttp {
    client: HttpClient,
    scope: String,
}

impl PeerHttp {
    async fn post_for(&self, id: &MemberId, url: &str, body: &Value, limit: Duration) -> Result<PeerResponse, String> {
        let request = HttpRequest { method: Method::POST, url, body: Some(body), timeout: limit };
        let response = self.client.send_adding(request, id.headers()).await.map_err(|error| error.to_string())?;
        let lsn = response.header("lsn").map(str::to_owned);
        Ok(PeerResponse { status: response.status, lsn, body: response.text() })
    }
}

#[async_trait]
impl PeerTransport for PeerHttp {
    async fn get(&self, url: &str, time_limit: Duration) -> Result<Vec<u8>, String> {
        let request = HttpRequest { method: Method::GET, url, body: None, timeout: time_limit };
        self.client.send(request).await.map(|response| response.body).map_err(|error| error.to_string())
    }

    async fn post(&self, url: &str, body: &Value, time_limit: Duration) -> Result<PeerResponse, String> {
        self.post_for(&MemberId::default(), url, body, time_limit).await
    }

    async fn post_to(&self, name: &str, url: &str, body: &Value, limit: Duration) -> Result<PeerResponse, String> {
        self.post_for(&MemberId::new(name, self.scope()), url, body, limit).await
    }

    fn scope(&self) -> Option<&str> {
        Some(&self.scope)
    }

    fn resolve_ahead(&self, url: &str) {
        self.client.resolve_ahead(url);
    }
}

/// Builds the transport from the `ctl` and `restapi` settings. As in Patroni, a member verifies server certificates
/// only if it has a client certificate, and never verifies host names.
#[must_use]
pub fn transport(settings: &Settings) -> Arc<dyn PeerTransport> {
    let client = HttpClient::new(options(settings)).with_names(NAMES.clone()).keeping_connections();
    Arc::new(PeerHttp { client, scope: settings.scope.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::{BasicAuth, Secret};
    use crate::net::{ClientCertificates, KeyPair, ServerTls};
    use crate::test_certificate::{TestCert, self_signed};
    use crate::test_settings::settings;
    use openssl::ssl::Ssl;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// Serves one connection with the certificate, sends a request with the changed settings, and returns what the
    /// server received.
    async fn asked(server: &TestCert, change: impl FnOnce(&mut Settings)) -> Result<String, String> {
        let key_pair = KeyPair { cert: server.cert.clone(), key: Some(server.key.clone()), password: None };
        let clients = ClientCertificates::Ignored;
        let acceptor = ServerTls { key_pair, ca_file: None, ciphers: None, clients }.acceptor().unwrap().build();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}/patroni", listener.local_addr().unwrap());
        let serve = async {
            let (tcp, _) = listener.accept().await.unwrap();
            let mut stream = tokio_openssl::SslStream::new(Ssl::new(acceptor.context()).unwrap(), tcp).unwrap();
            let mut seen = vec![0; 4096];
            let mut length = 0;
            if std::pin::Pin::new(&mut stream).accept().await.is_ok() {
                length = stream.read(&mut seen).await.unwrap();
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}").await.unwrap();
            }
            String::from_utf8_lossy(&seen[..length]).to_lowercase()
        };
        let way = transport(&settings(change));
        let (seen, response) = tokio::join!(serve, way.get(&url, Duration::from_secs(5)));
        response.map(|_| seen)
    }

    #[tokio::test]
    async fn a_failsafe_call_names_the_member() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/patroni", listener.local_addr().unwrap());
        let serve = async {
            let (mut stream, mut seen) = (listener.accept().await.unwrap().0, vec![0; 4096]);
            let length = stream.read(&mut seen).await.unwrap();
            stream.write_all(b"HTTP/1.1 421 Misdirected Request\r\nContent-Length: 0\r\n\r\n").await.unwrap();
            String::from_utf8_lossy(&seen[..length]).into_owned()
        };
        let way = transport(&settings(|s| s.scope = "demo".to_owned()));
        let call = super::super::call(way.as_ref(), &Value::Null, "b", &url, Duration::from_secs(10));
        let (seen, response) = tokio::join!(serve, call);
        assert!(seen.contains("x-patroni-member: b\r\n") && seen.contains("x-patroni-scope: demo\r\n"), "{seen}");
        assert!(!response.accepted && !response.refused, "it counts as no response");
    }

    #[tokio::test]
    async fn a_connection_is_reused_until_the_server_closes_it() {
        let server = self_signed();
        let key_pair = KeyPair { cert: server.cert.clone(), key: Some(server.key.clone()), password: None };
        let tls = ServerTls { key_pair, ca_file: None, ciphers: None, clients: ClientCertificates::Ignored };
        let (acceptor, listener) = (tls.acceptor().unwrap().build(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let url = format!("https://{}/patroni", listener.local_addr().unwrap());
        tokio::spawn(async move {
            for number in 1..=2 {
                let (ssl, (tcp, _)) = (Ssl::new(acceptor.context()).unwrap(), listener.accept().await.unwrap());
                let mut stream = tokio_openssl::SslStream::new(ssl, tcp).unwrap();
                std::pin::Pin::new(&mut stream).accept().await.unwrap();
                for _ in 0..2 {
                    assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
                    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n{number}");
                    stream.write_all(response.as_bytes()).await.unwrap();
                }
            }
        });
        let way = transport(&settings(|_| ()));
        for connection in [b"1", b"1", b"2", b"2"] {
            assert_eq!(way.get(&url, Duration::from_secs(10)).await.unwrap(), connection);
        }
    }

    #[tokio::test]
    async fn peer_tls_and_authentication_match_patroni() {
        // Both certificates are valid for 127.0.0.2 only.
        let (server, other) = (self_signed(), self_signed());
        let password = || Some(BasicAuth { username: "u".into(), password: Secret::new("p") });
        let header = "authorization: basic dtpw";
        let seen = asked(&server, |s| s.restapi.authentication = password()).await.unwrap();
        assert!(seen.starts_with("get /patroni http/1.1") && seen.contains(header), "any certificate will do: {seen}");
        let own = |s: &mut Settings| {
            (s.ctl.certfile, s.ctl.keyfile) = (Some(other.cert.clone()), Some(other.key.clone()));
            (s.ctl.authentication, s.restapi.cafile) = (password(), Some(server.cert.clone()));
        };
        let seen = asked(&server, own).await.unwrap();
        assert!(seen.contains(header), "the chain is verified, the host name is not: {seen}");
        let foreign = |s: &mut Settings| {
            own(s);
            s.ctl.cacert = Some(other.cert.clone());
        };
        let error = asked(&server, foreign).await.unwrap_err();
        assert!(error.contains("self"), "{error}");
        let seen = asked(&server, |_| ()).await.unwrap();
        assert!(!seen.contains("authorization"), "{seen}");
    }
}
