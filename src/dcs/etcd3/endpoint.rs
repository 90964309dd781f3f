//! The client of one endpoint. Each endpoint has its own, because a shared client also sends requests to dead
//! endpoints.

use super::channel;
use super::error::{AUTH_NOT_ENABLED, Failure};
use super::settings::EtcdSettings;
use crate::net::tls::LoadedTls;
use crate::net::{ClientTls, Names, TlsError};
use etcd_client::{Client, ConnectOptions};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::time::Duration;

/// Credentials and TLS settings.
pub(super) struct Access {
    login: Option<(String, String)>,
    tls: Option<Tls>,
    names: Names,
    /// Endpoints that had authentication disabled at login. Their clients have no token.
    open: Mutex<HashSet<String>>,
}

#[derive(Clone, PartialEq)]
struct Tls {
    files: ClientTls,
    /// The file contents at creation. Newer contents are used only after etcd has accepted them.
    held: LoadedTls,
}

/// Compares only what is presented to etcd.
impl PartialEq for Access {
    fn eq(&self, other: &Self) -> bool {
        (&self.login, &self.tls) == (&other.login, &other.tls)
    }
}

impl Access {
    /// Reads the TLS files, so that invalid ones are reported immediately.
    pub(super) fn new(settings: &EtcdSettings, names: Names) -> Result<Self, TlsError> {
        let tls = settings.tls().map(Tls::read).transpose()?;
        let login = settings.authentication.as_ref().map(|a| (a.username.clone(), a.password.reveal().to_owned()));
        Ok(Self { login, tls, names, open: Mutex::default() })
    }

    /// A copy with the current contents of the TLS files, or `None` if they are unchanged or unusable.
    pub(super) fn renewed(&self) -> Option<Self> {
        let Tls { files, held } = self.tls.as_ref()?;
        let new = files.load().ok().filter(|new| new != held && new.connector().is_ok())?;
        let tls = Tls { files: files.clone(), held: new };
        Some(Self { login: self.login.clone(), tls: Some(tls), names: self.names.clone(), open: Mutex::default() })
    }

    /// Returns a logged-in client. Without credentials, it connects with its first request.
    pub(super) async fn client(&self, url: &str, connect_timeout: Duration) -> Result<Client, Failure> {
        let channel = channel::open(url, self.tls.as_ref().map(|tls| &tls.held), self.names.clone(), connect_timeout)?;
        let options = ConnectOptions::new().with_require_leader(true);
        let mut client = Client::from_channel(channel, Some(options)).await.map_err(|e| Failure::of(&e))?;
        self.log_in(url, &mut client).await?;
        Ok(client)
    }

    /// Gets a new token, if credentials are configured and authentication is enabled.
    pub(super) async fn log_in(&self, url: &str, client: &mut Client) -> Result<(), Failure> {
        let Some(login) = &self.login else { return Ok(()) };
        tracing::info!("Trying to authenticate on Etcd...");
        match client.update_user(Some(login.clone())).await {
            Ok(()) => {
                self.open.lock().remove(url);
                Ok(())
            }
            Err(error) if error.to_string().contains(AUTH_NOT_ENABLED) => {
                self.open.lock().insert(url.to_owned());
                tracing::info!("Etcd authentication is not enabled");
                Ok(())
            }
            Err(error) => Err(match Failure::of(&error) {
                // A lost login has no side effects.
                Failure::Lost(text) | Failure::Login(text) => Failure::NotDone(text),
                other => other,
            }),
        }
    }

    /// Call after a connection failure: the host names may resolve to new addresses.
    pub(super) fn doubt_names(&self) {
        self.names.doubt();
    }

    pub(super) fn names(&self) -> Names {
        self.names.clone()
    }

    pub(super) fn has_login(&self) -> bool {
        self.login.is_some()
    }

    /// Whether credentials are configured but this endpoint had authentication disabled at login.
    pub(super) fn lacks_token(&self, url: &str) -> bool {
        self.open.lock().contains(url)
    }

    pub(super) fn has_tls(&self) -> bool {
        self.tls.is_some()
    }
}

impl Tls {
    fn read(files: ClientTls) -> Result<Self, TlsError> {
        let held = files.load()?;
        held.connector()?;
        Ok(Self { files, held })
    }
}
