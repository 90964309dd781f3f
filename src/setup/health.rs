//! `patroni health`: a liveness check of the local agent, for containers.

use super::{block_on, finish};
use crate::config::Config;
use crate::config::settings::{Secret, Settings};
use crate::dcs;
use crate::net::{ClientTls, HttpClient, HttpOptions, HttpRequest, KeyPair, Verify};
use crate::types::address::{bare, join, split_port};
use anyhow::{Result, anyhow, bail};
use hyper::Method;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Per address. Two attempts must fit within a container's health check timeout.
const TIMEOUT: Duration = Duration::from_millis(1200);

/// Queries `/liveness` at the configured listen address. Returns exit code 0 if the agent is alive.
pub fn health<I>(path: Option<&Path>, environment: I) -> u8
where
    I: IntoIterator<Item = (String, String)>,
{
    finish(block_on(async {
        let (config, _) = Config::load(path, environment, dcs::STORES)?;
        ask(&config.settings()).await
    }))
}

async fn ask(settings: &Settings) -> Result<()> {
    let client = HttpClient::new(HttpOptions { tls: tls(settings), basic_auth: None });
    let mut reason = anyhow!("restapi.listen has no port");
    for url in urls(settings) {
        let request = HttpRequest { method: Method::GET, url: &url, body: None, timeout: TIMEOUT };
        match client.send(request).await {
            Ok(response) if response.status == 200 => return Ok(()),
            // The agent responded, so the other address need not be tried.
            Ok(response) => bail!("{url} returned status {}", response.status),
            Err(error) => reason = error.into(),
        }
    }
    Err(reason)
}

/// The API is local, so its certificate is not verified. It may require a client certificate: use that of `ctl`, or
/// else the API's own.
fn tls(settings: &Settings) -> ClientTls {
    let (ctl, api) = (&settings.ctl, &settings.restapi);
    let pair = |cert: &Option<PathBuf>, key: &Option<PathBuf>, password: &Option<Secret>| {
        let password = password.as_ref().map(|password| password.reveal().to_owned());
        cert.clone().map(|cert| KeyPair { cert, key: key.clone(), password })
    };
    let key_pair = pair(&ctl.certfile, &ctl.keyfile, &ctl.keyfile_password)
        .or_else(|| pair(&api.certfile, &api.keyfile, &api.keyfile_password));
    ClientTls { verify: Verify::None, key_pair, ..ClientTls::default() }
}

/// The local URLs for `restapi.listen`. A wildcard address gives both IPv4 and IPv6 loopback.
fn urls(settings: &Settings) -> Vec<String> {
    let restapi = &settings.restapi;
    let scheme = if restapi.certfile.is_some() { "https" } else { "http" };
    let (host, port) = split_port(&restapi.listen);
    let Some(port) = port.and_then(|port| port.trim().parse().ok()) else { return Vec::new() };
    let hosts = match bare(host) {
        "" | "*" | "0.0.0.0" | "::" => vec!["127.0.0.1", "::1"],
        host => vec![host],
    };
    hosts.into_iter().map(|host| format!("{scheme}://{}/liveness", join(host, port))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_settings::settings;

    fn urls_of(listen: &str, certfile: Option<&str>) -> Vec<String> {
        urls(&settings(|s| {
            s.restapi.listen = listen.to_owned();
            s.restapi.certfile = certfile.map(Into::into);
        }))
    }

    #[test]
    fn the_api_is_asked_where_it_listens() {
        for everywhere in ["0.0.0.0:8009", "*:8009", ":8009", "[::]:8009"] {
            let expected = ["http://127.0.0.1:8009/liveness", "http://[::1]:8009/liveness"];
            assert_eq!(urls_of(everywhere, None), expected, "{everywhere}");
        }
        assert_eq!(urls_of("10.0.0.1:8008", Some("c.pem")), ["https://10.0.0.1:8008/liveness"]);
        assert_eq!(urls_of("[fd00::1]:8008", None), ["http://[fd00::1]:8008/liveness"]);
    }
}
