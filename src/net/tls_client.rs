//! TLS clients that trust no CA unless one is added. The library's `SslConnector` always parses the system's CA bundle,
//! which takes 50 ms or more.

use openssl::error::ErrorStack;
use openssl::ssl::{Ssl, SslContext, SslContextBuilder, SslMethod, SslMode, SslOptions, SslRef, SslVerifyMode};
use openssl::x509::verify::X509CheckFlags;
use std::net::IpAddr;

/// # Errors
/// OpenSSL fails.
pub fn builder() -> Result<SslContextBuilder, ErrorStack> {
    let mut builder = SslContext::builder(SslMethod::tls_client())?;
    builder.set_verify(SslVerifyMode::PEER);
    builder.set_options(SslOptions::NO_COMPRESSION | SslOptions::NO_SSLV3);
    builder.set_cipher_list("HIGH:!aNULL:!MD5:!3DES:!DSS:!SRP:!PSK")?;
    // An asynchronous write can be partial, and be repeated from another buffer.
    builder.set_mode(SslMode::ENABLE_PARTIAL_WRITE | SslMode::ACCEPT_MOVING_WRITE_BUFFER | SslMode::RELEASE_BUFFERS);
    Ok(builder)
}

/// A session with `host`. With `checks_name`, the certificate must be issued for that name or address.
///
/// # Errors
/// `host` is not a valid name.
pub fn session(context: &SslContext, host: &str, checks_name: bool) -> Result<Ssl, ErrorStack> {
    let mut ssl = Ssl::new(context)?;
    if host.parse::<IpAddr>().is_err() {
        ssl.set_hostname(host)?;
    }
    if checks_name {
        require_name(&mut ssl, host, X509CheckFlags::empty())?;
    }
    Ok(ssl)
}

/// Requires a certificate for this name or address.
pub(super) fn require_name(ssl: &mut SslRef, host: &str, flags: X509CheckFlags) -> Result<(), ErrorStack> {
    ssl.param_mut().set_hostflags(flags | X509CheckFlags::NO_PARTIAL_WILDCARDS);
    match host.parse() {
        Ok(address) => ssl.param_mut().set_ip(address),
        Err(_) => ssl.param_mut().set_host(host),
    }
}
