//! The names of the checks. Monitoring and the webhook's receivers match on the labels, so these never change.

use serde::{Serialize, Serializer};
use std::fmt;

macro_rules! checks {
    ($($name:ident = $label:literal,)*) => {
        /// The check that a finding belongs to.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Check {
            $($name,)*
        }

        impl Check {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            #[must_use]
            pub fn label(self) -> &'static str {
                match self {
                    $(Self::$name => $label,)*
                }
            }
        }
    };
}

checks! {
    AgentBuilds = "agent builds",
    AgentVersions = "agent versions",
    Archive = "archive",
    ArchiveLag = "archive lag",
    Archiving = "archiving",
    Backup = "backup",
    Certificate = "certificate",
    Clocks = "clocks",
    Commits = "commits",
    Configuration = "configuration",
    Disk = "disk",
    Examination = "examination",
    Failover = "failover",
    Host = "host",
    InstalledVersion = "installed version",
    Leader = "leader",
    Logins = "logins",
    Machine = "machine",
    Indexes = "indexes",
    Member = "member",
    Members = "members",
    Membership = "membership",
    Packages = "packages",
    Parameters = "parameters",
    Passwords = "passwords",
    Pause = "pause",
    PendingRestart = "pending restart",
    PgHba = "pg_hba",
    PostgresVersions = "PostgreSQL versions",
    Replication = "replication",
    Repository = "repository",
    Restore = "restore",
    RestoreWindow = "restore window",
    Settings = "settings",
    Site = "site",
    SiteCommits = "site commits",
    SiteVotes = "site votes",
    Slot = "slot",
    StandbyName = "standby name",
    Store = "store",
    StoreServers = "store servers",
    StoreVersion = "store version",
    StoreVoters = "store voters",
    StoreWrites = "store writes",
    Subscription = "subscription",
    Ttl = "ttl",
    Unit = "unit",
    Verification = "verification",
    VirtualIp = "virtual IP",
    Watchdog = "watchdog",
    Webhook = "webhook",
}

impl fmt::Display for Check {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.label())
    }
}

impl Serialize for Check {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.label())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_check() {
        let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operating/monitoring.md"))
            .unwrap();
        let rows = page.lines().skip_while(|line| *line != "| topic | checks |").take_while(|line| !line.is_empty());
        let mut listed: Vec<&str> = rows.flat_map(|row| row.split('`').skip(1).step_by(2)).collect();
        let mut labels: Vec<&str> = Check::ALL.iter().map(|check| check.label()).collect();
        listed.sort_unstable();
        labels.sort_unstable();
        assert_eq!(listed, labels);
    }
}
