//! `reload_certificates`: reloads the agent and PostgreSQL when a tool such as cert-manager has renewed a certificate.

use super::config_store::ReloadLocal;
use crate::api::Snapshot;
use crate::config::Settings;
use crate::net::tls::KeyPair;
use crate::postgres::configuration::parameters;
use actix::Recipient;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_secs(5);

/// The certificates with their keys, and the files with the authorities.
fn files(settings: &Settings) -> (Vec<KeyPair>, Vec<PathBuf>) {
    let (api, server) = (&settings.restapi, &settings.postgresql);
    let of_server =
        |name| parameters::get(&server.parameters, name).filter(|it| !it.is_empty()).map(|it| server.data_dir.join(it));
    let password = api.keyfile_password.as_ref().map(|password| password.reveal().to_owned());
    let pairs = [
        api.certfile.clone().map(|cert| KeyPair { cert, key: api.keyfile.clone(), password }),
        of_server("ssl_cert_file").map(|cert| KeyPair { cert, key: of_server("ssl_key_file"), password: None }),
    ];
    (pairs.into_iter().flatten().collect(), api.cafile.clone().into_iter().chain(of_server("ssl_ca_file")).collect())
}

/// The content of the certificates. `None` while one does not match its key, as in the middle of a renewal.
fn consistent_content(settings: &Settings) -> Option<Vec<Vec<u8>>> {
    let (pairs, authorities) = files(settings);
    let all = pairs.iter().map(|pair| &pair.cert).chain(&authorities);
    let content = all.map(|path| std::fs::read(path).ok()).collect::<Option<_>>()?;
    pairs.iter().all(|pair| pair.check().is_ok()).then_some(content)
}

pub(super) async fn watch(mut snapshots: watch::Receiver<Arc<Snapshot>>, config: Recipient<ReloadLocal>) {
    let mut loaded = None;
    loop {
        let snapshot = snapshots.wait_for(|snapshot| snapshot.settings.reload_certificates).await;
        let Ok(settings) = snapshot.map(|snapshot| Arc::clone(&snapshot.settings)) else { return };
        if let Ok(Some(content)) = tokio::task::spawn_blocking(move || consistent_content(&settings)).await
            && loaded.replace(content.clone()).is_some_and(|before| before != content)
        {
            tracing::info!("A certificate has changed: reloading");
            config.do_send(ReloadLocal);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
