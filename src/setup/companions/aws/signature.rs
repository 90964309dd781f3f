//! AWS Signature Version 4.

use crate::types::Wall;
use crate::types::digest::{hex, sha256};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::sign::Signer;

/// An access key.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub id: String,
    pub secret: String,
    /// Set for temporary credentials.
    pub token: Option<String>,
}

pub struct Scope<'a> {
    pub region: &'a str,
    pub service: &'a str,
}

/// A request without a query.
pub struct Message<'a> {
    pub method: &'a str,
    pub path: &'a str,
    /// Names in lower case, sorted.
    pub headers: &'a [(&'a str, &'a str)],
    pub body: &'a [u8],
}

/// A timestamp in AWS's format: `20260102T030405Z`.
pub fn stamp(time: Wall) -> String {
    time.strftime("%Y%m%dT%H%M%SZ").to_string()
}

/// The `Authorization` header. `stamp` must equal the request's `x-amz-date` header.
pub fn authorization(
    message: &Message<'_>,
    scope: &Scope<'_>,
    credentials: &Credentials,
    stamp: &str,
) -> Result<String, ErrorStack> {
    let day = stamp.get(..8).unwrap_or(stamp);
    let scope_text = format!("{day}/{}/{}/aws4_request", scope.region, scope.service);
    let names = message.headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
    let mut canonical = format!("{}\n{}\n\n", message.method, message.path);
    for (name, value) in message.headers {
        canonical.push_str(&format!("{name}:{}\n", value.split_whitespace().collect::<Vec<_>>().join(" ")));
    }
    canonical.push_str(&format!("\n{names}\n{}", hex(&sha256(message.body))));
    let text = format!("AWS4-HMAC-SHA256\n{stamp}\n{scope_text}\n{}", hex(&sha256(canonical.as_bytes())));

    let mut key = format!("AWS4{}", credentials.secret).into_bytes();
    for part in [day, scope.region, scope.service, "aws4_request"] {
        key = hmac(&key, part)?;
    }
    let signature = hex(&hmac(&key, &text)?);
    let id = &credentials.id;
    Ok(format!("AWS4-HMAC-SHA256 Credential={id}/{scope_text}, SignedHeaders={names}, Signature={signature}"))
}

fn hmac(key: &[u8], text: &str) -> Result<Vec<u8>, ErrorStack> {
    let key = PKey::hmac(key)?;
    let mut signer = Signer::new(MessageDigest::sha256(), &key)?;
    signer.update(text.as_bytes())?;
    signer.sign_to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signature(authorization: &str) -> &str {
        authorization.rsplit_once("Signature=").unwrap().1
    }

    /// Requests of the test suite that AWS publishes for this signature.
    #[test]
    fn signatures_are_those_of_the_published_suite() {
        let credentials = Credentials {
            id: "AKIDEXAMPLE".to_owned(),
            secret: "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY".to_owned(),
            token: None,
        };
        let scope = Scope { region: "us-east-1", service: "service" };
        let stamp = "20150830T123600Z";
        let form = ("content-type", "application/x-www-form-urlencoded");
        let standard = [("host", "example.amazonaws.com"), ("x-amz-date", stamp)];
        for (method, headers, body, wanted) in [
            ("GET", &standard[..], "", "5fa00fa31553b73ebf1942676e86291e8372ff2a2260956d9b8aae1d763fbf31"),
            ("POST", &standard, "", "5da7c1a2acd57cee7505fc6676e4e544621c30862966e37dddb68e92efbe5d6b"),
            (
                "POST",
                &[form, standard[0], standard[1]],
                "Param1=value1",
                "ff11897932ad3f4e8b18135d722051e5ac45fc38421b1da7b9d196a0fe09473a",
            ),
        ] {
            let message = Message { method, path: "/", headers, body: body.as_bytes() };
            let header = authorization(&message, &scope, &credentials, stamp).unwrap();
            assert_eq!(signature(&header), wanted, "{header}");
            assert!(
                header.starts_with("AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/us-east-1/service/aws4_request, ")
            );
        }
    }

    /// The expected signature comes from boto3, for the same request with a session token.
    #[test]
    fn a_request_to_ec2_is_signed_as_by_boto3() {
        let credentials = Credentials { id: "AKIA".to_owned(), secret: "SEC".to_owned(), token: Some("TT".to_owned()) };
        let stamp = "20261221T020517Z";
        let headers = [
            ("content-type", "application/x-www-form-urlencoded; charset=utf-8"),
            ("host", "127.0.0.1:7480"),
            ("x-amz-date", stamp),
            ("x-amz-security-token", "TT"),
        ];
        let body = b"Action=CreateTags&Version=2016-11-15&ResourceId.1=i-1&Tag.1.Key=Role&Tag.1.Value=replica";
        let message = Message { method: "POST", path: "/", headers: &headers, body };
        let scope = Scope { region: "eu-central-1", service: "ec2" };
        let header = authorization(&message, &scope, &credentials, stamp).unwrap();
        let names = "SignedHeaders=content-type;host;x-amz-date;x-amz-security-token";
        let wanted = "fba7e8adcac5b72149236547cda155f7fcf69bd1ee8f3d41cc96b479f6908b70";
        assert!(header.ends_with(&format!("{names}, Signature={wanted}")), "{header}");
    }

    #[test]
    fn timestamps_have_no_separators() {
        assert_eq!(stamp("2026-01-02T03:04:05.678Z".parse().unwrap()), "20260102T030405Z");
    }
}
