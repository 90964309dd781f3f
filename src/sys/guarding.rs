//! Support for the guard process, which must keep running when the others are terminated.

use rustix::mm::{MlockAllFlags, mlockall};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

/// Locks the current mappings in memory, each page as it is first used.
///
/// # Errors
/// `mlockall` fails, for example because of `RLIMIT_MEMLOCK`. Nothing is locked then.
pub fn lock_memory() -> std::io::Result<()> {
    // Not `MCL_FUTURE`: an allocation beyond the limit would fail.
    Ok(mlockall(MlockAllFlags::CURRENT | MlockAllFlags::ONFAULT)?)
}

/// Ignores the default termination signals. Executed programs inherit this.
#[expect(unsafe_code)]
pub fn ignore_polite_signals() {
    for signal in
        [libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGQUIT, libc::SIGPIPE, libc::SIGUSR1, libc::SIGUSR2]
    {
        // SAFETY: the numbers are valid, and SIG_IGN runs no code of ours.
        unsafe {
            libc::signal(signal, libc::SIG_IGN);
        }
    }
}

/// Percent-encodes the first letter of each "patroni", so that `pkill -f patroni` does not match the argument.
#[must_use]
pub fn escape_argument(argument: &OsStr) -> OsString {
    let (mut rest, mut escaped) = (argument.as_bytes(), Vec::new());
    while let [byte, tail @ ..] = rest {
        if *byte == b'%' || rest.first_chunk::<7>().is_some_and(|word| word.eq_ignore_ascii_case(b"patroni")) {
            escaped.extend(format!("%{byte:02x}").bytes());
        } else {
            escaped.push(*byte);
        }
        rest = tail;
    }
    OsString::from_vec(escaped)
}

/// The inverse of [`escape_argument`].
#[must_use]
pub fn unescape_argument(mut rest: &[u8]) -> OsString {
    let mut plain = Vec::new();
    loop {
        let (byte, tail) = match rest {
            [b'%', b'2', b'5', tail @ ..] => (b'%', tail),
            [b'%', b'5', b'0', tail @ ..] => (b'P', tail),
            [b'%', b'7', b'0', tail @ ..] => (b'p', tail),
            [byte, tail @ ..] => (*byte, tail),
            [] => return OsString::from_vec(plain),
        };
        plain.push(byte);
        rest = tail;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_arguments_lack_the_name_and_can_be_restored() {
        for (plain, escaped) in [
            ("/var/lib/postgresql", "/var/lib/postgresql"),
            ("/srv/patroni/Patroni-1", "/srv/%70atroni/%50atroni-1"),
            ("%70atroni%", "%2570atroni%25"),
        ] {
            assert_eq!(escape_argument(OsStr::new(plain)), escaped);
            assert_eq!(unescape_argument(escaped.as_bytes()), plain);
        }
    }
}
