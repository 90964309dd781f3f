//! Checks that the pg_hba rules also hold for clients of the proxy, and that no password is exposed.

use super::{Check, ClusterReport, Findings, Severity};
use crate::config::hba::Danger;
use crate::config::published;

const ADVICE: &str = "Give the members' addresses no more than every client of the proxy may have, or set \
                      `proxy.unlisted_clients: strict` and use `patronictl dsn --direct`.";

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    published_secrets(report, out);
    unused_grant(report, out);
    for member in &report.members {
        let gaps = member.checkup.iter().flat_map(|checkup| &checkup.server.proxy_hba_gaps).flatten();
        for gap in gaps.filter(|gap| !gap.needs_tls || member.setting("ssl") != Some("off")) {
            let is_invalid = gap.danger == Some(Danger::InvalidFile);
            let severity = if is_invalid { Severity::Critical } else { Severity::Warning };
            out.add(severity, Check::PgHba, Some(member.name()), &gap.text, gap.advice.as_deref().unwrap_or(ADVICE));
        }
    }
}

fn published_secrets(report: &ClusterReport<'_>, out: &mut Findings) {
    if report.members.iter().filter_map(|member| member.checkup.as_ref()).all(|it| it.server.api_is_private) {
        return;
    }
    let section = |name| report.cluster.config.as_ref()?.data.get(name);
    for text in section("postgresql").map(published::secrets).unwrap_or_default() {
        out.warning(Check::Passwords, None, text, published::REMEDY);
    }
    for text in section("standby_cluster").map(|it| published::secrets_in("standby_cluster", it)).unwrap_or_default() {
        out.warning(Check::Passwords, None, text, published::REMEDY);
    }
}

/// The agent grants this only in a cluster from `patroni init`.
fn unused_grant(report: &ClusterReport<'_>, out: &mut Findings) {
    let Some(membership) = report.cluster.enrolled() else { return };
    if membership.servers().any(|(_, server)| server.ports.proxy_session.is_some()) {
        return;
    }
    let leader = report.members.iter().find(|it| report.cluster.leader_name() == Some(&it.member.name));
    if let Some((role, database)) = leader.and_then(|it| it.checkup.as_ref()?.server.service.authid_grant.as_ref()) {
        let text = format!("{role} may read pg_authid, which only a session port needs, and no member has one");
        let advice =
            format!("Run `REVOKE SELECT ON pg_catalog.pg_authid FROM {role}` in database {database} on the primary.");
        out.warning(Check::Passwords, None, text, &advice);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{server, sick};
    use serde_json::json;

    #[test]
    fn only_an_invalid_file_is_critical() {
        for (danger, severity) in [(Some("invalid_file"), "CRITICAL"), (None, "WARNING")] {
            let gaps = serde_json::from_value(json!([{"text": "x", "needs_tls": false, "danger": danger}])).unwrap();
            let found = sick(|report| server(report, 1).proxy_hba_gaps = gaps);
            assert_eq!(found, [format!("{severity} pg_hba b: x")]);
        }
    }
}
