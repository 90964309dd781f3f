//! The progress of long operations, as reported by the members' agents.

use super::ask;
use super::context::Context;
use super::groups::Clusters;
use crate::cluster::{Member, PgState};
pub use crate::diagnosis::units::progress as text;
use crate::reports::Progress;
use serde_json::Value;
use std::collections::HashMap;
use std::time::Duration;

/// Short, so that an unresponsive member does not delay `list`.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Progress descriptions by group and member name.
pub type AtWork = HashMap<(u32, String), String>;

/// Queries only the members whose state in the DCS suggests a long operation.
pub async fn of_members(context: &Context<'_>, clusters: &Clusters) -> AtWork {
    let all = clusters.iter().flat_map(|(group, cluster)| cluster.members.iter().map(move |member| (group, member)));
    let (groups, members): (Vec<u32>, Vec<&Member>) =
        all.filter(|(_, member)| member.data.state.is_some_and(may_be_at_work)).unzip();
    if members.is_empty() {
        return AtWork::new();
    }
    let responses = ask::all(context, &members, "patroni", TIMEOUT).await;
    let texts = groups.iter().zip(&members).zip(&responses).filter_map(|((group, member), response)| {
        let progress = of_status(&response.read()?)?;
        Some(((*group, member.name.to_string()), text(&progress)))
    });
    texts.collect()
}

/// States of a server that is being copied, rewound or recovered.
fn may_be_at_work(state: PgState) -> bool {
    matches!(
        state,
        PgState::CreatingReplica
            | PgState::Starting
            | PgState::BootstrapStarting
            | PgState::Stopped
            | PgState::Crashed
            | PgState::StartFailed
    )
}

/// The progress in a member's status.
#[must_use]
pub fn of_status(status: &Value) -> Option<Progress> {
    serde_json::from_value(status.get("progress")?.clone()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn progress_is_read_from_a_status() {
        let read = |progress: Value| of_status(&json!({"state": "creating replica", "progress": progress}));
        let half = read(json!({"work": "base backup", "bytes": 1 << 20, "total_bytes": 2 << 20, "percent": 50}));
        assert_eq!(text(&half.unwrap()), "base backup 1.0 MB of 2.0 MB (50%)");
        let open = read(json!({"work": "recovery", "bytes": 16 << 20, "total_bytes": null}));
        assert_eq!(text(&open.unwrap()), "recovery 16 MB");
        for odd in [json!(null), json!({"work": "knitting", "bytes": 1}), json!(5)] {
            assert_eq!(read(odd), None);
        }
        assert_eq!(of_status(&json!({})), None);
    }
}
