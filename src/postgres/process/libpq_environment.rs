//! Environment variables with which libpq completes or overrides a connection string. The agent may have them for other
//! purposes (`patronictl query`, a backup tool), but its child processes must connect as configured.

use std::ffi::OsStr;
use std::process::Command;

/// These override or extend a complete connection string. Variables that secure a connection (`PGSSL...`,
/// `PGREQUIREAUTH`, `PGCHANNELBINDING`, ...) are kept.
const MISLEADING: [&str; 5] = ["PGHOSTADDR", "PGSERVICE", "PGOPTIONS", "PGTARGETSESSIONATTRS", "PGLOADBALANCEHOSTS"];

/// Defaults for values that a connection string omits.
const DEFAULTS: [&str; 5] = ["PGHOST", "PGPORT", "PGUSER", "PGDATABASE", "PGAPPNAME"];

/// Takes precedence over any password file.
const PASSWORD: &str = "PGPASSWORD";

/// The kind of process that inherits the agent's environment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChildKind {
    /// A PostgreSQL binary that gets a complete connection string.
    Program,
    /// The server. Its WAL receiver gets a complete connection string, but scripts such as `archive_command` may rely
    /// on defaults.
    Server,
    /// A user's script.
    Script,
}

/// Whether a variable is passed on. `has_password` means that a password is configured and is in a password file.
#[must_use]
pub fn is_inherited(name: &OsStr, child_kind: ChildKind, has_password: bool) -> bool {
    let Some(name) = name.to_str() else { return true };
    match child_kind {
        _ if name == PASSWORD => !has_password,
        ChildKind::Program => !MISLEADING.contains(&name) && !DEFAULTS.contains(&name),
        ChildKind::Server => !MISLEADING.contains(&name),
        ChildKind::Script => true,
    }
}

/// Removes the variables that a command must not inherit.
pub fn clean(command: &mut Command, child_kind: ChildKind, has_password: bool) {
    for (name, _) in std::env::vars_os().filter(|(name, _)| !is_inherited(name, child_kind, has_password)) {
        command.env_remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_string_is_not_overridden() {
        for (name, with_password) in [
            ("PGPASSWORD", [false, false, false]),
            ("PGSERVICE", [false, false, true]),
            ("PGHOST", [false, true, true]),
            ("PGSSLROOTCERT", [true, true, true]),
            ("PGDATA", [true, true, true]),
            ("PATH", [true, true, true]),
        ] {
            let heirs = [ChildKind::Program, ChildKind::Server, ChildKind::Script];
            assert_eq!(
                heirs.map(|child_kind| is_inherited(OsStr::new(name), child_kind, true)),
                with_password,
                "{name}"
            );
            let expected = if name == PASSWORD { [true; 3] } else { with_password };
            assert_eq!(heirs.map(|child_kind| is_inherited(OsStr::new(name), child_kind, false)), expected, "{name}");
        }
    }
}
