//! The job that gives a standby the next timeline.

use crate::actors::testing::testbed::{Testbed, follow, paused, upstream};
use crate::cluster::{Fork, PgState, Upstream};
use crate::ha::{Job, JobResult};
use crate::types::{Lsn, Timeline};

#[test]
fn nothing_is_installed_without_the_wal_or_beyond_the_fork_and_the_server_runs_afterwards() {
    // The scripted server has replayed beyond this fork, and fetches only from a member.
    let fork = Fork { parent: Timeline(1), lsn: Lsn(1), child: Timeline(2) };
    for (is_running, is_member, starts) in [(true, true, true), (true, false, false), (false, false, true)] {
        paused(async move {
            let testbed = Testbed::stopped().await;
            if is_running {
                testbed.run(follow(None)).await;
            }
            testbed.postgres.calls.borrow_mut().clear();
            let source = Box::new(Upstream { is_member, ..*upstream() });
            let (result, report) = testbed.run(Job::Redirect { source, fork, upstream: Some(upstream()) }).await;
            assert_eq!((matches!(result, JobResult::TryAgain(_)), report.state), (!starts, PgState::Running));
            assert_eq!(testbed.postgres.was_called("launch"), starts);
            assert!(!testbed.postgres.was_called("install_timeline"));
        });
    }
}
