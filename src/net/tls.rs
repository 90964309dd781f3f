//! OpenSSL contexts from PEM files. The minimum version is TLS 1.2.

use super::tls_client;
use crate::types::digest::{hex, sha256};
use openssl::asn1::Asn1Time;
use openssl::error::ErrorStack;
use openssl::pkey::{HasPublic, PKey, PKeyRef};
use openssl::ssl::{
    SslAcceptor, SslAcceptorBuilder, SslContext, SslContextBuilder, SslMethod, SslVerifyMode, SslVersion,
};
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::{X509, X509Ref};
use std::path::{Path, PathBuf};

/// Why a context could not be built.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {}: {error}", .file.display())]
    File { file: PathBuf, error: std::io::Error },
    /// A file has invalid contents, a key does not match its certificate, or its password is wrong.
    #[error("{what} {} cannot be used: {error}", .file.display())]
    Content {
        /// "certificate", "key" or "CA file".
        what: &'static str,
        file: PathBuf,
        error: ErrorStack,
    },
    #[error("ciphers '{ciphers}' are invalid: {error}")]
    Ciphers { ciphers: String, error: ErrorStack },
    #[error("OpenSSL: {0}")]
    Library(#[from] ErrorStack),
}

/// A certificate (chain) and its key.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct KeyPair {
    /// A PEM file with the certificate, followed by those of its issuers.
    pub cert: PathBuf,
    /// `None` if the key is in the `cert` file.
    pub key: Option<PathBuf>,
    /// The key's password.
    pub password: Option<String>,
}

/// How a server's certificate is verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Verify {
    /// Any certificate is accepted.
    None,
    /// The chain must lead to a trusted CA. The host name is not checked.
    Chain,
    /// Both the chain and the host name are checked.
    #[default]
    Full,
    /// Like `Full`, but the certificate's common name never counts as a host name.
    AlternativeNames,
}

#[derive(Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ClientTls {
    /// `None` uses the system's CAs.
    pub ca_file: Option<PathBuf>,
    /// The client certificate.
    pub key_pair: Option<KeyPair>,
    /// OpenSSL cipher list.
    pub ciphers: Option<String>,
    pub verify: Verify,
}

/// [`ClientTls`] with the contents of its files. Later changes to the files do not affect it.
#[derive(Clone, PartialEq, Eq)]
pub struct LoadedTls {
    authorities: Option<Pem>,
    key_pair: Option<LoadedPair>,
    ciphers: Option<String>,
    verify: Verify,
}

/// [`KeyPair`] with the contents of its files.
#[derive(Clone, PartialEq, Eq)]
struct LoadedPair {
    cert: Pem,
    /// `None` if the key is in `cert`.
    key: Option<Pem>,
    password: Option<String>,
}

/// A file's contents, and its path for messages.
#[derive(Clone, PartialEq, Eq)]
struct Pem {
    file: PathBuf,
    text: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    /// Not requested.
    Ignored,
    /// Requested, and verified if presented.
    Optional,
    Required,
}

#[derive(Clone, PartialEq, Eq)]
pub struct ServerTls {
    pub key_pair: KeyPair,
    /// The CAs for client certificates.
    pub ca_file: Option<PathBuf>,
    /// OpenSSL cipher list.
    pub ciphers: Option<String>,
    pub clients: ClientCertificates,
}

impl ClientTls {
    pub(super) fn files(&self) -> impl Iterator<Item = &Path> {
        let pair = self.key_pair.iter().flat_map(|pair| [Some(&pair.cert), pair.key.as_ref()]);
        pair.chain([self.ca_file.as_ref()]).flatten().map(PathBuf::as_path)
    }

    /// Reads the files, so that later connectors use their current contents.
    ///
    /// # Errors
    /// A file cannot be read. The contents are validated when a connector is built.
    pub fn load(&self) -> Result<LoadedTls, TlsError> {
        Ok(LoadedTls {
            authorities: self.ca_file.as_deref().map(Pem::read).transpose()?,
            key_pair: self.key_pair.as_ref().map(LoadedPair::read).transpose()?,
            ciphers: self.ciphers.clone(),
            verify: self.verify,
        })
    }

    /// Builds the client context. It reads the files, so do not call it for every connection.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn connector(&self) -> Result<SslContext, TlsError> {
        self.load()?.connector()
    }

    /// Applies these settings to an existing builder. Host name verification is set per connection.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn apply(&self, builder: &mut SslContextBuilder) -> Result<(), TlsError> {
        self.load()?.apply(builder)
    }
}

impl LoadedTls {
    #[must_use]
    pub fn verify(&self) -> Verify {
        self.verify
    }

    /// Like [`ClientTls::connector`], without reading the files.
    ///
    /// # Errors
    /// The contents are invalid.
    pub fn connector(&self) -> Result<SslContext, TlsError> {
        let mut builder = tls_client::builder()?;
        if self.authorities.is_none() && self.verify != Verify::None {
            builder.set_default_verify_paths()?;
        }
        self.apply(&mut builder)?;
        Ok(builder.build())
    }

    /// Like [`ClientTls::apply`], without reading the files.
    ///
    /// # Errors
    /// The contents are invalid.
    pub fn apply(&self, builder: &mut SslContextBuilder) -> Result<(), TlsError> {
        builder.set_min_proto_version(Some(SslVersion::TLS1_2))?;
        let mode = if self.verify == Verify::None { SslVerifyMode::NONE } else { SslVerifyMode::PEER };
        builder.set_verify(mode);
        if let Some(authorities) = &self.authorities {
            // Trust only these CAs, not the system's.
            builder.set_cert_store(X509StoreBuilder::new()?.build());
            trust(builder, authorities)?;
        }
        if let Some(key_pair) = &self.key_pair {
            show(builder, key_pair)?;
        }
        set_ciphers(builder, self.ciphers.as_deref())
    }
}

impl LoadedPair {
    fn read(pair: &KeyPair) -> Result<Self, TlsError> {
        let key = pair.key.as_deref().map(Pem::read).transpose()?;
        Ok(Self { cert: Pem::read(&pair.cert)?, key, password: pair.password.clone() })
    }
}

impl Pem {
    fn read(file: &Path) -> Result<Self, TlsError> {
        Ok(Self { file: file.to_owned(), text: read(file)? })
    }

    /// Requires at least one certificate, because OpenSSL silently accepts a file without any.
    fn certificates(&self, what: &'static str) -> Result<Vec<X509>, TlsError> {
        let found = X509::stack_from_pem(&self.text).map_err(|error| content(what, &self.file, error))?;
        if found.is_empty() { Err(no_certificate(&self.file)) } else { Ok(found) }
    }
}

impl KeyPair {
    /// # Errors
    /// A file is unreadable or invalid, or the key is not that of the certificate.
    pub fn check(&self) -> Result<(), TlsError> {
        show(&mut SslContextBuilder::new(SslMethod::tls_server())?, &LoadedPair::read(self)?)
    }
}

impl ServerTls {
    /// Reads the files and returns a builder for the server context.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn acceptor(&self) -> Result<SslAcceptorBuilder, TlsError> {
        let mut builder = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls_server())?;
        builder.set_min_proto_version(Some(SslVersion::TLS1_2))?;
        show(&mut builder, &LoadedPair::read(&self.key_pair)?)?;
        if let Some(ca_file) = &self.ca_file {
            trust(&mut builder, &Pem::read(ca_file)?)?;
            // Advertise the accepted CAs to clients.
            let names = openssl::x509::X509Name::load_client_ca_file(ca_file);
            builder.set_client_ca_list(names.map_err(|error| content("CA file", ca_file, error))?);
        }
        builder.set_verify(match self.clients {
            ClientCertificates::Ignored => SslVerifyMode::NONE,
            ClientCertificates::Optional => SslVerifyMode::PEER,
            ClientCertificates::Required => SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT,
        });
        // Without this, OpenSSL refuses to resume the sessions of clients that presented a certificate.
        builder.set_session_id_context(b"patroni")?;
        set_ciphers(&mut builder, self.ciphers.as_deref())?;
        Ok(builder)
    }
}

fn set_ciphers(builder: &mut SslContextBuilder, ciphers: Option<&str>) -> Result<(), TlsError> {
    let Some(ciphers) = ciphers else { return Ok(()) };
    builder.set_cipher_list(ciphers).map_err(|error| TlsError::Ciphers { ciphers: ciphers.to_owned(), error })
}

fn trust(builder: &mut SslContextBuilder, authorities: &Pem) -> Result<(), TlsError> {
    for authority in authorities.certificates("CA file")? {
        let added = builder.cert_store_mut().add_cert(authority);
        added.map_err(|error| content("CA file", &authorities.file, error))?;
    }
    Ok(())
}

/// Sets the certificate chain and key that this side presents.
fn show(builder: &mut SslContextBuilder, pair: &LoadedPair) -> Result<(), TlsError> {
    let unfit = |error| content("certificate", &pair.cert.file, error);
    let mut chain = pair.cert.certificates("certificate")?.into_iter();
    if let Some(own) = chain.next() {
        builder.set_certificate(&own).map_err(unfit)?;
    }
    for issuer in chain {
        builder.add_extra_chain_cert(issuer).map_err(unfit)?;
    }
    let Pem { file, text } = pair.key.as_ref().unwrap_or(&pair.cert);
    // Pass an empty password, or OpenSSL would prompt on the terminal.
    let password = pair.password.as_deref().unwrap_or_default();
    let key = PKey::private_key_from_pem_passphrase(text, password.as_bytes());
    let key = key.map_err(|error| content("key", file, error))?;
    builder.set_private_key(&key).map_err(|error| content("key", file, error))?;
    builder.check_private_key().map_err(|error| content("key", file, error))
}

/// The purpose of a certificate file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holds {
    /// A certificate and its issuers, presented to peers.
    Chain,
    /// Trusted CAs.
    Authorities,
}

impl Holds {
    /// Derives the purpose from the setting's name: `ctl.cacert`, `restapi.cafile`, `ssl_ca_file`.
    #[must_use]
    pub fn of_setting(name: &str) -> Self {
        let authorities = ["cacert", "cafile", "ssl_ca_file"].iter().any(|end| name.ends_with(end));
        if authorities { Self::Authorities } else { Self::Chain }
    }
}

/// When a PEM file expires. A chain expires with its first certificate. A CA file expires with its last one, because it
/// holds both the old and the new CA during a rotation.
///
/// # Errors
/// The file cannot be read or contains no certificate.
pub fn expiry(file: &Path, holds: Holds) -> Result<crate::types::Wall, TlsError> {
    let pem = read(file)?;
    let found = X509::stack_from_pem(&pem).map_err(|error| content("certificate", file, error))?;
    let ends = found.iter().map(|certificate| ends_at(certificate)).collect::<Result<Vec<_>, _>>()?;
    let ends = ends.into_iter().flatten();
    let end = match holds {
        Holds::Chain => ends.min(),
        Holds::Authorities => ends.max(),
    };
    end.ok_or_else(|| no_certificate(file))
}

/// The certificates of a PEM file, for a comparison. `None` if it cannot be read.
#[must_use]
pub fn certificates_in(file: &Path) -> Option<std::collections::BTreeSet<Vec<u8>>> {
    X509::stack_from_pem(&read(file).ok()?).ok()?.iter().map(|certificate| certificate.to_der().ok()).collect()
}

/// Whether Citus made this certificate to turn TLS on. It expires at once, on purpose.
#[must_use]
pub fn is_citus_placeholder(file: &Path) -> bool {
    let Some(certificate) = read(file).ok().and_then(|pem| X509::from_pem(&pem).ok()) else { return false };
    let mut names = certificate.issuer_name().entries_by_nid(openssl::nid::Nid::COMMONNAME);
    names.any(|name| name.data().as_slice() == b"citus-auto-ssl")
}

/// When the certificate that a server presents expires, whether or not it is trusted. The caller sets the deadline.
///
/// # Errors
/// The connection fails, or the server presents no certificate.
pub async fn shown_expiry(address: &str) -> Result<crate::types::Wall, String> {
    let tcp = super::connect::connect(address).await.map_err(|e| e.to_string())?;
    let tls = ClientTls { verify: Verify::None, ..ClientTls::default() };
    let connector = tls.connector().map_err(|e| e.to_string())?;
    let ssl = openssl::ssl::Ssl::new(&connector).map_err(|e| e.to_string())?;
    let mut stream = tokio_openssl::SslStream::new(ssl, tcp).map_err(|e| e.to_string())?;
    // A server that requires a client certificate still presents its own.
    let shaken = std::pin::Pin::new(&mut stream).connect().await;
    let Some(certificate) = stream.ssl().peer_certificate() else {
        return Err(shaken.err().map_or_else(|| "the server presents no certificate".to_owned(), |e| e.to_string()));
    };
    ends_at(&certificate).map_err(|e| e.to_string())?.ok_or_else(|| "the expiry date is invalid".to_owned())
}

/// Returns `None` if the date is out of range.
/// The SHA-256 of a public key (SubjectPublicKeyInfo), in hexadecimal.
///
/// # Errors
/// The key cannot be encoded.
pub fn key_digest<T: HasPublic>(key: &PKeyRef<T>) -> Result<String, ErrorStack> {
    Ok(hex(&sha256(&key.public_key_to_der()?)))
}

pub fn ends_at(certificate: &X509Ref) -> Result<Option<crate::types::Wall>, ErrorStack> {
    let left = Asn1Time::from_unix(0)?.diff(certificate.not_after())?;
    let seconds = i64::from(left.days) * 86_400 + i64::from(left.secs);
    Ok(crate::types::Wall::from_second(seconds).ok())
}

fn read(file: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(file).map_err(|error| TlsError::File { file: file.to_owned(), error })
}

fn no_certificate(file: &Path) -> TlsError {
    let error = std::io::Error::new(std::io::ErrorKind::InvalidData, "it contains no certificate");
    TlsError::File { file: file.to_owned(), error }
}

fn content(what: &'static str, file: &Path, error: ErrorStack) -> TlsError {
    TlsError::Content { what, file: file.to_owned(), error }
}

#[cfg(test)]
#[path = "tls_tests.rs"]
mod tests;
