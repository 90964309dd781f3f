//! Keys, certificates and encrypted messages, all made by OpenSSL and passed around as PEM.

use super::MembershipError;
use crate::cluster::membership::{Authority, Certificate};
use crate::net::tls::{ends_at, key_digest};
use crate::types::Wall;
use crate::types::digest::{hex, random_hex, sha256};
use openssl::asn1::Asn1Time;
use openssl::bn::{BigNum, MsbOption};
use openssl::cms::{CMSOptions, CmsContentInfo};
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{HasPublic, PKey, PKeyRef, Private, Public};
use openssl::stack::Stack;
use openssl::symm::Cipher;
use openssl::x509::extension::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAlternativeName, SubjectKeyIdentifier,
};
use openssl::x509::store::{X509Store, X509StoreBuilder};
use openssl::x509::verify::X509VerifyParam;
use openssl::x509::{X509, X509Builder, X509Name, X509NameRef, X509PurposeId, X509StoreContext};
use std::collections::BTreeSet;
use std::net::IpAddr;

type Result<T> = std::result::Result<T, MembershipError>;

const DAY: i64 = 86_400;
const MEMBER_LIFETIME: i64 = 365 * DAY;
const AUTHORITY_LIFETIME: i64 = 3650 * DAY;
/// Every certificate is valid from 2000-01-01, so that an issuer whose clock is ahead makes none that others reject.
const VALID_FROM: i64 = 946_684_800;
/// Servers send them with their own certificate, and Java rejects a chain of more than ten.
const MAX_CROSS_CERTIFICATES: usize = 8;

fn text(pem: Vec<u8>) -> String {
    String::from_utf8_lossy(&pem).into_owned()
}

/// With an empty password, an encrypted key is an error instead of a prompt.
fn private(pem: &str) -> Result<PKey<Private>> {
    Ok(PKey::private_key_from_pem_passphrase(pem.as_bytes(), b"")?)
}

/// The key of a certificate, or a bare public key.
fn public(pem: &str) -> Result<PKey<Public>> {
    let of_certificate = X509::from_pem(pem.as_bytes()).and_then(|certificate| certificate.public_key());
    Ok(of_certificate.or_else(|_| PKey::public_key_from_pem_passphrase(pem.as_bytes(), b""))?)
}

/// A private key on the curve P-256.
pub fn new_key() -> Result<String> {
    let key = EcKey::generate(&*EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?)?;
    Ok(text(PKey::from_ec_key(key)?.private_key_to_pem_pkcs8()?))
}

pub fn public_key(private_key: &str) -> Result<String> {
    Ok(text(private(private_key)?.public_key_to_pem()?))
}

/// The value of [`Certificate::key`] for a certificate or a public key.
pub fn digest_of(pem: &str) -> Result<String> {
    Ok(key_digest(&*public(pem)?)?)
}

/// Whether the private key belongs to the certificate.
#[must_use]
pub fn fits(private_key: &str, certificate: &str) -> bool {
    private(private_key).is_ok_and(|key| public(certificate).is_ok_and(|public| public.public_eq(&key)))
}

/// The first certificate of a file. Its other contents, such as a private key, are dropped.
pub fn describe(pem: &str) -> Result<Certificate> {
    let certificate = X509::from_pem(pem.as_bytes())?;
    let subject = certificate.subject_name().entries_by_nid(Nid::COMMONNAME).next();
    let subject = subject.and_then(|entry| String::from_utf8(entry.data().as_slice().to_vec()).ok());
    // In pg_ident.conf a leading slash begins a regular expression.
    let is_plain = |name: &String| !name.starts_with('/') && !name.contains(|c: char| c.is_control() || c == '"');
    let subject = subject.filter(|name| !name.is_empty()).filter(is_plain).ok_or_else(|| {
        MembershipError::Invalid("the certificate needs a common name, without quotes or a leading slash".to_owned())
    })?;
    let (key, expires_at) = (key_digest(&*certificate.public_key()?)?, ends_at(&certificate)?.unwrap_or(Wall::MAX));
    Ok(Certificate { pem: text(certificate.to_pem()?), subject, key, names: BTreeSet::new(), expires_at })
}

/// Whether a certificate is not valid yet. An operator's own certificate can be dated ahead of this host's clock.
#[must_use]
pub fn is_premature(pem: &str, now: Wall) -> bool {
    let Ok(now) = Asn1Time::from_unix(now.as_second().max(VALID_FROM)) else { return false };
    X509::from_pem(pem.as_bytes()).is_ok_and(|it| it.not_before().compare(&now).is_ok_and(|order| order.is_gt()))
}

#[must_use]
pub fn is_valid(certificate: &Certificate, now: Wall) -> bool {
    certificate.expires_at > now && !is_premature(&certificate.pem, now)
}

/// The time of issue for a successor of this certificate. It must not expire earlier because the clock is behind.
#[must_use]
pub fn renewal_time(previous: &Certificate, now: Wall) -> Wall {
    issued_at(previous.expires_at, MEMBER_LIFETIME).max(now)
}

fn issued_at(expires_at: Wall, lifetime: i64) -> Wall {
    Wall::from_second(expires_at.as_second() - lifetime).unwrap_or(Wall::MIN)
}

/// Only the certificates of a file.
pub fn certificates(pem: &str) -> Result<String> {
    X509::stack_from_pem(pem.as_bytes())?.iter().map(|certificate| Ok(text(certificate.to_pem()?))).collect()
}

/// 128 bits of the SHA-256 of all certificates in a CA file.
pub fn fingerprint(authorities: &str) -> Result<String> {
    let digest = sha256(certificates(authorities)?.as_bytes());
    Ok(hex(digest.get(..16).unwrap_or_default()))
}

/// Trusts only these authorities.
pub fn trust(authorities: &str) -> Result<X509StoreBuilder> {
    let mut store = X509StoreBuilder::new()?;
    for authority in X509::stack_from_pem(authorities.as_bytes())? {
        store.add_cert(authority)?;
    }
    Ok(store)
}

/// Checks that a chain leads to one of the authorities, and can serve a client and a server at this address.
pub fn verify(chain: &str, authorities: &str, address: &str) -> Result<()> {
    let mut all = X509::stack_from_pem(chain.as_bytes())?.into_iter();
    let first = all.next().ok_or_else(|| MembershipError::Invalid("there is no certificate".to_owned()))?;
    let mut issuers = Stack::new()?;
    all.try_for_each(|issuer| issuers.push(issuer))?;
    for purpose in [X509PurposeId::SSL_SERVER, X509PurposeId::SSL_CLIENT] {
        let (mut store, mut parameters) = (trust(authorities)?, X509VerifyParam::new()?);
        match address.parse() {
            Ok(ip) => parameters.set_ip(ip)?,
            Err(_) => parameters.set_host(address)?,
        }
        store.set_param(&parameters)?;
        store.set_purpose(purpose)?;
        let store: X509Store = store.build();
        let check = |context: &mut openssl::x509::X509StoreContextRef| Ok((context.verify_cert()?, context.error()));
        if let (false, reason) = X509StoreContext::new()?.init(&store, &first, &issuers, check)? {
            return Err(MembershipError::Invalid(format!(
                "{reason}; it must be issued by the cluster's CA for {address}, with both serverAuth and clientAuth"
            )));
        }
    }
    Ok(())
}

/// An authority with its private key.
pub struct Signer {
    certificate: X509,
    key: PKey<Private>,
    cross_certificates: Vec<X509>,
}

impl Signer {
    /// Uses the first of the keys that belongs to the authority.
    pub fn new<'k>(authority: &Authority, keys: impl IntoIterator<Item = &'k String>) -> Result<Self> {
        let key = keys.into_iter().find(|key| fits(key, &authority.certificate));
        let key = key.ok_or_else(|| MembershipError::Invalid("this member lacks the authority's key".to_owned()))?;
        let chain = authority.cross_certificate.as_ref().map(|pem| X509::stack_from_pem(pem.as_bytes())).transpose()?;
        let certificate = X509::from_pem(authority.certificate.as_bytes())?;
        Ok(Self { certificate, key: private(key)?, cross_certificates: chain.unwrap_or_default() })
    }

    /// A client and server certificate for a public key, or for the key of an earlier certificate. The common name
    /// contains the key's digest, so that pg_ident.conf admits a key, not a name.
    pub fn issue(&self, member: &str, key: &str, names: BTreeSet<String>, now: Wall) -> Result<Certificate> {
        let key = public(key)?;
        let subject = name(&format!("{member:.40}-{:.16}", key_digest(&key)?))?;
        let mut builder = begin(&subject, &key, Some(&self.certificate), now, MEMBER_LIFETIME)?;
        builder.append_extension(BasicConstraints::new().critical().build()?)?;
        builder.append_extension(KeyUsage::new().critical().digital_signature().key_agreement().build()?)?;
        builder.append_extension(ExtendedKeyUsage::new().server_auth().client_auth().build()?)?;
        let mut alternatives = SubjectAlternativeName::new();
        for name in &names {
            let address = name.parse::<IpAddr>().ok();
            if address.is_some() {
                alternatives.ip(name);
            }
            // libpq before 15 looks for an address among the DNS names.
            if address.is_none_or(|address| address.is_ipv4()) {
                alternatives.dns(name);
            }
        }
        builder.append_extension(alternatives.build(&builder.x509v3_context(Some(&self.certificate), None))?)?;
        Ok(Certificate { names, ..describe(&sign(builder, &self.key)?)? })
    }
}

/// A new authority and its private key. `previous` also certifies it.
pub fn new_authority(cluster: &str, previous: Option<&Signer>, now: Wall) -> Result<(Authority, String)> {
    let previous_end = previous.map(|previous| ends_at(&previous.certificate)).transpose()?.flatten();
    let now = previous_end.map_or(now, |end| issued_at(end, AUTHORITY_LIFETIME).max(now));
    let pem = new_key()?;
    let (key, subject) = (private(&pem)?, name(&format!("Patroni {cluster:.40} {}", random_hex::<4>()?))?);
    let certify = |issuer: Option<&Signer>| {
        let mut builder = begin(&subject, &key, issuer.map(|it| &it.certificate), now, AUTHORITY_LIFETIME)?;
        builder.append_extension(BasicConstraints::new().critical().ca().build()?)?;
        builder.append_extension(KeyUsage::new().critical().key_cert_sign().crl_sign().build()?)?;
        sign(builder, issuer.map_or(&key, |issuer| &issuer.key))
    };
    let chain = |previous: &Signer| -> Result<String> {
        // A chain must not expire before the member's certificate.
        let lasts = |end: Wall| end.as_second() > now.as_second() + MEMBER_LIFETIME;
        let earlier =
            previous.cross_certificates.iter().filter(|it| ends_at(it).is_ok_and(|end| end.is_some_and(lasts)));
        let earlier = earlier.map(|it| Ok(text(it.to_pem()?)));
        std::iter::once(certify(Some(previous))).chain(earlier).take(MAX_CROSS_CERTIFICATES).collect()
    };
    let cross_certificate = previous.map(chain).transpose()?;
    Ok((Authority { certificate: certify(None)?, cross_certificate }, pem))
}

fn name(common: &str) -> Result<X509Name> {
    let mut name = X509Name::builder()?;
    name.append_entry_by_nid(Nid::COMMONNAME, common)?;
    Ok(name.build())
}

fn begin<T: HasPublic>(
    subject: &X509NameRef,
    key: &PKeyRef<T>,
    issuer: Option<&X509>,
    now: Wall,
    lifetime: i64,
) -> Result<X509Builder> {
    let (mut builder, mut serial) = (X509::builder()?, BigNum::new()?);
    serial.rand(127, MsbOption::ONE, false)?;
    builder.set_version(2)?;
    builder.set_serial_number(&*serial.to_asn1_integer()?)?;
    builder.set_subject_name(subject)?;
    builder.set_issuer_name(issuer.map_or(subject, |issuer| issuer.subject_name()))?;
    builder.set_pubkey(key)?;
    builder.set_not_before(&*Asn1Time::from_unix(VALID_FROM)?)?;
    builder.set_not_after(&*Asn1Time::from_unix(now.as_second() + lifetime)?)?;
    builder.append_extension(SubjectKeyIdentifier::new().build(&builder.x509v3_context(None, None))?)?;
    if let Some(issuer) = issuer {
        let identifier =
            AuthorityKeyIdentifier::new().keyid(true).build(&builder.x509v3_context(Some(issuer), None))?;
        builder.append_extension(identifier)?;
    }
    Ok(builder)
}

fn sign(mut builder: X509Builder, key: &PKey<Private>) -> Result<String> {
    builder.sign(key, MessageDigest::sha256())?;
    Ok(text(builder.build().to_pem()?))
}

/// Encrypts a message for the key of a certificate (CMS enveloped data).
pub fn seal(certificate: &str, message: &[u8]) -> Result<String> {
    let mut recipients = Stack::new()?;
    recipients.push(X509::from_pem(certificate.as_bytes())?)?;
    Ok(text(CmsContentInfo::encrypt(&recipients, message, Cipher::aes_256_cbc(), CMSOptions::BINARY)?.to_pem()?))
}

/// Decrypts a message. Only the key matters, because the certificate may have been renewed since.
pub fn unseal(private_key: &str, sealed: &str) -> Result<Vec<u8>> {
    Ok(CmsContentInfo::from_pem(sealed.as_bytes())?.decrypt_without_cert_check(&*private(private_key)?)?)
}
