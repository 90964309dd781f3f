//! The SASL mechanism DIGEST-MD5 (RFC 2831), which `auth_data: {sasl: "USER:PASSWORD"}` selects. Authentication only: TLS protects the data.

use crate::types::digest::hex;
use openssl::error::ErrorStack;
use openssl::hash::{MessageDigest, hash};

/// The key in `auth_data`.
pub(super) const SCHEME: &str = "sasl";
pub(super) const NOT_OFFERED: &str = "the server offers no SASL login with DIGEST-MD5: check its JAAS configuration, \
    and set fips-mode=false in zoo.cfg for ZooKeeper 3.9.6 or later";
/// ZooKeeper uses this name on every host.
const SERVICE: &str = "zookeeper/zk-sasl-md5";

/// The client's part of one login.
pub(super) struct Digest {
    pub response: String,
    /// The reply of a server that knows the password.
    pub server_proof: String,
}

impl Digest {
    /// `Err` is a message for the operator.
    pub fn respond(credential: &str, challenge: &str) -> Result<Self, String> {
        if directive(challenge, "nonce").is_none() {
            return Err(NOT_OFFERED.to_owned());
        }
        let mut random = [0; 16];
        let digest = openssl::rand::rand_bytes(&mut random)
            .and_then(|()| Self::compute(credential, challenge, SERVICE, &hex(&random)));
        digest.map_err(|error| format!("DIGEST-MD5 is not available: {error}"))
    }

    fn compute(credential: &str, challenge: &str, service: &str, own_nonce: &str) -> Result<Self, ErrorStack> {
        let (user, password) = credential.split_once(':').unwrap_or((credential, ""));
        let [realm, nonce] = ["realm", "nonce"].map(|name| directive(challenge, name).unwrap_or_default());
        let md5 = |bytes: &[u8]| hash(MessageDigest::md5(), bytes);
        let secret = md5(&[user, realm, password].map(hashed_form).join(&b':'))?;
        let key = hex(&md5(&[&secret, format!(":{nonce}:{own_nonce}").as_bytes()].concat())?);
        let proof = |method: &str| {
            let target = hex(&md5(format!("{method}:{service}").as_bytes())?);
            md5(format!("{key}:{nonce}:00000001:{own_nonce}:auth:{target}").as_bytes()).map(|digest| hex(&digest))
        };
        let user = user.replace('\\', "\\\\").replace('"', "\\\"");
        let response = format!(
            "charset=utf-8,username=\"{user}\",realm=\"{realm}\",nonce=\"{nonce}\",nc=00000001,cnonce=\"{own_nonce}\",\
             digest-uri=\"{service}\",response={},qop=auth",
            proof("AUTHENTICATE")?
        );
        Ok(Self { response, server_proof: format!("rspauth={}", proof("")?) })
    }
}

/// ZooKeeper's realm and nonces contain neither commas nor quotes.
fn directive<'a>(challenge: &'a str, name: &str) -> Option<&'a str> {
    let value = challenge.split(',').find_map(|part| part.trim().strip_prefix(name)?.strip_prefix('='))?;
    Some(value.trim_matches('"'))
}

/// The RFC hashes a string in ISO 8859-1 if it fits, otherwise in UTF-8.
fn hashed_form(text: &str) -> Vec<u8> {
    text.chars().map(u8::try_from).collect::<Result<_, _>>().unwrap_or_else(|_| text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_the_rfc_is_reproduced() {
        let challenge = r#"realm="elwood.innosoft.com",nonce="OA6MG9tEQGm2hh",qop="auth",algorithm=md5-sess"#;
        let digest = Digest::compute("chris:secret", challenge, "imap/elwood.innosoft.com", "OA6MHXh6VqTrRk").unwrap();
        assert_eq!(directive(&digest.response, "response"), Some("d388dad90d4bbd760a152321f2143af7"));
        assert_eq!(digest.server_proof, "rspauth=ea40f60335c427b5527b84dbabcdfffd");
        assert!(Digest::respond("chris:secret", "").is_err_and(|text| text.contains("JAAS")));
    }
}
