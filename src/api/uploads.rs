//! Limits the memory of all request bodies that are still arriving.
//!
//! When the limit is reached, the oldest bodies are dropped. Refusing new ones instead would let a few slow clients lock
//! everyone else out, whereas a healthy client has finished long before its body is the oldest.

use actix_web::web::Payload;
use futures_util::StreamExt;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::Notify;

/// Room for four bodies of the maximum size.
const TOTAL_LIMIT: usize = 16 << 20;
/// Smaller bodies are never dropped, because a primary depends on POST /failsafe. The number of connections bounds them.
const SMALL: usize = 64 << 10;

/// The large bodies that are still arriving, oldest first.
#[derive(Default)]
pub struct Uploads(Mutex<VecDeque<Entry>>);

struct Entry {
    bytes: usize,
    evicted: Arc<Notify>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum UploadError {
    /// The connection has failed, or has sent more than was announced.
    Broken,
    /// The body was dropped to make room for newer ones.
    Evicted,
}

/// One body's share of the memory, until it is dropped.
struct Share<'a> {
    uploads: &'a Uploads,
    evicted: Arc<Notify>,
}

impl Uploads {
    /// Reads a body of `length` bytes. Only bytes that have arrived count, so a header alone displaces nothing.
    ///
    /// # Errors
    /// See [`UploadError`].
    pub async fn read(&self, mut payload: Payload, length: usize) -> Result<Vec<u8>, UploadError> {
        let (share, mut body) = (Share { uploads: self, evicted: Arc::default() }, Vec::new());
        loop {
            let chunk = tokio::select! {
                biased;
                () = share.evicted.notified() => return Err(UploadError::Evicted),
                chunk = payload.next() => chunk,
            };
            let Some(chunk) = chunk else { return Ok(body) };
            let chunk = chunk.ok().filter(|chunk| body.len() + chunk.len() <= length).ok_or(UploadError::Broken)?;
            body.extend_from_slice(&chunk);
            share.grow_to(body.len());
        }
    }
}

impl Share<'_> {
    fn grow_to(&self, bytes: usize) {
        if bytes <= SMALL {
            return;
        }
        let mut entries = self.uploads.0.lock();
        match entries.iter_mut().find(|entry| Arc::ptr_eq(&entry.evicted, &self.evicted)) {
            Some(entry) => entry.bytes = bytes,
            None => entries.push_back(Entry { bytes, evicted: Arc::clone(&self.evicted) }),
        }
        while entries.iter().map(|entry| entry.bytes).sum::<usize>() > TOTAL_LIMIT
            && let Some(oldest) = entries.pop_front()
        {
            oldest.evicted.notify_one();
        }
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.uploads.0.lock().retain(|entry| !Arc::ptr_eq(&entry.evicted, &self.evicted));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn only_the_oldest_large_bodies_give_way_and_finished_ones_do_not_count() {
        let uploads = Uploads::default();
        let share = |bytes| {
            let share = Share { uploads: &uploads, evicted: Arc::default() };
            share.grow_to(bytes);
            share
        };
        let is_evicted = |share: &Share<'_>| share.evicted.notified().now_or_never().is_some();
        let open = [SMALL, TOTAL_LIMIT / 4, TOTAL_LIMIT / 4, TOTAL_LIMIT / 4].map(share);
        (0..9).for_each(|_| drop(share(TOTAL_LIMIT / 4)));
        let last = share(TOTAL_LIMIT / 4);
        assert!(!open.iter().any(is_evicted));
        let newest = share(SMALL + 1);
        assert_eq!(open.each_ref().map(is_evicted), [false, true, false, false]);
        assert!(!is_evicted(&last) && !is_evicted(&newest));
    }
}
