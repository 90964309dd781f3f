//! SHA-256, random tokens, and their hexadecimal form.

use openssl::error::ErrorStack;

/// Use this instead of OpenSSL's one-shot function. If that is a process's first use of OpenSSL, it registers an exit
/// handler, which frees memory that other threads still use.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "OpenSSL is initialized first")]
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    openssl::init();
    openssl::sha::sha256(bytes)
}

#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// `N` bytes from OpenSSL's random generator, in hexadecimal.
///
/// # Errors
/// The generator has no entropy.
pub fn random_hex<const N: usize>() -> Result<String, ErrorStack> {
    let mut bytes = [0; N];
    openssl::rand::rand_bytes(&mut bytes)?;
    Ok(hex(&bytes))
}
