//! Access to the Kubernetes API, through a pod's service account or a kubeconfig.

use super::connector::{certified_name, connector};
use super::options::Options;
use crate::clock::Clock;
use crate::net::Names;
use crate::net::full_text;
use crate::net::pool::tcp_connector;
use crate::types::Mono;
use hyper::header::HeaderValue;
use hyper_util::client::legacy;
use hyper_util::rt::TokioExecutor;
use kube::client::{ClientBuilder, ConfigExt};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use openssl::x509::X509;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The context that is used, if it exists, when none is configured.
const DEFAULT_CONTEXT: &str = "kind-kind";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How often the token file is reread. Kubernetes rotates the token in place.
const TOKEN_FRESH: Duration = Duration::from_secs(60);

/// Certificates, credentials and connections.
pub(super) struct Access {
    config: Config,
    clock: Clock,
    token_file: Option<PathBuf>,
    /// The token, and when it was last read.
    token: Arc<Mutex<Option<(HeaderValue, Mono)>>>,
    names: Names,
    /// Keyed by server URL.
    clients: Mutex<HashMap<String, Client>>,
}

impl Access {
    /// Reads the files that the options name. This may block, so call it on a blocking thread.
    ///
    /// # Errors
    /// A message for the user if there is no usable configuration.
    pub(super) fn read(options: &Options, clock: &Clock) -> Result<Self, String> {
        let service = (std::env::var("KUBERNETES_SERVICE_HOST"), std::env::var("KUBERNETES_SERVICE_PORT"));
        let account = Path::new(SERVICE_ACCOUNT);
        let mut config = match service {
            (Ok(host), Ok(port)) if !host.is_empty() && account.join("token").is_file() => {
                within_pod(&host, &port, account, options.cacert.as_deref())?
            }
            _ => by_kubeconfig(options.context.as_deref())?,
        };
        config.default_retry = false;
        // Read the file here: `kube` would treat a trailing newline as part of the token.
        let token_file = config.auth_info.token_file.take().map(PathBuf::from);
        let agent = concat!("Patroni/", env!("CARGO_PKG_VERSION"));
        config.headers.push((hyper::header::USER_AGENT, HeaderValue::from_static(agent)));
        let token = token_file.as_deref().map(read_token).transpose()?.map(|token| (token, clock.mono()));
        let (clock, token) = (clock.clone(), Arc::new(Mutex::new(token)));
        Ok(Self { config, names: Names::system(clock.clone()), clients: Mutex::default(), clock, token_file, token })
    }

    /// Without credentials.
    #[cfg(test)]
    pub(super) fn to(server: &str, clock: Clock) -> Self {
        let (config, names) = (Config::new(server.parse().unwrap()), Names::system(clock.clone()));
        Self { config, names, clients: Mutex::default(), clock, token_file: None, token: Arc::default() }
    }

    /// The `Authorization` header, if the token comes from a file.
    pub(super) fn token(&self) -> Option<HeaderValue> {
        let (file, now) = (self.token_file.as_ref()?, self.clock.mono());
        let mut token = self.token.lock();
        let (value, read) = token.as_mut()?;
        if now.since(*read) >= TOKEN_FRESH {
            *read = now;
            let (file, token) = (file.clone(), Arc::clone(&self.token));
            // The disk may hang. Use the old token until the new one is read.
            tokio::task::spawn_blocking(move || match read_token(&file) {
                Ok(fresh) => token.lock().iter_mut().for_each(|token| token.0 = fresh.clone()),
                Err(error) => tracing::error!("Failed to refresh service account token: {error}"),
            });
        }
        Some(value.clone())
    }

    /// The configured server.
    pub(super) fn server(&self) -> String {
        self.config.cluster_url.to_string().trim_end_matches('/').to_owned()
    }

    /// A client for the configured server or a discovered one. The certificate is checked against the configured name,
    /// which the certificate of every API server of a cluster includes.
    pub(super) fn client(&self, server: &str) -> Result<Client, String> {
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(server) {
            return Ok(client.clone());
        }
        let mut config = self.config.clone();
        if server != self.server() {
            config.tls_server_name = certified_name(&config);
            config.cluster_url = server.parse().map_err(|error| format!("{server}: {error}"))?;
        }
        let client = build(&config, self.names.clone()).map_err(|error| full_text(&*error))?;
        clients.insert(server.to_owned(), client.clone());
        Ok(client)
    }

    /// Call after a connection failure: cached DNS results may be stale.
    pub(super) fn doubt(&self) {
        self.names.doubt();
    }
}

fn read_token(file: &Path) -> Result<HeaderValue, String> {
    let text = std::fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))?;
    let value = HeaderValue::from_str(&format!("Bearer {}", text.trim()));
    let mut value = value.map_err(|_| format!("{}: the file does not contain a valid token", file.display()))?;
    value.set_sensitive(true);
    Ok(value)
}

fn build(config: &Config, names: Names) -> Result<Client, tower::BoxError> {
    let connector = connector(config, tcp_connector(names, CONNECT_TIMEOUT))?;
    let http: legacy::Client<_, kube::client::Body> =
        legacy::Client::builder(TokioExecutor::new()).pool_max_idle_per_host(2).build(connector);
    let http = http.map_err(tower::BoxError::from);
    let client = ClientBuilder::new(http, config.default_namespace.as_str()).with_layer(&config.extra_headers_layer()?);
    Ok(match config.auth_layer()? {
        Some(login) => client.with_layer(&login).with_layer(&config.base_uri_layer()).build(),
        None => client.with_layer(&config.base_uri_layer()).build(),
    })
}

fn within_pod(host: &str, port: &str, account: &Path, cacert: Option<&Path>) -> Result<Config, String> {
    let port = port.parse().map_err(|_| format!("KUBERNETES_SERVICE_PORT is '{port}', which is not a port number"))?;
    let url = format!("https://{}", crate::types::address::join(host, port));
    let mut config = Config::new(url.parse().map_err(|error| format!("{url}: {error}"))?);
    let cacert = cacert.map_or_else(|| account.join("ca.crt"), Path::to_owned);
    let pem = std::fs::read(&cacert).map_err(|error| format!("{}: {error}", cacert.display()))?;
    let authorities = X509::stack_from_pem(&pem).and_then(|certs| certs.iter().map(|cert| cert.to_der()).collect());
    config.root_cert = Some(authorities.map_err(|error| format!("{}: {error}", cacert.display()))?);
    config.auth_info.token_file = Some(account.join("token").display().to_string());
    Ok(config)
}

fn by_kubeconfig(context: Option<&str>) -> Result<Config, String> {
    let help = "in a pod, mount its service account; elsewhere, set KUBECONFIG";
    let file = Kubeconfig::read().map_err(|error| format!("{}; {help}", full_text(&error)))?;
    let has_default = file.contexts.iter().any(|context| context.name == DEFAULT_CONTEXT);
    let context = context.or(has_default.then_some(DEFAULT_CONTEXT)).map(str::to_owned);
    let options = KubeConfigOptions { context, ..KubeConfigOptions::default() };
    // The future only reads files, so it completes immediately.
    let config = futures_util::FutureExt::now_or_never(Config::from_custom_kubeconfig(file, &options));
    config
        .ok_or("the kubeconfig could not be read synchronously")?
        .map_err(|error| format!("kubeconfig: {}", full_text(&error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(access: &Access) -> String {
        access.token().unwrap().to_str().unwrap().to_owned()
    }

    #[tokio::test]
    async fn a_token_is_reread_and_kept_when_its_file_is_missing() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("token");
        std::fs::write(&file, "first\n").unwrap();
        let clock = Clock::system();
        let access = Access {
            config: Config::new("http://127.0.0.1:1".parse().unwrap()),
            names: Names::system(clock.clone()),
            clients: Mutex::default(),
            token: Arc::new(Mutex::new(Some((read_token(&file).unwrap(), clock.mono())))),
            clock,
            token_file: Some(file.clone()),
        };
        assert_eq!(shown(&access), "Bearer first");
        std::fs::write(&file, "second").unwrap();
        assert_eq!(shown(&access), "Bearer first");
        let age = |access: &Access| access.token.lock().as_mut().unwrap().1 = Mono::default();
        age(&access);
        while shown(&access) != "Bearer second" {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        std::fs::remove_file(&file).unwrap();
        assert!(read_token(&file).is_err());
        age(&access);
        assert_eq!(shown(&access), "Bearer second");
    }

    #[test]
    fn what_a_pod_lacks_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let error = |port: &str| within_pod("10.0.0.1", port, folder.path(), None).unwrap_err();
        assert!(error("x").starts_with("KUBERNETES_SERVICE_PORT is 'x'") && error("443").contains("ca.crt"));
    }
}
