//! Passes a parcel from one agent to another, in pieces: the catalog archive of an upgrade, or the new WAL of a restore.
//!
//! Write access to the DCS is what makes an agent a member, so the `operation` key authenticates both sides. It has the
//! SHA-256 of a token that only the standby knows, and that of the parcel.

use super::Work;
use super::catalog_archive::Hashed;
use super::layout::{CATALOG_ARCHIVE, work_directory};
use crate::cluster::operation::{NewCluster, Parcel, token_digest};
use crate::net::{HttpClient, HttpOptions, HttpRequest};
use crate::postgres::process::program::pause;
use crate::postgres::{Cancel, PgError};
use crate::types::address::UrlParts;
use crate::types::digest::random_hex;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

const PIECE: u64 = 4 << 20;
const PIECE_TIMEOUT: Duration = Duration::from_secs(30);
/// Enough for a restart of the leader's agent.
const TRIES: u32 = 15;
const RETRY: Duration = Duration::from_secs(1);

/// Creates this member's token, and returns its digest.
pub(super) async fn create_token(work: &Work<'_>) -> Result<String, PgError> {
    work.on_disk("create a token", |layout| {
        let token = random_hex::<32>()?;
        layout.write("token", &token).map(|()| token_digest(&token))
    })
    .await
}

/// The piece of the catalog archive that starts at `offset`. Blocks.
///
/// # Errors
/// There is no catalog archive, or it cannot be read.
pub fn read_catalog_archive(data_dir: &Path, offset: u64) -> io::Result<Vec<u8>> {
    read_piece(&work_directory(data_dir).join(CATALOG_ARCHIVE), offset)
}

pub(in crate::postgres) fn read_piece(path: &Path, offset: u64) -> io::Result<Vec<u8>> {
    let mut file = std::fs::File::open(path)?;
    file.seek(io::SeekFrom::Start(offset))?;
    let mut piece = Vec::with_capacity(usize::try_from(PIECE).unwrap_or_default());
    file.take(PIECE).read_to_end(&mut piece)?;
    Ok(piece)
}

/// Downloads the catalog archive into the work directory and verifies it.
pub(super) async fn fetch(work: &Work<'_>, http: HttpOptions, api_url: &str, new: &NewCluster) -> Result<(), PgError> {
    let token = work.on_disk("read the token", |layout| layout.read("token")).await?;
    let parcel = &Parcel { size: new.parcel_size, digest: new.parcel_digest.clone() };
    let settings = work.instance.settings();
    let download = Download { http, api_url, member: &settings.name, token, parcel };
    download.run(work.layout.work().join(CATALOG_ARCHIVE), work.cancel).await
}

pub(in crate::postgres) struct Download<'a> {
    pub http: HttpOptions,
    /// That of the member with the parcel.
    pub api_url: &'a str,
    /// This member, and its token.
    pub member: &'a str,
    pub token: String,
    pub parcel: &'a Parcel,
}

async fn write<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, PgError> {
    let result = tokio::task::spawn_blocking(work).await.map_err(io::Error::other);
    result.flatten().map_err(|error| PgError::File(format!("could not write the parcel: {error}")))
}

impl Download<'_> {
    /// Writes the parcel to this file, and verifies it.
    pub async fn run(self, path: PathBuf, cancel: &Cancel) -> Result<(), PgError> {
        let Self { http, api_url, member, token, parcel } = self;
        let api = UrlParts::of(api_url).ok_or_else(|| PgError::Program(format!("the api_url {api_url} is invalid")))?;
        let (url, client) = (format!("{}://{}/parcel", api.scheme, api.address), HttpClient::new(http));
        let mut file = write(move || Hashed::create(&path)).await?;
        let (mut offset, mut failures) = (0, 0);
        while offset < parcel.size {
            if *cancel.borrow() {
                return Err(PgError::Cancelled);
            }
            let body = serde_json::json!({"member": member, "token": token, "offset": offset});
            let request =
                HttpRequest { method: hyper::Method::POST, url: &url, body: Some(&body), timeout: PIECE_TIMEOUT };
            let reason = match client.send(request).await {
                Ok(response) if response.status == 200 && !response.body.is_empty() => {
                    (offset, failures) = (offset + response.body.len() as u64, 0);
                    file = write(move || file.write_all(&response.body).map(|()| file)).await?;
                    continue;
                }
                Ok(response) => format!("status {} {}", response.status, response.text()),
                Err(error) => error.to_string(),
            };
            failures += 1;
            if failures == TRIES {
                return Err(PgError::NoConnection(format!("could not fetch the parcel from {url}: {reason}")));
            }
            pause(RETRY, cancel).await?;
        }
        let (_, digest) = write(|| file.finish()).await?;
        match digest == parcel.digest {
            true => Ok(()),
            false => Err(PgError::File(format!("the parcel from {url} does not have the checksum that is in the DCS"))),
        }
    }
}
