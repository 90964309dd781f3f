//! Both sides of SCRAM-SHA-256 (RFC 5802, RFC 7677), without the password.
//!
//! A client's proof and the verifier in `pg_authid` yield the ClientKey, which is all that a login needs. The types
//! that hold keys implement neither `Debug` nor `Serialize`.

use crate::types::digest::sha256;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::sign::Signer;
use postgres_protocol::authentication::sasl::{SCRAM_SHA_256, SCRAM_SHA_256_PLUS};
use subtle::ConstantTimeEq as _;

const BOUND: &str = "p=tls-server-end-point,,";
const UNBOUND: &str = "n,,";
/// The client could bind the channel, but saw no offer.
const NOT_OFFERED: &str = "y,,";

type Key = [u8; 32];

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    #[error("malformed SCRAM message")]
    Malformed,
    #[error("SCRAM channel binding check failed")]
    Binding,
    #[error("the password does not match")]
    Proof,
    #[error("the password has been set again")]
    Changed,
    #[error("OpenSSL cannot compute an HMAC")]
    Library,
}

fn hmac(key: &Key, text: &str) -> Result<Key, ScramError> {
    let sign = || -> Result<Key, ErrorStack> {
        let (key, mut signature) = (PKey::hmac(key)?, Key::default());
        Signer::new(MessageDigest::sha256(), &key)?.sign_oneshot(&mut signature, text.as_bytes())?;
        Ok(signature)
    };
    sign().map_err(|_| ScramError::Library)
}

fn xor(mut left: Key, right: Key) -> Key {
    left.iter_mut().zip(right).for_each(|(left, right)| *left ^= right);
    left
}

fn key(text: &str) -> Option<Key> {
    STANDARD.decode(text).ok()?.try_into().ok()
}

fn text(bytes: &[u8]) -> Result<&str, ScramError> {
    str::from_utf8(bytes).map_err(|_| ScramError::Malformed)
}

/// The attribute `c`.
fn channel(header: &str, binding: Option<&[u8]>) -> String {
    format!("c={}", STANDARD.encode([header.as_bytes(), binding.unwrap_or_default()].concat()))
}

/// What the server stores of a password.
#[derive(Clone)]
pub struct Verifier {
    /// The attributes `s` and `i`.
    salting: String,
    stored_key: Key,
    server_key: Key,
}

impl Verifier {
    /// Parses `rolpassword`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (salting, keys) = text.strip_prefix("SCRAM-SHA-256$")?.split_once('$')?;
        let ((iterations, salt), (stored, server)) = (salting.split_once(':')?, keys.split_once(':')?);
        let salting = format!("s={salt},i={}", iterations.parse::<u32>().ok()?);
        Some(Self { salting, stored_key: key(stored)?, server_key: key(server)? })
    }

    /// One that no password matches, so that a client cannot tell whether a user exists.
    #[must_use]
    pub fn decoy(secret: &str, user: &str) -> Self {
        let salt: Vec<u8> = sha256(format!("{secret}\0{user}").as_bytes()).into_iter().take(16).collect();
        Self { salting: format!("s={},i=4096", STANDARD.encode(salt)), stored_key: [0; 32], server_key: [0; 32] }
    }
}

/// As good as the password, until that is set again.
pub struct Keys {
    client_key: Key,
    verifier: Verifier,
}

/// The list in AuthenticationSASL.
#[must_use]
pub fn mechanisms(binding: Option<&[u8]>) -> String {
    binding.map(|_| format!("{SCRAM_SHA_256_PLUS}\0")).unwrap_or_default() + SCRAM_SHA_256 + "\0\0"
}

/// The exchange with a client.
pub struct Challenge {
    pub server_first: String,
    client_first: String,
    channel: String,
    nonce: String,
    verifier: Verifier,
}

impl Challenge {
    /// `binding` is the hash of the certificate that the client was shown.
    pub fn new(
        verifier: Verifier,
        mechanism: &[u8],
        client_first: &[u8],
        binding: Option<&[u8]>,
        own_nonce: &str,
    ) -> Result<Self, ScramError> {
        let first = text(client_first)?;
        let split = [BOUND, UNBOUND, NOT_OFFERED].into_iter().find_map(|it| Some((it, first.strip_prefix(it)?)));
        let (header, bare) = split.ok_or(ScramError::Malformed)?;
        let channel = match (text(mechanism)?, header, binding) {
            (SCRAM_SHA_256_PLUS, BOUND, Some(_)) => channel(header, binding),
            (SCRAM_SHA_256, UNBOUND, _) | (SCRAM_SHA_256, NOT_OFFERED, None) => channel(header, None),
            _ => return Err(ScramError::Binding),
        };
        // As in PostgreSQL, the user is that of the startup packet.
        let nonce = bare.strip_prefix("n=").and_then(|rest| rest.split(',').nth(1));
        let nonce = nonce.filter(|it| it.starts_with("r=") && it.bytes().all(|byte| byte.is_ascii_graphic()));
        let nonce = format!("{}{own_nonce}", nonce.ok_or(ScramError::Malformed)?);
        let server_first = format!("{nonce},{}", verifier.salting);
        Ok(Self { server_first, client_first: bare.to_owned(), channel, nonce, verifier })
    }

    /// Checks the client's proof. Returns its keys and the final message.
    pub fn verify(self, client_final: &[u8]) -> Result<(Keys, String), ScramError> {
        let (signed, proof) = text(client_final)?.rsplit_once(",p=").ok_or(ScramError::Malformed)?;
        let mut attributes = signed.split(',');
        if attributes.next() != Some(&self.channel) {
            return Err(ScramError::Binding);
        }
        if attributes.next() != Some(&self.nonce) {
            return Err(ScramError::Malformed);
        }
        let transcript = format!("{},{},{signed}", self.client_first, self.server_first);
        let client_key = xor(key(proof).ok_or(ScramError::Malformed)?, hmac(&self.verifier.stored_key, &transcript)?);
        if !bool::from(sha256(&client_key).ct_eq(&self.verifier.stored_key)) {
            return Err(ScramError::Proof);
        }
        let server_final = format!("v={}", STANDARD.encode(hmac(&self.verifier.server_key, &transcript)?));
        Ok((Keys { client_key, verifier: self.verifier }, server_final))
    }
}

/// The exchange with a server.
pub struct Response {
    pub mechanism: &'static str,
    pub client_first: String,
    channel: String,
    nonce: String,
}

/// What only a server with the verifier can send.
pub struct ServerSignature(Key);

impl Response {
    /// `offered` is the list in AuthenticationSASL, and `binding` the hash of the server's certificate.
    #[must_use]
    pub fn new(offered: &[u8], binding: Option<&[u8]>, nonce: &str) -> Self {
        let can_bind = offered.split(|byte| *byte == 0).any(|name| name == SCRAM_SHA_256_PLUS.as_bytes());
        let (mechanism, header, binding) = match binding {
            Some(_) if can_bind => (SCRAM_SHA_256_PLUS, BOUND, binding),
            Some(_) => (SCRAM_SHA_256, NOT_OFFERED, None),
            None => (SCRAM_SHA_256, UNBOUND, None),
        };
        let nonce = format!("r={nonce}");
        Self { mechanism, client_first: format!("{header}n=,{nonce}"), channel: channel(header, binding), nonce }
    }

    /// Returns the final message.
    pub fn prove(self, keys: &Keys, server_first: &[u8]) -> Result<(String, ServerSignature), ScramError> {
        let server_first = text(server_first)?;
        let parts = server_first.split_once(',').filter(|(nonce, _)| nonce.starts_with(&self.nonce));
        let (nonce, salting) = parts.ok_or(ScramError::Malformed)?;
        if salting != keys.verifier.salting {
            return Err(ScramError::Changed);
        }
        let signed = format!("{},{nonce}", self.channel);
        let transcript = format!("n=,{},{server_first},{signed}", self.nonce);
        let proof = STANDARD.encode(xor(keys.client_key, hmac(&keys.verifier.stored_key, &transcript)?));
        Ok((format!("{signed},p={proof}"), ServerSignature(hmac(&keys.verifier.server_key, &transcript)?)))
    }
}

impl ServerSignature {
    pub fn verify(self, server_final: &[u8]) -> Result<(), ScramError> {
        let given = text(server_final)?.strip_prefix("v=").and_then(key).ok_or(ScramError::Malformed)?;
        if given.ct_eq(&self.0).into() { Ok(()) } else { Err(ScramError::Proof) }
    }
}
