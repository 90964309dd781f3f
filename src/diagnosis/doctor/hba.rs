//! Checks that the pg_hba rules also hold for clients of the proxy.

use super::{ClusterReport, Findings, Grade};

const ADVICE: &str = "Give the members' addresses no more than every client of the proxy may have, or set \
                      `proxy.unlisted_clients: strict` and use `patronictl dsn --direct`.";

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    for member in &report.members {
        let gaps = member.checkup.iter().flat_map(|checkup| &checkup.server.proxy_hba_gaps).flatten();
        for gap in gaps.filter(|gap| !gap.needs_tls || member.setting("ssl") != Some("off")) {
            out.add(Grade::Warning, "pg_hba", Some(member.name()), &gap.text, gap.advice.as_deref().unwrap_or(ADVICE));
        }
    }
}
