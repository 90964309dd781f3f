//! A JSON file that the agent keeps outside the data directory, and replaces as a whole.

use crate::sys::durable;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, oneshot, watch};
use tokio::time::{sleep, timeout};

const MAX_BYTES: u64 = 16 << 20;
/// The disk can be busy after a shutdown checkpoint.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct SideFile {
    /// What it holds, in the plural.
    content: &'static str,
    path: Option<PathBuf>,
    /// Held by the thread that writes the file.
    writer: Arc<Mutex<()>>,
}

impl SideFile {
    pub fn new(content: &'static str, path: Option<PathBuf>) -> Self {
        Self { content, path, writer: Arc::default() }
    }

    /// Blocks. A file that is damaged counts as missing, and the other members refill it.
    pub fn read<T: DeserializeOwned>(&self) -> Option<T> {
        // The directory may be shared with other users, so do not follow symbolic links or block on a FIFO.
        let file =
            File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(self.path.as_ref()?);
        serde_json::from_reader(io::BufReader::new(file.ok()?.take(MAX_BYTES))).ok()
    }

    /// Writes the file on a separate thread, because the disk may hang. There is at most one such thread.
    pub async fn save<T: Serialize + Send + 'static>(&self, value: impl FnOnce() -> T) -> io::Result<()> {
        let Some(path) = self.path.clone() else { return Ok(()) };
        let saving = async {
            let writer = Arc::clone(&self.writer).lock_owned().await;
            let (value, (done, result)) = (value(), oneshot::channel());
            let has_started = crate::sys::shortage::short_lived_thread(self.content, move || {
                let text = serde_json::to_vec(&value).map_err(io::Error::from);
                done.send(text.and_then(|text| durable::replace(&path, &text, 0o600))).ok();
                drop(writer);
            });
            if !has_started {
                return Err(io::Error::other("no thread or memory is left"));
            }
            result.await.map_err(io::Error::other)?
        };
        timeout(SAVE_TIMEOUT, saving).await?
    }

    /// Saves the value after each change, once further changes have had `settle` to arrive.
    pub async fn keep_saved<C, T: Serialize + Send + 'static>(
        &self,
        mut changed: watch::Receiver<C>,
        settle: Duration,
        value: impl Fn() -> T,
    ) {
        let mut has_warned = false;
        while changed.changed().await.is_ok() {
            sleep(settle).await;
            changed.mark_unchanged();
            let Err(error) = self.save(&value).await else { continue };
            if error.kind() == io::ErrorKind::TimedOut {
                changed.mark_changed();
            }
            if !std::mem::replace(&mut has_warned, true) {
                self.log_unsaved(&error);
            }
        }
    }

    pub fn log_unsaved(&self, error: &io::Error) {
        tracing::info!(
            "{} are not saved on this member: {error}; check the disk, or set PATRONI_JOURNAL_DIR to a writable directory",
            self.content
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test]
    async fn a_save_during_another_one_writes_the_newer_value() {
        let dir = tempfile::tempdir().unwrap();
        let (file, value) = (SideFile::new("numbers", Some(dir.path().join("file"))), Cell::new(1));
        let at_exit = async {
            value.set(2);
            file.save(|| value.get()).await
        };
        tokio::try_join!(file.save(|| value.get()), at_exit).unwrap();
        assert_eq!(file.read(), Some(2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_save_does_not_wait_indefinitely_for_a_hung_one() {
        let dir = tempfile::tempdir().unwrap();
        let file = SideFile::new("numbers", Some(dir.path().join("file")));
        let _hung = file.writer.lock().await;
        assert_eq!(file.save(|| 1).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
