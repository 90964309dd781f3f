//! The checks of a request that needs a login: allowlist, client certificate and password, in this order.

use super::allowlist::{Allowlist, MembersCount};
use super::{Reply, Snapshot};
use crate::cluster::logins::is_generated;
use crate::config::settings::{BasicAuth, RestApi, Secret, VerifyClient};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use std::net::IpAddr;
use subtle::ConstantTimeEq as _;

pub const MISSING: &str = "no auth header received";
pub const WRONG: &str = "not authenticated";

#[derive(Clone, Debug, Default)]
pub struct Client {
    pub address: Option<IpAddr>,
    /// The client presented a verified certificate.
    pub certificate: bool,
    /// The `Authorization` header.
    pub authorization: Option<String>,
}

/// Checks the address and the certificate.
///
/// # Errors
/// The rejection to send.
pub async fn check_host(
    client: &Client,
    allowlist: &Allowlist,
    snapshot: &Snapshot,
    members: MembersCount,
) -> Result<(), Box<Reply>> {
    if !allowlist.admits(client.address, snapshot, members).await {
        return Err(Box::new(Reply::text(403, "Access is denied")));
    }
    if needs_certificate(&snapshot.settings.restapi) && !client.certificate {
        return Err(Box::new(Reply::text(403, "client certificate required")));
    }
    Ok(())
}

fn needs_certificate(restapi: &RestApi) -> bool {
    restapi.certfile.is_some() && restapi.verify_client != VerifyClient::None
}

/// The reply to a missing or wrong password.
pub fn challenge(reason: &str) -> Box<Reply> {
    let challenge = ("WWW-Authenticate", "Basic realm=\"Patroni\"".to_owned());
    Box::new(Reply { headers: vec![challenge], ..Reply::text(401, reason) })
}

/// Checks for the cluster's own password.
pub fn authenticate(auth: &BasicAuth, alternate: Option<&Secret>, header: Option<&str>) -> Result<(), &'static str> {
    let given = header.ok_or(MISSING)?.strip_prefix("Basic ").ok_or(WRONG)?;
    let is_given = |password: &Secret| {
        let wanted = STANDARD.encode(format!("{}:{}", auth.username, password.reveal()));
        bool::from(given.as_bytes().ct_eq(wanted.as_bytes()))
    };
    if is_given(&auth.password) || alternate.is_some_and(is_given) { Ok(()) } else { Err(WRONG) }
}

/// The name and the password in the header, if they can be those of a named login.
pub fn named_login(header: &str) -> Option<(String, String)> {
    let pair = String::from_utf8(STANDARD.decode(header.strip_prefix("Basic ")?).ok()?).ok()?;
    let (name, password) = pair.split_once(':').filter(|(_, password)| is_generated(password))?;
    Some((name.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_checked() {
        let auth = BasicAuth { username: "u".into(), password: Secret::new("p:ü") };
        let header = format!("Basic {}", STANDARD.encode("u:p:ü"));
        assert_eq!(authenticate(&auth, None, Some(&header)), Ok(()));
        assert_eq!(authenticate(&auth, None, None), Err("no auth header received"));
        for (alternate, result) in [("p", Ok(())), ("q", Err("not authenticated"))] {
            assert_eq!(authenticate(&auth, Some(&Secret::new(alternate)), Some("Basic dTpw")), result);
        }
        for bad in ["", "Basic ", "Basic dTpw", "Bearer x", &header.to_lowercase(), &format!("{header}=")] {
            assert_eq!(authenticate(&auth, None, Some(bad)), Err("not authenticated"), "{bad}");
        }
    }
}
