//! Passes the catalog archive from the leader's agent to the standbys, in pieces.
//!
//! Write access to the DCS is what makes an agent a member, so the `operation` key authenticates both sides. It has the
//! SHA-256 of a token that only the standby knows, and that of the catalog archive.

use super::Work;
use super::catalog_archive::Hashed;
use super::layout::{CATALOG_ARCHIVE, work_directory};
use crate::cluster::operation::{NewCluster, token_digest};
use crate::net::{HttpClient, HttpOptions, HttpRequest};
use crate::postgres::PgError;
use crate::postgres::process::program::pause;
use crate::types::address::UrlParts;
use crate::types::digest::random_hex;
use std::io::{self, Read, Seek, Write};
use std::path::Path;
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
    let mut file = std::fs::File::open(work_directory(data_dir).join(CATALOG_ARCHIVE))?;
    file.seek(io::SeekFrom::Start(offset))?;
    let mut piece = Vec::with_capacity(usize::try_from(PIECE).unwrap_or_default());
    file.take(PIECE).read_to_end(&mut piece)?;
    Ok(piece)
}

/// Downloads the catalog archive into the work directory and verifies it.
pub(super) async fn fetch(work: &Work<'_>, http: HttpOptions, api_url: &str, new: &NewCluster) -> Result<(), PgError> {
    let api =
        UrlParts::of(api_url).ok_or_else(|| PgError::Program(format!("the leader's api_url {api_url} is invalid")))?;
    let (url, client) = (format!("{}://{}/parcel", api.scheme, api.address), HttpClient::new(http));
    let token = work.on_disk("read the token", |layout| layout.read("token")).await?;
    let mut file = work.on_disk("create the parcel", Hashed::create).await?;
    let (mut offset, mut failures) = (0, 0);
    while offset < new.parcel_size {
        if *work.cancel.borrow() {
            return Err(PgError::Cancelled);
        }
        let body = serde_json::json!({"member": work.instance.settings().name, "token": token, "offset": offset});
        let request = HttpRequest { method: hyper::Method::POST, url: &url, body: Some(&body), timeout: PIECE_TIMEOUT };
        let reason = match client.send(request).await {
            Ok(response) if response.status == 200 && !response.body.is_empty() => {
                (offset, failures) = (offset + response.body.len() as u64, 0);
                file = work.on_disk("write the parcel", move |_| file.write_all(&response.body).map(|()| file)).await?;
                continue;
            }
            Ok(response) => format!("status {} {}", response.status, response.text()),
            Err(error) => error.to_string(),
        };
        failures += 1;
        if failures == TRIES {
            return Err(PgError::NoConnection(format!("could not fetch the parcel from {url}: {reason}")));
        }
        pause(RETRY, work.cancel).await?;
    }
    let (_, digest) = work.on_disk("write the parcel", |_| file.finish()).await?;
    match digest == new.parcel_digest {
        true => Ok(()),
        false => Err(PgError::File(format!("the parcel from {url} does not have the checksum that is in the DCS"))),
    }
}
