//! Connections through an HTTP proxy.

use super::connect::full_text;
use hyper::Uri;
use hyper_util::client::legacy::connect::{HttpConnector, proxy::Tunnel};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use std::io;
use tokio::net::TcpStream;
use tower::ServiceExt;

#[derive(Clone)]
pub struct HttpProxy(pub(super) Intercept);

impl HttpProxy {
    /// The proxy that `HTTPS_PROXY`, `NO_PROXY` and their relatives select for this URL.
    #[must_use]
    pub fn from_environment(url: &str) -> Option<Self> {
        Matcher::from_env().intercept(&url.parse().ok()?).map(Self)
    }

    /// Opens a tunnel for HTTPS. Plain HTTP is sent to the proxy itself, because many allow tunnels only to port 443.
    pub(super) async fn connect(&self, target: &Uri) -> io::Result<TcpStream> {
        // The matcher has removed the credentials from this URI.
        let proxy = self.0.uri();
        let connected = if proxy.scheme_str() != Some("http") {
            Err("its URL must start with http://".to_owned())
        } else if target.scheme_str() == Some("https") {
            let mut tunnel = Tunnel::new(proxy.clone(), HttpConnector::new());
            if let Some(login) = self.0.basic_auth() {
                tunnel = tunnel.with_auth(login.clone());
            }
            tunnel.oneshot(target.clone()).await.map_err(|error| full_text(&error))
        } else {
            HttpConnector::new().oneshot(proxy.clone()).await.map_err(|error| full_text(&error))
        };
        Ok(connected.map_err(|reason| io::Error::other(format!("proxy {proxy}: {reason}")))?.into_inner())
    }
}
