//! Whether a server's certificate is for a host, by the rules of libpq 15 and later. OpenSSL's own check differs: it
//! accepts an address only as an IP entry, and has other rules for wildcards.

use openssl::nid::Nid;
use openssl::x509::X509Ref;
use std::net::IpAddr;

pub fn matches(certificate: &X509Ref, host: &str) -> bool {
    let address = host.parse().ok().map(|address| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    });
    let mut has_entry_of_its_type = false;
    for entry in certificate.subject_alt_names().into_iter().flatten() {
        if let Some(name) = entry.dnsname() {
            if name_matches(name.as_bytes(), host) {
                return true;
            }
            has_entry_of_its_type |= address.is_none();
        }
        if let (Some(listed), Some(address)) = (entry.ipaddress(), &address) {
            if listed == address {
                return true;
            }
            has_entry_of_its_type = true;
        }
    }
    if has_entry_of_its_type {
        return false;
    }
    let Some(common_name) = certificate.subject_name().entries_by_nid(Nid::COMMONNAME).next() else { return false };
    name_matches(common_name.data().as_slice(), host)
}

/// A leading `*.` stands for exactly one label.
fn name_matches(name: &[u8], host: &str) -> bool {
    match (name.strip_prefix(b"*."), host.split_once('.')) {
        (Some(domain), Some((label, rest))) => {
            !label.is_empty() && !domain.is_empty() && domain.eq_ignore_ascii_case(rest.as_bytes())
        }
        _ => name.eq_ignore_ascii_case(host.as_bytes()),
    }
}
