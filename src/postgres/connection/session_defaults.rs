//! Overrides of session defaults that a server, database or role may have, and that would make the agent's statements fail.
//!
//! These depend on the server's version, and an unknown name in the startup packet is fatal. Those of all versions are in
//! [`super::driver_config`].

use crate::types::PgVersion;

/// Name, value and first version.
const OVERRIDES: [(&str, &str, u32); 5] = [
    // A standby refuses every query at the serializable level. Startup options take no spaces before 9.5.
    ("default_transaction_isolation", "read committed", 0),
    // The Citus coordinator keeps a transaction open during a worker's switchover.
    ("idle_in_transaction_session_timeout", "0", 90_600),
    // With low cost limits, compiling the status query takes longer than its timeout.
    ("jit", "off", 110_000),
    ("idle_session_timeout", "0", 140_000),
    // It also ends CHECKPOINT and the advance of a logical slot.
    ("transaction_timeout", "0", 170_000),
];

fn overrides(version: PgVersion) -> impl Iterator<Item = (&'static str, &'static str)> {
    OVERRIDES.into_iter().filter(move |(.., since)| version.at_least(*since)).map(|(name, value, _)| (name, value))
}

/// The first statements of a session. SET takes no snapshot, so it works at any isolation level.
pub(crate) fn statements(version: PgVersion) -> String {
    overrides(version).map(|(name, value)| format!("SET {name} = '{value}';")).collect()
}

/// The same for `PGOPTIONS`, each with a leading space.
pub(crate) fn startup_options(version: PgVersion) -> String {
    let usable = overrides(version).filter(|_| version.at_least(90_500));
    usable.map(|(name, value)| format!(" -c {name}={}", value.replace(' ', "\\ "))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_gets_only_parameters_of_its_version() {
        assert_eq!(statements(PgVersion(90_400)), "SET default_transaction_isolation = 'read committed';");
        assert_eq!(startup_options(PgVersion(90_400)), "");
        assert_eq!(startup_options(PgVersion(90_500)), r" -c default_transaction_isolation=read\ committed");
        assert!(!statements(PgVersion(160_004)).contains("SET transaction_timeout"));
        assert!(statements(PgVersion(170_000)).contains("SET transaction_timeout = '0';"));
    }
}
