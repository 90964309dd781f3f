//! Authorization of unsafe requests: allowlist, client certificate and password, in this order.

use super::allowlist::{Allowlist, MembersCount};
use super::{Reply, Snapshot};
use crate::config::settings::{BasicAuth, RestApi, Secret, VerifyClient};
use base64::Engine as _;
use std::net::IpAddr;
use subtle::ConstantTimeEq as _;

#[derive(Clone, Debug, Default)]
pub struct Client {
    pub address: Option<IpAddr>,
    /// The client presented a verified certificate.
    pub certificate: bool,
    /// The `Authorization` header.
    pub authorization: Option<String>,
}

/// Authorizes an unsafe request.
///
/// # Errors
/// The rejection to send.
pub async fn check(
    client: &Client,
    allowlist: &Allowlist,
    snapshot: &Snapshot,
    members: MembersCount,
) -> Result<(), Box<Reply>> {
    let restapi = &snapshot.settings.restapi;
    if !allowlist.admits(client.address, snapshot, members).await {
        return Err(Box::new(Reply::text(403, "Access is denied")));
    }
    if needs_certificate(restapi) && !client.certificate {
        return Err(Box::new(Reply::text(403, "client certificate required")));
    }
    match &restapi.authentication {
        Some(auth) => {
            authenticate(auth, restapi.alternate_password.as_ref(), client.authorization.as_deref()).map_err(|reason| {
                let challenge = ("WWW-Authenticate", "Basic realm=\"Patroni\"".to_owned());
                Box::new(Reply { headers: vec![challenge], ..Reply::text(401, reason) })
            })
        }
        None => Ok(()),
    }
}

fn needs_certificate(restapi: &RestApi) -> bool {
    restapi.certfile.is_some() && restapi.verify_client != VerifyClient::None
}

fn authenticate(auth: &BasicAuth, alternate: Option<&Secret>, header: Option<&str>) -> Result<(), &'static str> {
    let header = header.ok_or("no auth header received")?;
    let given = header.strip_prefix("Basic ").ok_or("not authenticated")?;
    let is_given = |password: &Secret| {
        let wanted =
            base64::engine::general_purpose::STANDARD.encode(format!("{}:{}", auth.username, password.reveal()));
        bool::from(given.as_bytes().ct_eq(wanted.as_bytes()))
    };
    if is_given(&auth.password) || alternate.is_some_and(is_given) { Ok(()) } else { Err("not authenticated") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_checked() {
        let auth = BasicAuth { username: "u".into(), password: Secret::new("p:ü") };
        let header = format!("Basic {}", base64::engine::general_purpose::STANDARD.encode("u:p:ü"));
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
