//! The journal file. Only its owner can read it, and secrets are masked, because it gets attached to bug reports.

use crate::types::secrets;
use serde::Serialize;
use serde_json::Value;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Size at which the file is rotated.
const FILE_BYTES: u64 = 10_000_000;
const MODE: u32 = 0o600;

pub struct JournalFile {
    path: PathBuf,
    file: File,
    size: u64,
}

impl JournalFile {
    pub fn open(path: PathBuf) -> io::Result<Self> {
        let file = File::options().create(true).append(true).mode(MODE).open(&path)?;
        let size = file.metadata()?.len();
        Ok(Self { path, file, size })
    }

    pub fn write(&mut self, record: &impl Serialize) -> io::Result<()> {
        if self.size > FILE_BYTES {
            std::fs::rename(&self.path, previous(&self.path))?;
            *self = Self::open(self.path.clone())?;
        }
        let mut record = serde_json::to_value(record)?;
        mask(&mut record, "", false);
        let line = format!("{record}\n");
        self.file.write_all(line.as_bytes())?;
        self.size += line.len() as u64;
        Ok(())
    }
}

fn previous(path: &Path) -> PathBuf {
    path.with_extension("journal.1")
}

/// The rules only copy these strings or test them for emptiness, so a replay reaches the same decisions.
fn mask(value: &mut Value, name: &str, is_script: bool) {
    match value {
        Value::String(text) => *text = secrets::shown(if is_script { "command" } else { name }, text).into_owned(),
        Value::Array(items) => items.iter_mut().for_each(|item| mask(item, "", is_script)),
        Value::Object(entries) => {
            for (key, value) in entries {
                mask(value, key, is_script || secrets::SCRIPTS.contains(&key.as_str()));
            }
        }
        _ => {}
    }
}
