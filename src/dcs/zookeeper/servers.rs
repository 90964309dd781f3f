//! The server list, and connecting to a server.

use super::connection::{Connection, Identity, OpenError, Stream};
use super::exhibitor::Exhibitor;
use super::options::Options;
use super::protocol::{Reply, Request};
use crate::clock::Clock;
use crate::dcs::countdown;
use crate::dcs::failover::Rotation;
use crate::net::tls::LoadedTls;
use crate::net::{Names, TlsError, Verify};
use parking_lot::{Mutex, MutexGuard};
use rustix::net::sockopt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_openssl::SslStream;

/// TCP keepalive probes an idle connection, and `TCP_USER_TIMEOUT` closes one that is not acknowledged. An isolated
/// primary must notice quickly.
const PROBE_AFTER: Duration = Duration::from_secs(1);
const CLOSE_AFTER_MS: u32 = 2000;
/// Applies per address, because one of a host's addresses may be unreachable.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);
const LOOK_TIMEOUT: Duration = Duration::from_secs(10);
/// Versions count up from 0, and -1 matches any version.
const NO_SUCH_VERSION: i32 = -2;

/// Credentials and TLS settings.
struct Access {
    options: Options,
    tls: Option<LoadedTls>,
}

impl Access {
    fn new(options: &Options) -> Result<Self, TlsError> {
        let tls = options.tls.as_ref().map(|files| {
            let tls = files.load()?;
            tls.connector()?;
            Ok::<_, TlsError>(tls)
        });
        Ok(Self { options: options.clone(), tls: tls.transpose()? })
    }
}

#[derive(Clone)]
pub(super) struct Route {
    pub server: String,
    /// The credentials or certificates of the last reload did not work.
    pub is_former_access: bool,
}

pub(super) struct Servers {
    /// The cluster's parent node.
    root: String,
    clock: Clock,
    names: Names,
    rotation: Mutex<Rotation>,
    exhibitor: Option<Exhibitor>,
    /// Newest first. The old one remains a fallback until the new one has worked.
    accesses: Mutex<Vec<Arc<Access>>>,
}

impl Servers {
    /// Starts with the server at index `start` (modulo the length).
    pub fn new(options: &Options, root: &str, start: usize, clock: Clock) -> Result<Self, TlsError> {
        Ok(Self {
            root: root.to_owned(),
            names: Names::system(clock.clone()),
            rotation: Mutex::new(Rotation::new(options.hosts.clone(), start)),
            exhibitor: options.exhibitor.clone().map(|settings| Exhibitor::new(settings, clock.clone())),
            accesses: Mutex::new(vec![Arc::new(Access::new(options)?)]),
            clock,
        })
    }

    pub fn rotation(&self) -> MutexGuard<'_, Rotation> {
        self.rotation.lock()
    }

    /// Takes the credentials and rereads the certificate files. Returns whether they have changed.
    pub fn adopt(&self, options: &Options) -> Result<bool, TlsError> {
        let access = Access::new(options)?;
        let mut accesses = self.accesses.lock();
        let is_new = accesses
            .first()
            .is_none_or(|present| present.tls != access.tls || present.options.logins != access.options.logins);
        if is_new {
            let proven = accesses.pop();
            *accesses = std::iter::once(Arc::new(access)).chain(proven).collect();
        }
        Ok(is_new)
    }

    /// Refreshes the server list from Exhibitor in the background when that is due.
    pub fn refresh_endpoints(self: &Arc<Self>) {
        if self.exhibitor.as_ref().is_some_and(Exhibitor::is_due) {
            let servers = Arc::clone(self);
            tokio::spawn(async move { servers.look_up(LOOK_TIMEOUT).await });
        }
    }

    async fn look_up(&self, time_limit: Duration) {
        if let Some(exhibitor) = &self.exhibitor
            && let Some(servers) = exhibitor.servers(time_limit).await
        {
            self.rotation().named(servers);
        }
    }

    /// Connects to the current server.
    pub async fn connect(
        &self,
        wanted: &Identity,
        pings_in_timeout: u32,
        time_limit: Duration,
    ) -> Result<(Connection, Identity, Route), OpenError> {
        let left = countdown(&self.clock, time_limit);
        if self.rotation().is_empty() {
            self.look_up(time_limit / 2).await;
        }
        let server = self.rotation().current().map(str::to_owned);
        let server = server.ok_or_else(|| OpenError::Failed("no ZooKeeper server is known".to_owned()))?;
        let accesses = self.accesses.lock().clone();
        let mut last = OpenError::Failed(format!("{server}: no time left"));
        for (at, access) in accesses.iter().enumerate() {
            let opening = async {
                let stream = self.stream(&server, access).await?;
                let logins = &access.options.logins;
                let open = Connection::open(stream, wanted, logins, pings_in_timeout, self.clock.clone()).await?;
                if at + 1 < accesses.len() {
                    self.check_permission(&open.0).await?;
                }
                Ok(open)
            };
            match timeout(left(), opening).await {
                Ok(Ok((connection, identity))) => {
                    if at == 0 {
                        self.forget_older_than(access);
                    } else {
                        tracing::error!(
                            "ZooKeeper did not accept the new credentials or certificates; keeping the old ones: {last}"
                        );
                    }
                    return Ok((connection, identity, Route { server, is_former_access: at > 0 }));
                }
                Ok(Err(OpenError::Expired)) => return Err(OpenError::Expired),
                Ok(Err(OpenError::Failed(text))) => last = OpenError::Failed(format!("{server}: {text}")),
                Ok(Err(OpenError::Denied(text))) => last = OpenError::Denied(format!("{server}: {text}")),
                Err(_) => {
                    last = OpenError::Failed(format!("{server} does not respond"));
                    break;
                }
            }
        }
        self.names.doubt();
        self.rotation().failed(&server);
        Err(last)
    }

    /// A server accepts any password, so only requests show whether the credentials are right. The write changes
    /// nothing: its version never matches, but its permission is checked first.
    async fn check_permission(&self, connection: &Connection) -> Result<(), OpenError> {
        let requests = [Request::get(&self.root), Request::set(&self.root, "", Some(NO_SUCH_VERSION))];
        if connection.ask(&requests).await.map_err(OpenError::Failed)?.iter().any(Reply::is_denied) {
            return Err(OpenError::Denied(format!("no permission for {}", self.root)));
        }
        Ok(())
    }

    /// Keeps any newer one that a reload has added in the meantime.
    fn forget_older_than(&self, access: &Arc<Access>) {
        let mut accesses = self.accesses.lock();
        if let Some(at) = accesses.iter().position(|known| Arc::ptr_eq(known, access)) {
            accesses.truncate(at + 1);
        }
    }

    async fn stream(&self, server: &str, access: &Access) -> Result<Stream, OpenError> {
        let (host, port) = server.rsplit_once(':').unwrap_or((server, ""));
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let port = port.parse().map_err(|_| OpenError::Failed("the address has no port".to_owned()))?;
        let mut failures = crate::net::Failures::default();
        for mut address in self.names.clone().resolve(host.to_owned()).await? {
            address.set_port(port);
            match timeout(ADDRESS_TIMEOUT, TcpStream::connect(address)).await {
                Ok(Ok(tcp)) => return Self::secure(tcp, host, access).await,
                Ok(Err(error)) => failures.add(error),
                Err(_) => failures.add(io::ErrorKind::TimedOut.into()),
            }
        }
        Err(failures.or(io::ErrorKind::NotFound.into()).into())
    }

    async fn secure(tcp: TcpStream, host: &str, access: &Access) -> Result<Stream, OpenError> {
        tcp.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&tcp, true).map_err(io::Error::from)?;
        sockopt::set_tcp_keepidle(&tcp, PROBE_AFTER).map_err(io::Error::from)?;
        sockopt::set_tcp_keepintvl(&tcp, PROBE_AFTER).map_err(io::Error::from)?;
        sockopt::set_tcp_user_timeout(&tcp, CLOSE_AFTER_MS).map_err(io::Error::from)?;
        let Some(tls) = &access.tls else { return Ok(Box::new(tcp)) };
        let failed = |error: String| OpenError::Failed(error);
        let context = tls.connector().map_err(|e| failed(e.to_string()))?;
        let checks_name = access.options.tls.as_ref().is_some_and(|files| files.verify == Verify::Full);
        let ssl = crate::net::tls_client::session(&context, host, checks_name).map_err(|e| failed(e.to_string()))?;
        let mut stream = SslStream::new(ssl, tcp).map_err(|e| failed(e.to_string()))?;
        Pin::new(&mut stream).connect().await.map_err(|e| failed(e.to_string()))?;
        Ok(Box::new(stream))
    }
}
