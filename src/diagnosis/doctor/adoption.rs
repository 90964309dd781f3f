//! Checks what an adopted server needs for its first restart, failover, rewind and copy.

use super::defaults::least_wal_limit;
use super::{Check, ClusterReport, Findings, MemberReport};
use crate::cluster::membership::{Membership, WAL_LIMIT};
use crate::cluster::slot_name;
use crate::reports::ServerCheckup;
use crate::reports::host::AdoptionCheckup;

pub const CLIENT_CA_REMEDY: &str = "Give the members certificates from the clients' CA. Never use a file with both \
    CAs: a certificate from either would log in under its common name";

/// What fails while a parameter still has this value, if that is more than the parameter's own effect.
#[must_use]
pub fn until_restart(name: &str, value: &str) -> Option<&'static str> {
    Some(match (name, value) {
        ("archive_mode", "off") => "no WAL is archived while this server is the primary",
        ("wal_level", "minimal") => "no standby can join",
        ("wal_level", "replica") => "logical replication fails while this server is the primary",
        ("wal_log_hints", "off") => {
            "without checksums, this server cannot be rewound after a failover, and needs a new copy"
        }
        _ => return None,
    })
}

/// The limit of retained WAL in MB that suits all servers. `None` if it could invalidate a slot now or one of another
/// consumer later, or if a server's slots are unknown.
#[must_use]
pub fn wal_limit_for(membership: &Membership, servers: &[&ServerCheckup]) -> Option<u64> {
    let known = servers.iter().filter(|server| server.max_wal_size.is_some() && !server.disks.is_empty());
    let limit = least_wal_limit(servers.iter().copied()).filter(|_| known.count() == membership.servers().count())?;
    let own: Vec<String> = membership.servers().map(|(name, _)| slot_name(name)).collect();
    let mut slots = servers.iter().flat_map(|server| &server.slots);
    slots.all(|slot| own.contains(&slot.name) && slot.held.unwrap_or(0) >> 20 < limit).then_some(limit)
}

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    for member in &report.members {
        pending(report.name, member, out);
        let Some(server) = member.checkup.as_ref().map(|checkup| &checkup.server) else { continue };
        files(Some(member.name()), &server.startup.adoption, out);
    }
    let Some(membership) = report.cluster.enrolled().filter(|it| it.adopted) else { return };
    let configured =
        report.cluster.config.as_ref().and_then(|it| it.data.get("postgresql")?.get("parameters")?.get(WAL_LIMIT));
    let servers: Vec<_> = report.members.iter().filter_map(|it| Some(&it.checkup.as_ref()?.server)).collect();
    // `init` writes a number, and copies the server's own values as strings.
    if let Some(limit) = wal_limit_for(membership, &servers).filter(|_| configured.is_some_and(|value| *value == -1)) {
        let text = "the WAL for an absent standby can fill the disks, and only members have slots";
        let advice = format!("Run `patronictl edit-config -p {WAL_LIMIT}={limit}MB`. The value -1MB accepts the risk.");
        out.warning(Check::Membership, None, text, &advice);
    }
}

/// `settings` reports `wal_log_hints`.
fn pending(cluster: &str, member: &MemberReport<'_>, out: &mut Findings) {
    let reasons = member.status.as_ref().ok().and_then(|status| status.pending_restart_reason.as_ref());
    for (name, check) in [("archive_mode", Check::Archiving), ("wal_level", Check::Settings)] {
        let value = member.setting(name).filter(|_| reasons.is_some_and(|it| it.contains_key(name)));
        if let Some((value, effect)) = value.and_then(|value| Some((value, until_restart(name, value)?))) {
            let text = format!("{name} is {value} until it is restarted: {effect}");
            let advice = format!("Run `patronictl restart {cluster} {}`.", member.name());
            out.warning(check, Some(member.name()), text, &advice);
        }
    }
}

fn files(name: Option<&str>, found: &AdoptionCheckup, out: &mut Findings) {
    if !found.lost_variables.is_empty() {
        let names = found.lost_variables.join(", ");
        let text =
            format!("the agent starts PostgreSQL without these variables of Debian's file `environment`: {names}");
        let advice = "Move them to the EnvironmentFile that `systemctl cat patroni` shows. Then restart the agent and \
                      PostgreSQL.";
        out.warning(Check::Unit, name, text, advice);
    }
    if !found.replaced_tls_files.is_empty() {
        let files = found.replaced_tls_files.join(", ");
        let text = format!("pg_rewind replaces these files with the leader's, and a new copy deletes them: {files}");
        let advice = "Copy them out of the data directory, and run `sudo patroni set-tls-files` there. If the member \
                      was rewound before, it has another member's key: give both new ones.";
        out.warning(Check::Certificate, name, text, advice);
    }
    if let Some(directory) = &found.unkept_wal_directory {
        let text = format!("pg_wal is a link to {directory}, but a new copy would put the WAL on the data disk");
        let advice = format!(
            "pg_basebackup cannot use a directory with lost+found. Add `basebackup: {{checkpoint: fast, waldir: \
             {directory}/wal}}` to the section postgresql of its file, and reload."
        );
        out.warning(Check::Configuration, name, text, &advice);
    }
    if let Some(former) = &found.former_client_ca {
        let text = format!("pg_hba checks client certificates against the members' CA, and no longer against {former}");
        let advice = format!("{CLIENT_CA_REMEDY}. If this is intended, remove ssl_ca_file from postgresql.base.conf.");
        out.warning(Check::PgHba, name, text, &advice);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{server, set_status, sick};
    use super::*;
    use crate::cluster::membership::{Enrolled, Ports};
    use crate::reports::{Disk, SlotUse};
    use serde_json::json;

    fn slot(name: &str, held: u64) -> SlotUse {
        let (name, kind) = (name.to_owned(), "physical".to_owned());
        SlotUse { name, kind, active: true, held: Some(held), ..SlotUse::default() }
    }

    #[test]
    fn the_wal_is_limited_only_if_that_can_cost_no_other_consumer_its_slot() {
        let entry = Enrolled { ports: Ports { postgres: Some(1), ..Ports::default() }, ..Enrolled::default() };
        let members = ["db-1", "db-2"].map(|name| (name.to_owned(), entry.clone())).into();
        let membership = Membership { members, ..Membership::default() };
        let server = |total: u64, slots| {
            let disks = vec![Disk { holds: "WAL".into(), path: "/".into(), total, free: total }];
            ServerCheckup { disks, slots, max_wal_size: Some(1), ..ServerCheckup::default() }
        };
        let primary = server(8 << 30, vec![slot("db_2", 0)]);
        let limit = |standby| wal_limit_for(&membership, &[&primary, &standby]);
        assert_eq!(limit(server(4 << 30, vec![slot("db_1", 0)])), Some(1024));
        assert_eq!(limit(server(4 << 30, vec![slot("cascade", 0)])), None);
        assert_eq!(limit(server(4 << 30, vec![slot("db_1", 1 << 30)])), None);
        assert_eq!(limit(ServerCheckup { max_wal_size: None, ..server(4 << 30, Vec::new()) }), None);
        assert_eq!(wal_limit_for(&membership, &[&primary]), None);
    }

    #[test]
    fn a_pending_archive_mode_is_more_than_a_pending_restart() {
        let found = sick(|report| {
            set_status(report, 1, json!({"pending_restart_reason": {"archive_mode": {}}}));
            server(report, 1).settings.insert("archive_mode".to_owned(), "off".to_owned());
        });
        assert!(found.len() == 1 && found[0].starts_with("WARNING archiving b: archive_mode is off"), "{found:?}");
    }

    #[test]
    fn each_leftover_of_an_adoption_is_reported() {
        let (one, list) = (|| Some("x".to_owned()), || vec!["x".to_owned()]);
        let adoption = AdoptionCheckup {
            lost_variables: list(),
            replaced_tls_files: list(),
            unkept_wal_directory: one(),
            former_client_ca: one(),
        };
        let found = sick(|report| server(report, 1).startup.adoption = adoption);
        let checks = Vec::from_iter(found.iter().filter_map(|line| line.split(' ').nth(1)));
        assert_eq!(checks, ["unit", "certificate", "configuration", "pg_hba"]);
    }
}
