//! Connections to an API server.
//!
//! `kube`'s TLS context parses all system CAs before it replaces them with the cluster's, which is slow and leaves
//! about 1 MiB on the heap. So the context is built here for the common case in a pod, a CA and a token, and plain HTTP
//! gets none.

use crate::net::Names;
use hyper::Uri;
use hyper_openssl::SslStream;
use hyper_openssl::client::legacy::MaybeHttpsStream;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use kube::Config;
use kube::client::ConfigExt;
use openssl::error::ErrorStack;
use openssl::ssl::{Ssl, SslContext, SslMethod, SslMode, SslVerifyMode, SslVersion};
use openssl::x509::X509;
use openssl::x509::verify::X509CheckFlags;
use std::pin::Pin;
use tokio::net::TcpStream;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceExt};

type Stream = MaybeHttpsStream<TokioIo<TcpStream>>;
type Connector = BoxCloneSyncService<Uri, Stream, BoxError>;

pub(super) fn connector(config: &Config, tcp: HttpConnector<Names>) -> Result<Connector, BoxError> {
    if config.cluster_url.scheme_str() == Some("http") {
        return Ok(Connector::new(tcp.map_response(Stream::Http).map_err(BoxError::from)));
    }
    let login = &config.auth_info;
    let shows_certificate =
        login.client_certificate.is_some() || login.client_certificate_data.is_some() || login.exec.is_some();
    let verifies = config.cluster_url.scheme_str() == Some("https") && !config.accept_invalid_certs;
    let Some(authorities) = config.root_cert.as_ref().filter(|_| verifies && !shows_certificate) else {
        return Ok(Connector::new(config.openssl_https_connector_with_connector(tcp)?));
    };
    let (context, name) = (context(authorities)?, certified_name(config).ok_or("the server's URL has no host")?);
    Ok(Connector::new(tower::service_fn(move |url| connect(tcp.clone(), url, context.clone(), name.clone()))))
}

/// The name or address that the server's certificate must have.
pub(super) fn certified_name(config: &Config) -> Option<String> {
    let named = config.tls_server_name.as_deref().filter(|name| !name.is_empty());
    let name = named.or(config.cluster_url.host())?.trim_matches(['[', ']']);
    // OpenSSL treats an empty name as "any".
    (!name.is_empty()).then(|| name.to_owned())
}

fn context(authorities: &[Vec<u8>]) -> Result<SslContext, ErrorStack> {
    let mut context = SslContext::builder(SslMethod::tls_client())?;
    context.set_min_proto_version(Some(SslVersion::TLS1_2))?;
    context.set_verify(SslVerifyMode::PEER);
    // A write that would block is retried from a buffer that may have moved.
    context.set_mode(SslMode::ACCEPT_MOVING_WRITE_BUFFER | SslMode::ENABLE_PARTIAL_WRITE | SslMode::RELEASE_BUFFERS);
    for authority in authorities {
        context.cert_store_mut().add_cert(X509::from_der(authority)?)?;
    }
    Ok(context.build())
}

async fn connect(tcp: HttpConnector<Names>, url: Uri, context: SslContext, name: String) -> Result<Stream, BoxError> {
    let mut ssl = Ssl::new(&context)?;
    if let Ok(address) = name.parse() {
        ssl.param_mut().set_ip(address)?;
    } else {
        ssl.param_mut().set_hostflags(X509CheckFlags::NO_PARTIAL_WILDCARDS);
        ssl.param_mut().set_host(&name)?;
        ssl.set_hostname(&name)?;
    }
    let mut stream = SslStream::new(ssl, tcp.oneshot(url).await?)?;
    match Pin::new(&mut stream).connect().await {
        Ok(()) => Ok(Stream::Https(stream)),
        Err(error) => Err(format!("{error} (certificate: {})", stream.ssl().verify_result()).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::net::pool::tcp_connector;
    use crate::net::tls::{ClientCertificates, KeyPair, ServerTls};
    use crate::test_certificate::self_signed;
    use std::time::Duration;

    #[tokio::test]
    async fn plain_http_loads_no_certificates() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut config = Config::new(format!("http://{}", listener.local_addr().unwrap()).parse().unwrap());
        config.root_cert = Some(vec![b"a TLS context would reject this".to_vec()]);
        let tcp = tcp_connector(Names::system(Clock::system()), Duration::from_secs(5));
        let stream = connector(&config, tcp).unwrap().oneshot(config.cluster_url.clone()).await.unwrap();
        assert!(matches!(stream, Stream::Http(_)));
    }

    #[tokio::test]
    async fn a_server_needs_the_authority_and_the_name() {
        // Both certificates are for 127.0.0.2.
        let (own, other) = (self_signed(), self_signed());
        let key_pair = KeyPair { cert: own.cert.clone(), key: Some(own.key.clone()), password: None };
        let tls = ServerTls { key_pair, ca_file: None, ciphers: None, clients: ClientCertificates::Ignored };
        for (host, name, authority, refusal) in [
            ("127.0.0.2", None, &own, None),
            ("127.0.0.1", Some("127.0.0.2"), &own, None),
            ("127.0.0.1", None, &own, Some("mismatch")),
            ("127.0.0.1", Some(""), &own, Some("mismatch")),
            ("127.0.0.2", Some("kubernetes"), &own, Some("mismatch")),
            ("127.0.0.2", None, &other, Some("verify failed")),
        ] {
            let listener = std::net::TcpListener::bind((host, 0)).unwrap();
            let mut config = Config::new(format!("https://{}", listener.local_addr().unwrap()).parse().unwrap());
            let acceptor = tls.acceptor().unwrap().build();
            std::thread::spawn(move || drop(acceptor.accept(listener.accept().unwrap().0)));
            let authority = X509::from_pem(&std::fs::read(&authority.cert).unwrap()).unwrap();
            config.root_cert = Some(vec![authority.to_der().unwrap()]);
            config.tls_server_name = name.map(str::to_owned);
            let tcp = tcp_connector(Names::system(Clock::system()), Duration::from_secs(5));
            let result = connector(&config, tcp).unwrap().oneshot(config.cluster_url.clone()).await;
            let error = result.err().map(|error| error.to_string()).unwrap_or_default();
            assert!(refusal.map_or(error.is_empty(), |text| error.contains(text)), "{host} as {name:?}: {error}");
        }
    }
}
