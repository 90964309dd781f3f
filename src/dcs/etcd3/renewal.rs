//! Changes credentials and certificates without ending the session. The old ones are used until etcd accepts the new
//! ones.

use super::caller::Caller;
use super::endpoint::Access;
use super::error::Failure;
use super::settings::EtcdSettings;
use etcd_client::Client;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The timeout for testing new credentials.
const TRIAL: Duration = Duration::from_secs(5);
/// The pause between tests grows from the first value to the last.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LAST_PAUSE: Duration = Duration::from_secs(60);

impl Caller {
    /// Tests the pending credentials at this endpoint. On success they are activated, and all requests use new
    /// connections. Returns `None` if nothing is pending.
    pub(super) async fn take_up(&self, endpoint: &str, time_limit: Duration) -> Option<Result<Client, Failure>> {
        let accesses = self.accesses();
        let access = accesses.offered()?;
        let taken = accesses.is_taken(&access, endpoint, time_limit).await;
        if let Ok(client) = &taken
            && accesses.put_in_force(access)
        {
            self.use_only(endpoint, client);
            tracing::info!("Switched to the new Etcd credentials or certificates");
        }
        Some(taken)
    }

    /// Tests certificates whose files were renewed without a reload, since those in use may have expired. Returns
    /// `None` if there are none that this endpoint accepts.
    pub(super) async fn take_up_renewed(&self, endpoint: &str, time_limit: Duration) -> Option<Client> {
        let accesses = self.accesses();
        let former = accesses.in_force();
        if !former.has_tls() {
            return None;
        }
        // The disk may hang.
        let renewed = Arc::new(timeout(time_limit / 2, accesses.read_again(&former)).await.ok()??);
        let client = accesses.is_taken(&renewed, endpoint, time_limit / 2).await.ok()?;
        if accesses.replace(&former, renewed) {
            self.use_only(endpoint, &client);
            tracing::info!("Switched to the renewed Etcd certificates");
        }
        Some(client)
    }

    /// Switches to the credentials and certificate files of these settings as soon as etcd accepts them. Returns when
    /// they are in use or have been superseded.
    pub(super) async fn renew_access(&self, etcd: EtcdSettings) {
        let names = self.accesses().in_force().names();
        // The disk may hang.
        let access = match tokio::task::spawn_blocking(move || Access::new(&etcd, names)).await {
            Ok(Ok(access)) => access,
            Ok(Err(error)) => {
                return tracing::error!("Keeping the old Etcd settings, because the new ones are invalid: {error}");
            }
            Err(error) => return tracing::error!("Keeping the old Etcd settings: {error}"),
        };
        let Some(offer) = self.accesses().offer(access) else { return };
        let mut pause = FIRST_PAUSE;
        loop {
            let endpoint = self.rotation().current().map(str::to_owned);
            if let Some(endpoint) = endpoint
                && let Some(Err(failure)) = self.take_up(&endpoint, TRIAL).await
            {
                tracing::error!(
                    "Etcd at {endpoint} did not accept the new credentials or certificates; keeping the old ones: {}; \
                     retrying in {} s",
                    failure.text(),
                    pause.as_secs()
                );
            }
            if !self.accesses().is_offered(&offer) {
                return;
            }
            sleep(pause).await;
            pause = (pause * 2).min(LAST_PAUSE);
        }
    }
}
