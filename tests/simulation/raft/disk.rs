//! A simulated disk. In a crash, each sector written since the last sync is independently lost, kept or torn.

use redb::{BackendError, StorageBackend};
use std::sync::{Arc, Mutex, MutexGuard};

const SECTOR: usize = 512;

/// Clones share the same disk.
#[derive(Clone, Debug, Default)]
pub struct Disk(Arc<Mutex<Platter>>);

#[derive(Debug, Default)]
struct Platter {
    synced: Vec<u8>,
    present: Vec<u8>,
    unsynced: Vec<Change>,
    /// Incremented by each crash, which invalidates all open handles.
    generation: u64,
    /// The number of calls until the power fails.
    calls_left: Option<u64>,
    is_full: bool,
    syncs: u64,
}

#[derive(Debug)]
enum Change {
    Write(usize, Vec<u8>),
    Length(usize),
}

fn write(content: &mut Vec<u8>, offset: usize, data: &[u8]) {
    if content.len() < offset + data.len() {
        content.resize(offset + data.len(), 0);
    }
    content[offset..offset + data.len()].copy_from_slice(data);
}

impl Disk {
    fn platter(&self) -> MutexGuard<'_, Platter> {
        self.0.lock().unwrap()
    }

    /// The number of syncs since the last call.
    pub fn take_syncs(&self) -> u64 {
        std::mem::take(&mut self.platter().syncs)
    }

    /// A copy of the current content.
    pub fn image(&self) -> Self {
        let present = self.platter().present.clone();
        Self(Arc::new(Mutex::new(Platter { synced: present.clone(), present, ..Platter::default() })))
    }

    pub fn open(&self) -> Opened {
        Opened { disk: self.clone(), generation: self.platter().generation }
    }

    /// The power fails now.
    pub fn crash(&self, chance: &mut fastrand::Rng) {
        let mut platter = self.platter();
        let mut content = std::mem::take(&mut platter.synced);
        for change in std::mem::take(&mut platter.unsynced) {
            match change {
                Change::Length(length) => content.resize(length, 0),
                Change::Write(offset, data) => match chance.u8(..3) {
                    0 => {}
                    1 => write(&mut content, offset, &data),
                    _ => {
                        for (place, sector) in data.chunks(SECTOR).enumerate() {
                            if chance.bool() {
                                write(&mut content, offset + place * SECTOR, sector);
                            }
                        }
                    }
                },
            }
        }
        platter.present.clone_from(&content);
        platter.synced = content;
        platter.generation += 1;
        platter.calls_left = None;
    }

    /// The power fails after this many more calls.
    pub fn crash_after(&self, calls: u64) {
        self.platter().calls_left = Some(calls);
    }

    /// Whether writes fail as on a full disk.
    pub fn fill(&self, is_full: bool) {
        self.platter().is_full = is_full;
    }

    /// Whether failures are expected.
    pub fn is_unfit(&self) -> bool {
        let platter = self.platter();
        platter.is_full || platter.calls_left.is_some()
    }

    /// Corrupts one byte.
    pub fn damage(&self, chance: &mut fastrand::Rng) {
        let mut platter = self.platter();
        let place = chance.usize(..platter.synced.len());
        let mask = chance.u8(1..);
        platter.synced[place] ^= mask;
        platter.present[place] ^= mask;
    }
}

/// A process's handle to the disk.
#[derive(Debug)]
pub struct Opened {
    disk: Disk,
    generation: u64,
}

impl Opened {
    fn reach(&self) -> Result<MutexGuard<'_, Platter>, BackendError> {
        let mut platter = self.disk.platter();
        if platter.generation != self.generation || platter.calls_left == Some(0) {
            return Err(BackendError::Io(std::io::Error::other("the power failed")));
        }
        if let Some(calls) = &mut platter.calls_left {
            *calls -= 1;
        }
        Ok(platter)
    }

    fn reach_to_write(&self) -> Result<MutexGuard<'_, Platter>, BackendError> {
        let platter = self.reach()?;
        if platter.is_full {
            return Err(BackendError::Io(std::io::ErrorKind::StorageFull.into()));
        }
        Ok(platter)
    }
}

impl StorageBackend for Opened {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.reach()?.present.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let platter = self.reach()?;
        let offset = usize::try_from(offset).unwrap();
        let data = platter.present.get(offset..offset + out.len());
        out.copy_from_slice(data.ok_or_else(|| std::io::Error::from(std::io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut platter = self.reach_to_write()?;
        let length = usize::try_from(len).unwrap();
        platter.present.resize(length, 0);
        platter.unsynced.push(Change::Length(length));
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut platter = self.reach()?;
        let platter = &mut *platter;
        platter.syncs += 1;
        for change in platter.unsynced.drain(..) {
            match change {
                Change::Length(length) => platter.synced.resize(length, 0),
                Change::Write(offset, data) => write(&mut platter.synced, offset, &data),
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut platter = self.reach_to_write()?;
        let offset = usize::try_from(offset).unwrap();
        write(&mut platter.present, offset, data);
        platter.unsynced.push(Change::Write(offset, data.to_vec()));
        Ok(())
    }
}
