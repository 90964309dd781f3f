//! Checks that the pg_hba rules also hold for clients of the proxy.

use super::{Check, ClusterReport, Findings, Grade};
use crate::config::hba::Gap;

const ADVICE: &str = "Give the members' addresses no more than every client of the proxy may have, or set \
                      `proxy.unlisted_clients: strict` and use `patronictl dsn --direct`.";

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    for member in &report.members {
        let gaps = member.checkup.iter().flat_map(|checkup| &checkup.server.proxy_hba_gaps).flatten();
        for gap in gaps.filter(|gap| !gap.needs_tls || member.setting("ssl") != Some("off")) {
            let grade = if gap.text.starts_with(Gap::INVALID_FILE) { Grade::Critical } else { Grade::Warning };
            out.add(grade, Check::PgHba, Some(member.name()), &gap.text, gap.advice.as_deref().unwrap_or(ADVICE));
        }
    }
}
