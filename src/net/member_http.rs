//! How an agent calls the REST API of another member.

use super::{ClientTls, HttpOptions, KeyPair, Verify};
use crate::config::Settings;

/// The certificates and credentials.
#[must_use]
pub fn options(settings: &Settings) -> HttpOptions {
    let ctl = &settings.ctl;
    let key_pair = ctl.certfile.clone().map(|cert| KeyPair {
        cert,
        key: ctl.keyfile.clone(),
        password: ctl.keyfile_password.as_ref().map(|p| p.reveal().to_owned()),
    });
    let tls = ClientTls {
        verify: if key_pair.is_some() { Verify::Chain } else { Verify::None },
        ca_file: ctl.cacert.clone().or_else(|| settings.restapi.cafile.clone()),
        key_pair,
        ciphers: None,
    };
    let user = ctl.authentication.as_ref().or(settings.restapi.authentication.as_ref());
    let basic_auth = user.map(|u| (u.username.clone(), u.password.reveal().to_owned()));
    HttpOptions { tls, basic_auth }
}
