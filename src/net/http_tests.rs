use super::*;
use crate::net::{ClientCertificates, KeyPair, ServerTls, Verify};
use crate::test_certificate::{TestCert, self_signed};
use serde_json::json;
use std::pin::Pin;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_openssl::SslStream;

fn client(tls: ClientTls) -> HttpClient {
    HttpClient::new(HttpOptions { tls, basic_auth: Some(("user".into(), "pass".into())) })
}

fn get(url: &str) -> HttpRequest<'_> {
    HttpRequest { method: Method::GET, url, body: None, timeout: Duration::from_secs(5) }
}

/// Reads a request's headers, responds and closes the connection. Returns what it read.
async fn respond<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S, text: &str) -> String {
    let mut seen = Vec::new();
    let mut chunk = [0; 1024];
    while !String::from_utf8_lossy(&seen).contains("\r\n\r\n") {
        let n = stream.read(&mut chunk).await.unwrap();
        assert!(n > 0, "closed early");
        seen.extend_from_slice(&chunk[..n]);
    }
    stream.write_all(text.as_bytes()).await.unwrap();
    // The client may have hung up already.
    drop(stream.shutdown().await);
    String::from_utf8(seen).unwrap()
}

#[tokio::test]
async fn a_request_is_sent_completely_and_its_response_read() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/switchover?x=1", listener.local_addr().unwrap());
    let server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        respond(&mut stream, "HTTP/1.0 412 Odd\r\nX-Lsn: 7\r\n\r\n{\"a\":1}").await
    };
    let body = json!({"leader": "a"});
    let client = client(ClientTls::default());
    let request = HttpRequest { method: Method::POST, body: Some(&body), ..get(&url) };
    let (seen, response) = tokio::join!(server, client.send(request));
    let response = response.unwrap();
    assert_eq!((response.status, response.json(), response.header("x-lsn")), (412, Some(json!({"a": 1})), Some("7")));
    let seen = seen.to_lowercase();
    for part in [
        "post /switchover?x=1 http/1.1\r\n",
        "authorization: basic dxnlcjpwyxnz",
        "content-type: application/json",
        "user-agent: patroni/5.0.0",
        "host: 127.0.0.1:",
    ] {
        assert!(seen.contains(part), "{part} in {seen}");
    }
}

#[tokio::test]
async fn an_unreachable_server_costs_no_more_than_the_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let request = HttpRequest { timeout: Duration::from_millis(50), ..get(&url) };
    assert!(matches!(client(ClientTls::default()).send(request).await, Err(HttpError::Timeout { .. })));
}

#[tokio::test]
async fn a_dead_server_and_a_bad_address_are_distinguished() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    drop(listener);
    let client = client(ClientTls::default());
    assert!(matches!(client.send(get(&url)).await, Err(HttpError::Connect { .. })));
    for bad in ["", "127.0.0.1:80", "ftp://a/", "http://", "http:///x", "http://a:b/"] {
        assert!(matches!(client.send(get(bad)).await, Err(HttpError::Url { .. })), "{bad}");
    }
}

#[tokio::test]
async fn a_connection_that_breaks_and_an_endless_response_are_errors() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let client = client(ClientTls::default());
    let server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        respond(&mut stream, "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc").await;
        let (mut stream, _) = listener.accept().await.unwrap();
        respond(&mut stream, "what?").await;
        let (mut stream, _) = listener.accept().await.unwrap();
        assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        // The client disconnects at its size limit.
        while stream.write_all(&[b'x'; 65536]).await.is_ok() {}
    };
    let requests = async {
        assert!(matches!(client.send(get(&url)).await, Err(HttpError::Exchange { .. })));
        assert!(matches!(client.send(get(&url)).await, Err(HttpError::Exchange { .. })));
        assert!(matches!(client.send(get(&url)).await, Err(HttpError::TooLarge(_))));
    };
    tokio::join!(server, requests);
}

async fn over_tls(t: &TestCert, clients: ClientCertificates, tls: ClientTls) -> Result<u16, String> {
    let key_pair = KeyPair { cert: t.cert.clone(), key: Some(t.key.clone()), password: None };
    let server = ServerTls { key_pair, ca_file: Some(t.cert.clone()), ciphers: None, clients };
    let acceptor = server.acceptor().unwrap().build();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/", listener.local_addr().unwrap());
    let server = async {
        let (stream, _) = listener.accept().await.unwrap();
        let ssl = openssl::ssl::Ssl::new(acceptor.context()).unwrap();
        let mut stream = SslStream::new(ssl, stream).unwrap();
        if Pin::new(&mut stream).accept().await.is_ok() {
            respond(&mut stream, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await;
        }
    };
    let client = client(tls);
    let (response, ()) = tokio::join!(client.send(get(&url)), async {
        // A refused handshake leaves the server nothing to read.
        tokio::time::timeout(Duration::from_secs(5), server).await.unwrap();
    });
    response.map(|r| r.status).map_err(|e| e.to_string())
}

/// Responds with the number of the connection, and closes a connection instead of responding to its third request.
async fn numbering_server(t: &TestCert) -> String {
    let key_pair = KeyPair { cert: t.cert.clone(), key: Some(t.key.clone()), password: None };
    let server = ServerTls { key_pair, ca_file: None, ciphers: None, clients: ClientCertificates::Ignored };
    let (acceptor, listener) = (server.acceptor().unwrap().build(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let url = format!("https://{}/", listener.local_addr().unwrap());
    let serve = |mut stream: SslStream<TcpStream>, number: u8| async move {
        Pin::new(&mut stream).accept().await.ok()?;
        let (response, mut request) = (format!("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n{number}"), [0; 4096]);
        for _ in 0..2 {
            stream.read(&mut request).await.ok().filter(|length| *length > 0)?;
            stream.write_all(response.as_bytes()).await.ok()?;
        }
        stream.read(&mut request).await.ok()
    };
    tokio::spawn(async move {
        for number in 1..10 {
            let (stream, _) = listener.accept().await.unwrap();
            let ssl = openssl::ssl::Ssl::new(acceptor.context()).unwrap();
            tokio::spawn(serve(SslStream::new(ssl, stream).unwrap(), number));
        }
    });
    url
}

#[tokio::test]
async fn only_a_get_reuses_a_connection_and_only_until_the_certificates_change() {
    let (old, new) = (self_signed(), self_signed());
    let (url, ca) = (numbering_server(&old).await, old.dir.path().join("ca.pem"));
    std::fs::copy(&old.cert, &ca).unwrap();
    let tls = ClientTls { ca_file: Some(ca.clone()), verify: Verify::Chain, ..ClientTls::default() };
    let client = client(tls).keeping_connections();
    for (method, connection) in [(Method::GET, "1"), (Method::POST, "2"), (Method::GET, "1"), (Method::GET, "3")] {
        assert_eq!(client.send(HttpRequest { method, ..get(&url) }).await.unwrap().text(), connection);
    }
    std::fs::copy(&new.cert, &ca).unwrap();
    let written = std::fs::File::open(&ca).unwrap();
    written.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(1_000_000)).unwrap();
    assert!(matches!(client.send(get(&url)).await, Err(HttpError::Handshake { .. })));
    std::fs::remove_file(&ca).unwrap();
    assert!(matches!(client.send(get(&url)).await, Err(HttpError::Tls(text)) if text.contains("ca.pem")));
}

#[tokio::test]
async fn a_request_that_has_timed_out_closes_its_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let request = HttpRequest { timeout: Duration::from_millis(200), ..get(&url) };
    assert!(matches!(client(ClientTls::default()).send(request).await, Err(HttpError::Timeout { .. })));
    let read = async { listener.accept().await.unwrap().0.read_to_end(&mut Vec::new()).await };
    tokio::time::timeout(Duration::from_secs(20), read).await.unwrap().unwrap();
}

#[tokio::test]
async fn servers_are_verified_as_configured() {
    let t = self_signed();
    let ca = Some(t.cert.clone());
    let pair = Some(KeyPair { cert: t.cert.clone(), key: Some(t.key.clone()), password: None });
    let with = |ca_file, verify| ClientTls { ca_file, verify, ..ClientTls::default() };
    let ignored = ClientCertificates::Ignored;
    assert_eq!(over_tls(&t, ignored, with(None, Verify::None)).await, Ok(200));
    assert_eq!(over_tls(&t, ignored, with(ca.clone(), Verify::Chain)).await, Ok(200));
    // The certificate is for another address, and is untrusted without the CA file.
    for unbelieving in [with(ca.clone(), Verify::Full), with(None, Verify::Chain)] {
        assert!(over_tls(&t, ignored, unbelieving).await.unwrap_err().starts_with("TLS with"));
    }
    // One certificate serves as server, client and CA certificate.
    let mutual = ClientTls { key_pair: pair, ..with(ca, Verify::Chain) };
    assert_eq!(over_tls(&t, ClientCertificates::Required, mutual).await, Ok(200));
    assert_eq!(over_tls(&t, ClientCertificates::Optional, with(None, Verify::None)).await, Ok(200));
}

#[tokio::test]
async fn a_proxy_gets_plain_requests_and_only_the_address_of_encrypted_ones() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = format!("http://u:sesame@{}", listener.local_addr().unwrap());
    let matcher = hyper_util::client::proxy::matcher::Matcher::builder().all(proxy).build_lossy();
    for (url, start) in [
        ("http://127.0.0.1:1/token", "get http://127.0.0.1:1/token http/1.1\r\n"),
        ("https://127.0.0.1:1/token", "connect 127.0.0.1:1 http/1.1\r\n"),
    ] {
        let proxy = HttpProxy(matcher.intercept(&url.parse().unwrap()).unwrap());
        let client = client(ClientTls::default()).with_proxy(proxy);
        let server = async { respond(&mut listener.accept().await.unwrap().0, "HTTP/1.1 403 No\r\n\r\n").await };
        let (seen, response) = tokio::join!(server, client.send(get(url)));
        let seen = seen.to_lowercase();
        assert!(seen.starts_with(start) && seen.contains("proxy-authorization: basic "), "{seen}");
        if url.starts_with("https") {
            assert!(!seen.contains("token") && !seen.contains("\nauthorization"), "{seen}");
            let error = response.unwrap_err().to_string();
            assert!(error.contains("proxy http://127.0.0.1:") && !error.contains("sesame"), "{error}");
        } else {
            assert_eq!(response.unwrap().status, 403);
        }
    }
}
