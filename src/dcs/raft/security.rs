//! Authentication for the embedded store: by password, by a certificate from the store's CA, or by both.
//!
//! The password is never sent. On its own, it yields the pre-shared key for TLS. With certificates, both sides prove it
//! with an HMAC over keying material that only the two ends of the connection know.

use super::protocol::{Failure, Response};
use super::settings::RaftSettings;
use crate::config::settings::Secret;
use crate::net::tls::key_digest;
use crate::net::{ClientCertificates, ClientTls, KeyPair, ServerTls, TlsError, Verify};
use crate::sys::durable;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::sign::Signer;
use openssl::ssl::{Ssl, SslContext, SslContextBuilder, SslMethod, SslRef, SslVerifyMode, SslVersion};
use openssl::x509::{X509Ref, X509VerifyResult};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use subtle::ConstantTimeEq;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

/// The maximum size of a request or response.
const LONGEST_FRAME: usize = 16 << 20;
/// The maximum size of a request from a rejected client.
const LONGEST_DISMISSED: usize = 64 << 10;
/// The first byte of a TLS connection. Our frames start with their length, whose first byte is always smaller.
const TLS_BEGINS: u8 = 0x16;
const IDENTITY: &[u8] = b"patroni\0";
/// Fixed, because the members share nothing but the password.
const SALT: &[u8] = b"patroni embedded store 1";
/// One guess costs 16 MiB and about 50 ms.
const SCRYPT_COST: u64 = 1 << 14;
const EXPORTER: &str = "EXPORTER-patroni-embedded-store";
pub(super) const REVOKED: &str = "its key is revoked; stop the agent or patronictl on that host";
/// The error of a client whose key the node has revoked.
pub const REMOVED: &str =
    "the key of this host is revoked; if the host was removed from its cluster, run `patroni leave`";
/// Sent in place of the server's proof.
const NO_PROOF: &[u8] = b"revoked";

type Key = [u8; 32];

/// An established connection.
pub(super) type Frames = Framed<Box<dyn Stream>, LengthDelimitedCodec>;

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    /// The digest of the public key in the peer's certificate.
    fn peer_key(&self) -> Option<String> {
        None
    }

    /// The digest of the public key in the certificate that this side has presented.
    fn own_key(&self) -> Option<String> {
        None
    }
}

impl Stream for TcpStream {}

impl Stream for SslStream<TcpStream> {
    fn peer_key(&self) -> Option<String> {
        key_of(&*self.ssl().peer_certificate()?)
    }

    fn own_key(&self) -> Option<String> {
        key_of(self.ssl().certificate()?)
    }
}

fn key_of(certificate: &X509Ref) -> Option<String> {
    key_digest(&*certificate.public_key().ok()?).ok()
}

fn is_listed(keys: &[String], key: Option<&str>) -> bool {
    key.is_some_and(|key| keys.iter().any(|listed| listed.eq_ignore_ascii_case(key)))
}

/// Why a connection was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stranger {
    /// The peer does not speak our protocol.
    Noise(String),
    /// The peer may be a member with a different configuration.
    Unlike(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Client,
    Server,
}

struct Contexts {
    client: SslContext,
    server: SslContext,
}

/// The password key and the TLS contexts.
pub struct Security {
    key: Option<Key>,
    means: RwLock<Arc<Means>>,
    generation: AtomicU64,
    /// The own keys that a node has rejected as revoked.
    rejected: Mutex<BTreeSet<String>>,
    /// Only a node records a rejection on disk. Another client may run as another user, or in any directory.
    is_node: bool,
}

struct Means {
    /// Whether TLS uses certificates. If not, the TLS handshake proves the password.
    by_certificates: bool,
    /// `None` for unencrypted connections.
    contexts: Option<Contexts>,
    revoked_keys: Vec<String>,
    /// `None` without certificates.
    own_key: Option<OwnKey>,
}

struct OwnKey {
    digest: String,
    /// The file that records the revocation of this key.
    marker: PathBuf,
    is_marked: bool,
}

impl Security {
    /// Reads the files and derives the key from the password, which is slow the first time in a process.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn new(raft: &RaftSettings) -> Result<Self, TlsError> {
        let key = raft.password.as_ref().map(derived).transpose()?;
        Ok(Self {
            key,
            means: RwLock::new(Arc::new(Means::new(raft, key)?)),
            generation: AtomicU64::new(0),
            rejected: Mutex::default(),
            is_node: false,
        })
    }

    /// Like [`Security::new`], for the node that owns `raft.data_dir`.
    pub(super) fn for_node(raft: &RaftSettings) -> Result<Self, TlsError> {
        Ok(Self { is_node: true, ..Self::new(raft)? })
    }

    /// Rereads the certificate files of these settings for new connections. The password does not change.
    ///
    /// # Errors
    /// A file is unreadable or invalid. The old certificates stay in use.
    pub fn adopt(&self, raft: &RaftSettings) -> Result<(), TlsError> {
        let means = Arc::new(Means::new(raft, self.key)?);
        *self.means.write() = means;
        self.generation.fetch_add(1, Ordering::AcqRel);
        Ok(())
    }

    /// Changes when the certificates are reread.
    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Whether a node has rejected the present key as revoked. Such a host neither sends nor serves requests, so that
    /// other removed hosts cannot form a majority with its vote.
    pub(super) fn is_removed(&self) -> bool {
        self.in_force().own_key.as_ref().is_some_and(|key| key.is_marked || self.rejected.lock().contains(&key.digest))
    }

    /// The file that records the rejection of the present key, if it exists.
    pub(super) fn removal_marker(&self) -> Option<PathBuf> {
        self.in_force().own_key.as_ref().filter(|key| key.is_marked).map(|key| key.marker.clone())
    }

    /// After a restart, the node that has rejected the key may be unreachable.
    async fn remember_removal(&self, key: &OwnKey) {
        if !self.rejected.lock().insert(key.digest.clone()) {
            return;
        }
        tracing::error!("A Raft node has rejected the connection: {REMOVED}");
        if !self.is_node {
            return;
        }
        let marker = key.marker.clone();
        // An empty file needs no space on a full disk.
        let written = tokio::task::spawn_blocking(move || durable::replace(&marker, b"", 0o600)).await;
        if let Err(error) = written.unwrap_or_else(|error| Err(error.into())) {
            tracing::error!("Cannot create {}: {error}. Do not start this agent again", key.marker.display());
        }
    }

    /// Takes the result of [`Stream::peer_key`].
    pub(super) fn is_revoked(&self, key: Option<&str>) -> bool {
        is_listed(&self.in_force().revoked_keys, key)
    }

    /// Whether either side of this connection has authenticated with a key that is revoked now.
    pub(super) fn uses_revoked_key(&self, frames: &Frames) -> bool {
        let stream = frames.get_ref();
        [stream.own_key(), stream.peer_key()].iter().any(|key| self.is_revoked(key.as_deref()))
    }

    fn in_force(&self) -> Arc<Means> {
        self.means.read().clone()
    }

    /// The settings that must match on both sides.
    fn wanted(&self, means: &Means) -> &'static str {
        match (means.by_certificates, &self.key) {
            (true, Some(_)) => "raft.password and raft.cacert",
            (true, None) => "raft.cacert",
            (false, _) => "raft.password",
        }
    }

    /// Authenticates an outgoing connection. The caller sets the deadline.
    pub(super) async fn connect(&self, tcp: TcpStream) -> Result<Frames, String> {
        let means = self.in_force();
        let Some(contexts) = &means.contexts else { return Ok(framed(Box::new(tcp))) };
        let wanted = self.wanted(&means);
        let unlike = |error: String| format!("no secure connection: {error}; does the peer have the same {wanted}?");
        let mut stream = ready(&contexts.client, tcp).map_err(|error| unlike(error.to_string()))?;
        Pin::new(&mut stream).connect().await.map_err(|error| unlike(error.to_string()))?;
        let proofs = self.proofs(&means, stream.ssl()).map_err(|error| error.to_string())?;
        // A removed host can return at an address that a new member has now.
        if self.is_revoked(stream.peer_key().as_deref()) {
            return Err(REVOKED.to_owned());
        }
        let mut frames = framed(Box::new(stream));
        if let Some((ours, theirs)) = proofs {
            say(&mut frames, ours.to_vec()).await.map_err(|error| unlike(error.to_string()))?;
            if hear(&mut frames, &theirs).await.map_err(unlike)? == Heard::Rejection {
                if let Some(key) = &means.own_key {
                    self.remember_removal(key).await;
                }
                return Err(REMOVED.to_owned());
            }
        }
        Ok(frames)
    }

    /// Authenticates an incoming connection. The caller sets the deadline.
    pub(super) async fn accept(&self, tcp: TcpStream) -> Result<Frames, Stranger> {
        let noise = |error: std::io::Error| Stranger::Noise(error.to_string());
        let mut first = [0];
        if tcp.peek(&mut first).await.map_err(noise)? == 0 {
            return Err(Stranger::Noise("the peer sent nothing".to_owned()));
        }
        let speaks_tls = first == [TLS_BEGINS];
        let means = self.in_force();
        let Some(contexts) = &means.contexts else {
            let text = "the peer has raft.password or raft.cacert, which is missing here";
            return if speaks_tls { Err(Stranger::Unlike(text.to_owned())) } else { Ok(framed(Box::new(tcp))) };
        };
        let wanted = self.wanted(&means);
        if !speaks_tls {
            let text = format!("the peer does not use encryption, but this node has {wanted}");
            // A member without a password starts with the high byte of a frame length.
            return Err(if first == [0] {
                dismiss(framed(Box::new(tcp)), wanted).await;
                Stranger::Unlike(text)
            } else {
                Stranger::Noise(text)
            });
        }
        let unlike = |error: String| Stranger::Unlike(format!("{error}; does the peer have the same {wanted}?"));
        let mut stream = ready(&contexts.server, tcp).map_err(|error| unlike(error.to_string()))?;
        Pin::new(&mut stream).accept().await.map_err(|error| unlike(error.to_string()))?;
        let proofs = self.proofs(&means, stream.ssl()).map_err(|error| unlike(error.to_string()))?;
        // Only a revoked key completes the handshake without a valid certificate.
        let is_unverified = means.by_certificates && stream.ssl().verify_result() != X509VerifyResult::OK;
        if is_unverified || self.is_revoked(stream.peer_key().as_deref()) {
            let mut frames = framed(Box::new(stream));
            // Closing with its proof unread would reset the connection. It is rejected whatever happens here.
            drop(hear(&mut frames, &Key::default()).await);
            drop(say(&mut frames, NO_PROOF.to_vec()).await);
            return Err(Stranger::Unlike(REVOKED.to_owned()));
        }
        let mut frames = framed(Box::new(stream));
        if let Some((theirs, ours)) = proofs {
            if hear(&mut frames, &theirs).await.map_err(unlike)? == Heard::Rejection {
                return Err(unlike(REMOVED.to_owned()));
            }
            say(&mut frames, ours.to_vec()).await.map_err(noise)?;
        }
        Ok(frames)
    }

    /// The client's and the server's proof of the password, when TLS uses certificates. Without a password they prove
    /// nothing, but the exchange shows the client that its certificate was accepted. TLS itself reports a rejection
    /// only with the first response.
    fn proofs(&self, means: &Means, ssl: &SslRef) -> Result<Option<(Key, Key)>, ErrorStack> {
        if !means.by_certificates {
            return Ok(None);
        }
        let key = &self.key.unwrap_or_default();
        let mut shared = [0; 32];
        ssl.export_keying_material(&mut shared, EXPORTER, None)?;
        Ok(Some((proof(key, &shared, Side::Client)?, proof(key, &shared, Side::Server)?)))
    }
}

fn proof(key: &Key, shared: &[u8], side: Side) -> Result<Key, ErrorStack> {
    let mut signer = Signer::new(MessageDigest::sha256(), &*PKey::hmac(key)?)?;
    signer.update(if side == Side::Client { b"client" } else { b"server" })?;
    signer.update(shared)?;
    let mut proof = [0; 32];
    signer.sign(&mut proof)?;
    Ok(proof)
}

#[derive(PartialEq)]
#[must_use]
enum Heard {
    Proof,
    /// The peer has revoked our key.
    Rejection,
}

/// Receives and checks the peer's proof.
async fn hear(frames: &mut Frames, proof: &Key) -> Result<Heard, String> {
    frames.codec_mut().set_max_frame_length(proof.len());
    let frame = frames.next().await.ok_or_else(|| "the peer closed the connection".to_owned())?;
    frames.codec_mut().set_max_frame_length(LONGEST_FRAME);
    let frame = frame.map_err(|error| error.to_string())?;
    if *frame == *NO_PROOF {
        return Ok(Heard::Rejection);
    }
    let is_right: bool = frame.ct_eq(proof).into();
    is_right.then_some(Heard::Proof).ok_or_else(|| "the peer has a different password".to_owned())
}

/// Sends one frame.
pub(super) async fn say(frames: &mut Frames, text: Vec<u8>) -> std::io::Result<()> {
    frames.send(Bytes::from(text)).await
}

/// Sends a member the reason why it is rejected.
async fn dismiss(mut frames: Frames, wanted: &str) {
    frames.codec_mut().set_max_frame_length(LONGEST_DISMISSED);
    // Closing with unread data would reset the connection before the response arrives.
    if !matches!(frames.next().await, Some(Ok(_))) {
        return;
    }
    let reason = format!("the node has {wanted}, which is missing here");
    if let Ok(text) = serde_json::to_vec(&Response::Failed(Failure::Refused(reason)))
        && let Err(error) = say(&mut frames, text).await
    {
        tracing::debug!("{error}");
    }
}

fn framed(stream: Box<dyn Stream>) -> Frames {
    Framed::new(stream, LengthDelimitedCodec::builder().max_frame_length(LONGEST_FRAME).new_codec())
}

fn ready(context: &SslContext, tcp: TcpStream) -> Result<SslStream<TcpStream>, ErrorStack> {
    SslStream::new(Ssl::new(context)?, tcp)
}

/// Derives the key from a password. The result is cached, because clients may be recreated.
fn derived(password: &Secret) -> Result<Key, ErrorStack> {
    static LAST: Mutex<Option<(Secret, Key)>> = Mutex::new(None);
    let mut last = LAST.lock();
    if let Some((_, key)) = last.as_ref().filter(|(known, _)| known == password) {
        return Ok(*key);
    }
    let mut key = [0; 32];
    openssl::pkcs5::scrypt(password.reveal().as_bytes(), SALT, SCRYPT_COST, 8, 1, 0, &mut key)?;
    *last = Some((password.clone(), key));
    Ok(key)
}

impl Means {
    fn new(raft: &RaftSettings, key: Option<Key>) -> Result<Self, TlsError> {
        let contexts = match (&raft.cacert, &raft.cert, key) {
            (Some(cacert), Some(cert), _) => {
                let key_pair = KeyPair { cert: cert.clone(), key: raft.key.clone(), password: None };
                Some(by_certificates(cacert.clone(), key_pair, raft.revoked_keys.clone())?)
            }
            (_, _, Some(key)) => Some(by_password(key)?),
            _ => None,
        };
        let own_key = contexts.as_ref().and_then(|it| key_of(it.client.certificate()?)).map(|digest| {
            let marker = raft.data_dir.join(format!("revoked-{digest}"));
            OwnKey { digest, is_marked: marker.exists(), marker }
        });
        Ok(Self { by_certificates: raft.cacert.is_some(), contexts, revoked_keys: raft.revoked_keys.clone(), own_key })
    }
}

/// Accepts any certificate from the CA, regardless of the name in it. The server also completes the handshake for a
/// revoked key whose CA has been replaced, so that [`Security::accept`] can tell that host of its removal.
fn by_certificates(ca_file: PathBuf, key_pair: KeyPair, revoked: Vec<String>) -> Result<Contexts, TlsError> {
    let (ca_file, verify) = (Some(ca_file), Verify::Chain);
    let ours = ClientTls { ca_file: ca_file.clone(), key_pair: Some(key_pair.clone()), ciphers: None, verify };
    let mut client = crate::net::tls_client::builder()?;
    ours.apply(&mut client)?;
    let clients = ClientCertificates::Required;
    let mut server = ServerTls { key_pair, ca_file, ciphers: None, clients }.acceptor()?;
    server.set_verify_callback(SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT, move |is_valid, store| {
        is_valid || is_listed(&revoked, store.chain().and_then(|chain| key_of(chain.get(0)?)).as_deref())
    });
    modern(&mut client, &mut server)?;
    Ok(Contexts { client: client.build(), server: server.build().into_context() })
}

/// TLS 1.3 with the pre-shared key and an ephemeral Diffie-Hellman exchange, so recorded traffic stays secret if the
/// password leaks later. Neither side has or trusts a certificate, so the key cannot be bypassed.
fn by_password(key: Key) -> Result<Contexts, ErrorStack> {
    let mut client = SslContextBuilder::new(SslMethod::tls_client())?;
    client.set_verify(SslVerifyMode::PEER);
    client.set_psk_client_callback(move |_, _, identity, psk| {
        Ok(if put(IDENTITY, identity) { give(&key, psk) } else { 0 })
    });
    let mut server = SslContextBuilder::new(SslMethod::tls_server())?;
    server.set_psk_server_callback(move |_, _, psk| Ok(give(&key, psk)));
    modern(&mut client, &mut server)?;
    Ok(Contexts { client: client.build(), server: server.build() })
}

fn modern(client: &mut SslContextBuilder, server: &mut SslContextBuilder) -> Result<(), ErrorStack> {
    client.set_min_proto_version(Some(SslVersion::TLS1_3))?;
    server.set_min_proto_version(Some(SslVersion::TLS1_3))?;
    // One system call then reads the header of a record together with its body.
    client.set_read_ahead(true);
    server.set_read_ahead(true);
    // Disable session resumption.
    server.set_num_tickets(0)
}

/// Copies the key and returns its length. Returns 0, which means no key, if it does not fit.
fn give(key: &Key, buffer: &mut [u8]) -> usize {
    if put(key, buffer) { key.len() } else { 0 }
}

fn put(bytes: &[u8], buffer: &mut [u8]) -> bool {
    let Some(buffer) = buffer.get_mut(..bytes.len()) else { return false };
    buffer.copy_from_slice(bytes);
    true
}
