//! The credentials and certificates in use, and their pending replacement.

use super::endpoint::Access;
use super::error::Failure;
use etcd_client::Client;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

pub(super) struct Accesses {
    in_force: watch::Sender<Arc<Access>>,
    offered: Mutex<Option<Arc<Access>>>,
    /// The key that is read to test new credentials. Credentials that cannot read it are useless.
    trial_key: String,
    /// Held by the thread that reads certificates, so that a hung disk blocks only one thread.
    reading: Arc<tokio::sync::Mutex<()>>,
}

impl Accesses {
    pub(super) fn new(access: Access, trial_key: String) -> Self {
        Self {
            in_force: watch::Sender::new(Arc::new(access)),
            offered: Mutex::default(),
            trial_key,
            reading: Arc::default(),
        }
    }

    pub(super) fn in_force(&self) -> Arc<Access> {
        self.in_force.borrow().clone()
    }

    /// Notifies when the credentials in use change.
    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<Access>> {
        self.in_force.subscribe()
    }

    /// The pending credentials.
    pub(super) fn offered(&self) -> Option<Arc<Access>> {
        self.offered.lock().clone()
    }

    /// Returns `None` if these credentials are already in use or pending.
    pub(super) fn offer(&self, access: Access) -> Option<Arc<Access>> {
        let mut offered = self.offered.lock();
        if *self.in_force() == access {
            *offered = None;
            return None;
        }
        if offered.as_deref() == Some(&access) {
            return None;
        }
        let access = Arc::new(access);
        *offered = Some(Arc::clone(&access));
        Some(access)
    }

    pub(super) fn is_offered(&self, access: &Arc<Access>) -> bool {
        self.offered.lock().as_ref().is_some_and(|offered| Arc::ptr_eq(offered, access))
    }

    /// Activates `access` if it is still the pending one, and returns whether it was.
    pub(super) fn put_in_force(&self, access: Arc<Access>) -> bool {
        let mut offered = self.offered.lock();
        if !offered.as_ref().is_some_and(|o| Arc::ptr_eq(o, &access)) {
            return false;
        }
        *offered = None;
        self.in_force.send_replace(access);
        true
    }

    /// Replaces `former` with `renewed`, unless `former` is no longer in use.
    pub(super) fn replace(&self, former: &Arc<Access>, renewed: Arc<Access>) -> bool {
        self.in_force.send_if_modified(|access| {
            let stands = Arc::ptr_eq(access, former);
            if stands {
                *access = renewed;
            }
            stands
        })
    }

    /// Rereads the certificate files. Returns `None` if they are unchanged or unusable.
    pub(super) async fn read_again(&self, former: &Arc<Access>) -> Option<Access> {
        let turn = Arc::clone(&self.reading).lock_owned().await;
        let former = Arc::clone(former);
        let read = tokio::task::spawn_blocking(move || {
            let renewed = former.renewed();
            drop(turn);
            renewed
        });
        read.await.ok()?
    }

    pub(super) async fn is_taken(
        &self,
        access: &Access,
        endpoint: &str,
        time_limit: Duration,
    ) -> Result<Client, Failure> {
        let trial = async {
            let mut client = access.client(endpoint, time_limit.mul_f32(0.9)).await?;
            client.get(self.trial_key.as_str(), None).await.map_err(|error| Failure::of(&error))?;
            Ok(client)
        };
        timeout(time_limit, trial).await.unwrap_or_else(|_| Err(Failure::NotDone("timed out".to_owned())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::dcs::etcd3::settings::EtcdSettings;
    use crate::net::Names;
    use crate::test_certificate::self_signed;
    use std::process::Command;

    #[test]
    fn a_disk_that_hangs_takes_one_thread() {
        let files = self_signed();
        let settings = EtcdSettings::of(&crate::test_settings::settings(|_| ()).store);
        let settings = EtcdSettings { https: true, cacert: Some(files.cert.clone()), ..settings };
        let access = Access::new(&settings, Names::system(Clock::system())).unwrap();
        let accesses = Accesses::new(access, String::new());
        // Opening a FIFO blocks until there is a writer.
        std::fs::remove_file(&files.cert).unwrap();
        assert!(Command::new("mkfifo").arg(&files.cert).status().unwrap().success());
        let runtime =
            tokio::runtime::Builder::new_current_thread().max_blocking_threads(2).enable_time().build().unwrap();
        runtime.block_on(async {
            for _ in 0..3 {
                let read = timeout(Duration::from_millis(50), accesses.read_again(&accesses.in_force())).await;
                assert!(read.is_err());
            }
            timeout(Duration::from_secs(30), tokio::task::spawn_blocking(|| ()))
                .await
                .expect("no thread is left")
                .unwrap();
        });
        runtime.shutdown_background();
    }
}
