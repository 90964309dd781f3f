//! How an agent or a command calls the REST API of a member.

use super::{ClientTls, HttpOptions, KeyPair, Verify};
use crate::config::Settings;
use crate::config::settings::Ctl;

fn key_pair(ctl: &Ctl) -> Option<KeyPair> {
    let password = ctl.keyfile_password.as_ref().map(|p| p.reveal().to_owned());
    ctl.certfile.clone().map(|cert| KeyPair { cert, key: ctl.keyfile.clone(), password })
}

/// The certificates and credentials of a command.
#[must_use]
pub fn command_options(ctl: &Ctl) -> HttpOptions {
    let key_pair = key_pair(ctl);
    // With a client certificate, `insecure` skips only the host name check.
    let verify = match (ctl.insecure, &key_pair) {
        (false, _) => Verify::Full,
        (true, Some(_)) => Verify::Chain,
        (true, None) => Verify::None,
    };
    let tls = ClientTls { ca_file: ctl.cacert.clone(), key_pair, ciphers: None, verify };
    let basic_auth = ctl.authentication.as_ref().map(|a| (a.username.clone(), a.password.reveal().to_owned()));
    HttpOptions { tls, basic_auth }
}

/// The certificates and credentials of an agent.
#[must_use]
pub fn options(settings: &Settings) -> HttpOptions {
    let ctl = &settings.ctl;
    let key_pair = key_pair(ctl);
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
