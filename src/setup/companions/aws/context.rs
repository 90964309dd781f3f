//! What reqsign needs of its host: the environment, files, HTTP and hash functions.

use super::variables::Variables;
use crate::net::HttpClient;
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response};
use openssl::{error::ErrorStack, hash::MessageDigest, pkey::PKey, sign::Signer};
use reqsign_core::{Context, Error, FileRead, HttpSend, Result, StaticEnv, crypto::CryptoProvider};
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);

pub fn context(variables: &Variables, client: &Arc<HttpClient>) -> Context {
    let environment = StaticEnv { home_dir: std::env::home_dir(), envs: variables.all() };
    Context::new().with_env(environment).with_file_read(Host).with_crypto(Host).with_http_send(Http(Arc::clone(client)))
}

fn failed(error: impl ToString) -> Error {
    Error::unexpected(error.to_string())
}

struct Http(Arc<HttpClient>);

impl std::fmt::Debug for Http {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Http")
    }
}

impl HttpSend for Http {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let response = self.0.send_as_it_is(request.map(Full::new), TIMEOUT).await.map_err(failed)?;
        Response::builder().status(response.status).body(response.body.into()).map_err(failed)
    }
}

#[derive(Debug)]
struct Host;

impl FileRead for Host {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
        let text = std::fs::read_to_string(path).map_err(|error| failed(format!("{path}: {error}")))?;
        Ok(plain_keys(&text).into_bytes())
    }
}

/// boto3 also accepts indented keys, and a colon after a key. reqsign does not, and reads the files itself. A file without
/// sections, such as a token, stays as it is.
fn plain_keys(text: &str) -> String {
    let (mut is_in_section, mut key_indent) = (false, None);
    let plain = |line: &str| {
        let content = line.trim_start();
        let indent = line.len() - content.len();
        let continues_value = key_indent.is_some_and(|of_key| indent > of_key);
        if content.is_empty() || content.starts_with(['#', ';']) || continues_value {
            return line.to_owned();
        }
        if content.trim_start_matches('\u{feff}').starts_with('[') {
            (is_in_section, key_indent) = (true, None);
            return content.to_owned();
        }
        key_indent = is_in_section.then_some(indent);
        let parts = content.split_once([':', '=']).filter(|_| is_in_section);
        parts.map_or_else(|| line.to_owned(), |(key, value)| format!("{key}={value}"))
    };
    text.split_inclusive('\n').map(plain).collect()
}

impl CryptoProvider for Host {
    fn sha1(&self, input: &[u8]) -> Result<[u8; 20]> {
        openssl::init();
        Ok(openssl::sha::sha1(input))
    }

    fn sha256(&self, input: &[u8]) -> Result<[u8; 32]> {
        Ok(crate::types::digest::sha256(input))
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> Result<[u8; 20]> {
        hmac(MessageDigest::sha1(), key, input).map_err(failed)
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32]> {
        hmac(MessageDigest::sha256(), key, input).map_err(failed)
    }
}

fn hmac<const N: usize>(digest: MessageDigest, key: &[u8], input: &[u8]) -> std::result::Result<[u8; N], ErrorStack> {
    let (key, mut result) = (PKey::hmac(key)?, [0; N]);
    Signer::new(digest, &key)?.sign_oneshot(&mut result, input)?;
    Ok(result)
}

#[cfg(test)]
mod tests {
    #[test]
    fn keys_are_read_as_boto3_reads_them() {
        for (text, plain) in [
            ("[default]\n    region = a\n    output = b\r\n", "[default]\nregion = a\noutput = b\r\n"),
            (" [a]\nregion: a\nrole_arn = arn:b\n# c: d", "[a]\nregion= a\nrole_arn = arn:b\n# c: d"),
            ("[a]\n s3 =\n  size = 4\n b: c", "[a]\ns3 =\n  size = 4\nb= c"),
            (" Basic a:b\n", " Basic a:b\n"),
        ] {
            assert_eq!(super::plain_keys(text), plain);
        }
    }
}
