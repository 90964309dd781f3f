//! Names the indexes that a major upgrade has yet to rebuild.

use super::{Check, ClusterReport, Findings};

pub const ADVICE: &str = "Run REINDEX INDEX CONCURRENTLY for each on the primary, unless `patronictl operation` shows that \
    the upgrade is still doing so. For an exclusion constraint, omit CONCURRENTLY; its table is blocked meanwhile. \
    Drop any invalid index whose name ends with _ccnew, which an interrupted build has left.";

#[must_use]
pub fn text(indexes: &[String]) -> String {
    const SHOWN: usize = 10;
    let names: Vec<&str> = indexes.iter().take(SHOWN).map(String::as_str).collect();
    let more = if indexes.len() > SHOWN { format!(", and {} more", indexes.len() - SHOWN) } else { String::new() };
    format!(
        "searches can miss rows, because these indexes are from before the major upgrade: {}{more}",
        names.join(", ")
    )
}

/// The list is on the member that was the primary after the upgrade, and on its copies.
pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    let lists = report.members.iter().filter_map(|member| Some(&member.checkup.as_ref()?.server.stale_indexes));
    if let Some(stale) = lists.filter(|stale| !stale.is_empty()).min_by_key(|stale| stale.len()) {
        out.warning(Check::Indexes, None, text(stale), ADVICE);
    }
}
