//! The TLS contexts for both sides. They follow changes of their files.

use super::host::{Certificate, Options};
use crate::net::tls::{ClientCertificates, KeyPair, ServerTls};
use crate::postgres::connection::tls::Tls;
use crate::types::Mono;
use openssl::ssl::{AlpnError, SslAcceptor, SslOptions, SslSessionCacheMode, SslVersion, select_next_proto};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::Mutex;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

const ALPN: &[u8] = b"\x0apostgresql";
const RECHECK: Duration = Duration::from_secs(1);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct Contexts {
    pub for_clients: SslAcceptor,
    pub for_servers: Tls,
    options: Arc<Options>,
    modified: Vec<Option<SystemTime>>,
}

#[derive(Default)]
struct Loader {
    current: Option<Contexts>,
    checked_at: Option<Mono>,
    /// A disk that hangs blocks only one thread.
    reading: Option<JoinHandle<io::Result<Contexts>>>,
    error: Option<String>,
}

#[derive(Default)]
pub struct Certificates(Mutex<Loader>);

impl Certificates {
    /// `None` without TLS. Like the server, it keeps the previous files if the new ones cannot be used.
    pub async fn get(&self, options: &Arc<Options>, now: Mono) -> Option<Contexts> {
        let certificate = options.certificate.clone()?;
        let mut loader = self.0.lock().await;
        let is_stuck = loader.reading.as_ref().is_some_and(|it| !it.is_finished()) && loader.current.is_some();
        if is_stuck || loader.checked_at.is_some_and(|at| now < at + RECHECK) {
            return loader.current.clone();
        }
        let (options, current) = (Arc::clone(options), loader.current.clone());
        let reading = loader.reading.get_or_insert_with(|| spawn_blocking(|| load(certificate, options, current)));
        if let Ok(loaded) = timeout(READ_TIMEOUT, reading).await {
            (loader.reading, loader.checked_at) = (None, Some(now));
            match loaded.map_err(io::Error::from).flatten().map_err(|error| error.to_string()) {
                Ok(contexts) => (loader.current, loader.error) = (Some(contexts), None),
                Err(error) if loader.error.as_ref() == Some(&error) => {}
                Err(error) => {
                    tracing::error!("proxy: cannot load the TLS files of the server: {error}");
                    loader.error = Some(error);
                }
            }
        }
        loader.current.clone()
    }
}

fn load(certificate: Certificate, options: Arc<Options>, current: Option<Contexts>) -> io::Result<Contexts> {
    let Certificate { cert, key, ciphers, needs_tls_1_3 } = certificate;
    let files = options.verification.values().map(Path::new).chain([cert.as_path(), key.as_path()]);
    let modified: Vec<_> = files.map(|file| file.metadata().and_then(|it| it.modified()).ok()).collect();
    if let Some(current) = current.filter(|it| it.options == options && it.modified == modified) {
        return Ok(current);
    }
    let key_pair = KeyPair { cert, key: Some(key), password: None };
    let tls = ServerTls { key_pair, ca_file: None, ciphers, clients: ClientCertificates::Ignored };
    let mut acceptor = tls.acceptor().map_err(io::Error::other)?;
    acceptor.set_alpn_select_callback(|_, offered| select_next_proto(ALPN, offered).ok_or(AlpnError::ALERT_FATAL));
    acceptor.set_options(SslOptions::NO_RENEGOTIATION | SslOptions::NO_TICKET);
    acceptor.set_session_cache_mode(SslSessionCacheMode::OFF);
    acceptor.set_num_tickets(0)?;
    if needs_tls_1_3 {
        acceptor.set_min_proto_version(Some(SslVersion::TLS1_3))?;
    }
    let mut keywords = options.verification.clone();
    keywords.entry("sslmode".to_owned()).or_insert_with(|| "require".to_owned());
    // A file that cannot exist: a client must never benefit from a certificate of this member.
    keywords.insert("sslcert".to_owned(), "/dev/null/none".to_owned());
    let for_servers = Tls::of(&keywords, false).map_err(io::Error::other)?;
    // The first session reads the files.
    for_servers.session("localhost").map_err(io::Error::other)?;
    Ok(Contexts { for_clients: acceptor.build(), for_servers, options, modified })
}
