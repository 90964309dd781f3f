//! The authority and the certificate of a release of the Helm chart. All its members share one certificate.

use super::MembershipError;
use super::pki::{self, Signer};
use crate::cluster::membership::Authority;
use crate::types::Wall;
use jiff::SignedDuration;
use std::collections::BTreeMap;

const YEAR: SignedDuration = SignedDuration::from_hours(365 * 24);

/// The files to add to the `stored` ones: all for a new Secret, and a certificate if the stored one expires within a year.
/// Only `helm upgrade` renews it, so the certificate lasts 5 years, and the authority 30.
pub fn files(
    (namespace, cluster): (&str, &str),
    stored: &BTreeMap<String, String>,
    now: Wall,
) -> Result<BTreeMap<String, String>, MembershipError> {
    let present = stored.get("tls.crt").and_then(|pem| pki::describe(pem).ok());
    if present.is_some_and(|certificate| certificate.expires_at > now + YEAR) {
        return Ok(BTreeMap::new());
    }
    // Certificates are valid from a fixed date, so a later time of issue only lengthens their life.
    let (authority, authority_key) = match stored.get("ca.crt") {
        Some(pem) => {
            let key = stored.get("ca.key").cloned().unwrap_or_default();
            (Authority { certificate: pem.clone(), cross_certificate: None }, key)
        }
        None => pki::new_authority(cluster, None, now + YEAR * 20)?,
    };
    let services = [
        cluster.to_owned(),
        format!("{cluster}-replicas"),
        format!("{cluster}-members"),
        format!("*.{cluster}-members"),
    ];
    let domains = [
        String::new(),
        format!(".{namespace}"),
        format!(".{namespace}.svc"),
        format!(".{namespace}.svc.cluster.local"),
    ];
    let names = services.iter().flat_map(|service| domains.iter().map(move |domain| format!("{service}{domain}")));
    let (names, key) = (names.chain(["localhost".to_owned()]).collect(), pki::new_key()?);
    let signer = Signer::new(&authority, [&authority_key])?;
    let certificate = signer.issue(cluster, &pki::public_key(&key)?, names, now + YEAR * 4)?;
    let all =
        [("ca.crt", authority.certificate), ("ca.key", authority_key), ("tls.crt", certificate.pem), ("tls.key", key)];
    Ok(all.into_iter().map(|(name, pem)| (name.to_owned(), pem)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_renewed_in_its_last_year_by_the_same_authority() {
        let now: Wall = "2060-01-01T00:00:00Z".parse().unwrap();
        let first = files(("shop", "db"), &BTreeMap::new(), now).unwrap();
        assert_eq!(files(("shop", "db"), &first, now + YEAR * 3).unwrap(), BTreeMap::new());
        let renewed = files(("shop", "db"), &first, now + YEAR * 6).unwrap();
        assert!(renewed["tls.crt"] != first["tls.crt"] && pki::fits(&renewed["tls.key"], &renewed["tls.crt"]));
        for host in ["db.shop.svc", "db-0.db-members.shop.svc.cluster.local", "localhost"] {
            pki::verify(&renewed["tls.crt"], &first["ca.crt"], host).unwrap();
        }
        assert!(pki::verify(&renewed["tls.crt"], &first["ca.crt"], "db.staging.svc").is_err());
    }
}
