//! Keeps the node of the embedded store running while the successor of a stopping leader takes over. If that node
//! leads the store, its exit would put an election of the store into the promotion.

use crate::actors::dcs_session::{DcsSession, ReadStore};
use crate::cluster::{Cluster, Member, PgState};
use crate::config::Settings;
use actix::Addr;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

const LONGEST_WAIT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(50);

pub(super) async fn await_successor(session: &Addr<DcsSession>, settings: &Settings) {
    if settings.store.name() != "raft" || settings.global.pause {
        return;
    }
    let wait = async {
        loop {
            let (response, read) = oneshot::channel();
            session.do_send(ReadStore { time_limit: LONGEST_WAIT, response });
            if !matches!(read.await, Ok(Ok(cluster)) if is_succession_open(&cluster, &settings.name)) {
                return;
            }
            sleep(POLL).await;
        }
    };
    drop(timeout(LONGEST_WAIT, wait).await);
}

fn is_succession_open(cluster: &Cluster, me: &str) -> bool {
    let may_lead = |it: &Member| it.name != me && it.data.state == Some(PgState::Running) && !it.data.tags.nofailover();
    let is_over = cluster.leader_member().is_some_and(|leader| leader.name == me || leader.is_primary());
    // With two hosts, the store loses its majority anyway, and the wait would only delay this member's return.
    let hosts = cluster.enrolled().map_or(cluster.members.len(), |membership| membership.members.len());
    !is_over && hosts > 2 && cluster.members.iter().any(may_lead)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Role;

    #[test]
    fn the_wait_lasts_until_another_member_is_the_primary() {
        let mut cluster = crate::api_fixture::cluster();
        let mut third = Member { name: "c".into(), ..cluster.members[1].clone() };
        third.data.state = Some(PgState::Stopped);
        cluster.members.push(third);
        assert!(!is_succession_open(&cluster, "b"));
        cluster.members[0].data.role = Some(Role::Replica);
        assert!(!is_succession_open(&Cluster { members: cluster.members[..2].to_vec(), ..cluster.clone() }, "b"));
        assert!(is_succession_open(&cluster, "b"), "a has the lock, and is being promoted");
        assert!(!is_succession_open(&cluster, "a"), "nobody can take over a lock that was not released");
        cluster.leader = None;
        assert!(is_succession_open(&cluster, "b"));
        cluster.members[0].data.state = Some(PgState::Stopped);
        assert!(!is_succession_open(&cluster, "b"));
    }
}
