use super::*;
use crate::cluster::{Leader, MemberData, PgState, Revision, Role};
use crate::diagnosis::succession::reason;
use crate::ha::election::Obstacle;
use crate::ha::explanation::Past;
use crate::types::{Lsn, Timeline};

fn wall(minute: u32) -> Wall {
    format!("2026-05-01T12:{minute:02}:00Z").parse().unwrap()
}

fn member(name: &str, role: Role) -> Member {
    let data = MemberData { role: Some(role), state: Some(PgState::Running), ..MemberData::default() };
    Member { name: name.into(), revision: Revision(1), own_session: false, data }
}

fn cluster() -> Cluster {
    Cluster {
        leader: Some(Leader { name: "a".into(), own_session: false, revision: Revision(1) }),
        members: vec![member("a", Role::Primary), member("b", Role::Replica), member("c", Role::Replica)],
        ..Cluster::default()
    }
}

fn sample() -> Explanation {
    Explanation {
        cycle: 7,
        at: wall(59),
        rule: "Leader".into(),
        since: wall(10),
        since_is_known: true,
        sentence: "no action. I am (a), the leader with the lock".into(),
        doing: "is the leader".into(),
        why: "it holds the leader lock".into(),
        facts: serde_json::from_value(json!({"store": "timed out", "lease_seconds": 18.0, "running": true,
            "work": {"job": "Clone", "phase": "Copying", "seconds": 65}}))
        .unwrap(),
        lines: vec!["Lock owner: a".into()],
        before: vec![
            Past { at: wall(8), rule: "X".into(), sentence: "starting as a secondary".into() },
            Past { at: wall(9), rule: "Y".into(), sentence: "promoted self".into() },
        ],
    }
}

fn succession() -> Succession {
    let candidate = |name: &str, obstacle, lsn| Candidate { name: name.to_owned(), obstacle, position: Some(Lsn(lsn)) };
    Succession {
        candidates: vec![candidate("b", None, 0x3000), candidate("c", Some(Obstacle::NoFailover), 0x3000)],
        standstill: None,
        next: Some("b".into()),
        missing: Some(2048),
        tied: Vec::new(),
        furthest: None,
        missing_is_minimum: false,
        commits_are_safe: false,
    }
}

fn explained(cluster: &Cluster, succession: Succession) -> ClusterExplanation<'_> {
    let unexplained = |reason: Option<&str>| MemberExplanation {
        member: &cluster.members[1],
        explanation: None,
        status: reason.is_none().then(|| serde_json::from_value(json!({"state": "starting"})).unwrap()),
        error: reason.map(str::to_owned),
    };
    let leader = MemberExplanation { explanation: Some(sample()), member: &cluster.members[0], ..unexplained(None) };
    let mut unreachable = unexplained(Some("connection refused"));
    unreachable.member = &cluster.members[2];
    ClusterExplanation {
        name: "batman",
        cluster,
        members: vec![leader, unexplained(None), unreachable],
        succession,
        now: "2026-05-01T13:00:00+00:00[UTC]".parse().unwrap(),
        sites: Vec::new(),
    }
}

#[test]
fn each_member_is_described_in_plain_words() {
    let cluster = cluster();
    let text = explained(&cluster, succession()).text();
    let wanted = "Cluster batman: a is the leader

a (leader, starting)
  a is the leader: it holds the leader lock.
  Unchanged for 50 min, since 2026-05-01 12:10:00.
  Last cycle 1 min ago: no action. I am (a), the leader with the lock
    Lock owner: a
  The DCS was unreachable from this member: timed out.
  The leader lease had 18 s left in that cycle.
  Operation in progress for 1 min 5 s: Clone (Copying).
  Earlier decisions:
    2026-05-01 12:08:00 starting as a secondary
    2026-05-01 12:09:00 promoted self

b (replica, starting)
  b is following the leader: a holds the leader lock.
  No details are available: the agent is Python Patroni or an older version.

c (replica, running)
  The REST API does not respond: connection refused.
  Last role published in the DCS: replica.

If a failed now:
  b would take over.
  b is eligible (WAL position 0/3000).
  c is not eligible (WAL position 0/3000): its tags exclude it from failover (nofailover, or failover_priority 0).
  About 2.0 kB of WAL would be lost (replication is asynchronous).
";
    assert_eq!(text, wanted, "{text}");
}

#[test]
fn programs_get_the_same_as_json() {
    let cluster = cluster();
    let json = explained(&cluster, succession()).json();
    assert_eq!((&json["leader"], &json["failover"]["next"]), (&json!("a"), &json!("b")));
    assert_eq!(json["failover"]["candidates"][1]["obstacle"], "no_failover");
    assert_eq!(json["members"][0]["explanation"]["rule"], "Leader");
    assert_eq!(
        (&json["members"][2]["reachable"], &json["members"][2]["reason"]),
        (&json!(false), &json!("connection refused"))
    );
    assert_eq!(json["text"][0], "b would take over.");
}

#[test]
fn prospects_name_the_reason_why_nobody_takes_over() {
    let cluster = cluster();
    let prospects = |succession| explained(&cluster, succession).prospects();
    let with = |standstill, next: Option<&str>| Succession {
        standstill: Some(standstill),
        next: next.map(str::to_owned),
        missing: None,
        ..succession()
    };
    for (succession, wanted) in [
        (
            with(Standstill::Paused, Some("b")),
            "No member would take over: the cluster is paused. A manual failover to b is possible.",
        ),
        (with(Standstill::Alone, None), "No member would take over: the cluster has no other member."),
        (with(Standstill::NobodyFit, None), "No member would take over: none is eligible."),
        (
            with(Standstill::NoQuorum { votes: 1, quorum: 1 }, None),
            "No member would take over: the best candidate has 1 of the 2 required quorum votes.",
        ),
    ] {
        let lines = prospects(succession);
        assert_eq!(lines[0], wanted);
        assert_eq!(lines.len(), 3, "the loss is unknown: {lines:?}");
    }
    let caught_up = prospects(Succession { missing: Some(0), ..succession() });
    assert!(caught_up[3].starts_with("No data would be lost."), "{caught_up:?}");
    let cut_off = prospects(Succession { missing: Some(0), missing_is_minimum: true, ..succession() });
    assert!(cut_off[3].starts_with("The leader's last commits may be lost"), "{cut_off:?}");
    let safe = prospects(Succession { commits_are_safe: true, ..succession() });
    assert!(
        safe[3].starts_with("No acknowledged commit would be lost") && safe[4].ends_with("lost: 2.0 kB."),
        "{safe:?}"
    );
}

#[test]
fn a_standby_that_only_lacks_the_vote_of_the_successor_is_in_line() {
    let (cluster, mut succession) = (cluster(), succession());
    let obstacle = Some(Obstacle::NoQuorum { votes: 1, quorum: 1 });
    let behind = |name: &str, lsn| Candidate { name: name.to_owned(), obstacle, position: Some(Lsn(lsn)) };
    succession.candidates.extend([behind("d", 0x2FA0), behind("e", 0x2F00)]);
    let lines = explained(&cluster, succession.clone()).prospects();
    assert_eq!(lines[3], "d is second in line (WAL position 0/2FA0): it is 96 bytes behind b.");
    assert_eq!(lines[4], "e is further back in line (WAL position 0/2F00): it is 256 bytes behind b.");
    let without_successor = explained(&cluster, Succession { next: None, ..succession }).prospects();
    assert!(without_successor[3].starts_with("d is not eligible"), "{without_successor:?}");
}

#[test]
fn the_member_for_a_manual_failover_is_named() {
    let (cluster, standstill) =
        (Cluster { leader: None, ..cluster() }, Some(Standstill::NoQuorum { votes: 1, quorum: 1 }));
    for (furthest, wanted) in
        [(Some("c"), "c` promotes the member with the newest WAL"), (None, "NAME` promotes a member")]
    {
        let (standstill, furthest) = (standstill.clone(), furthest.map(str::to_owned));
        let last = explained(&cluster, Succession { standstill, furthest, ..succession() }).prospects().pop().unwrap();
        assert_eq!(last, format!("`patronictl failover --candidate {wanted} anyway, which may lose data."));
    }
}

#[test]
fn obstacles_have_words() {
    let old = |own| Obstacle::OldTimeline { own: Timeline(own), cluster: Timeline(4) };
    for (obstacle, part) in [
        (
            Obstacle::Lagging { behind: 2 << 20, allowed: 1 << 20 },
            "2.0 MB behind, and maximum_lag_on_failover allows 1.0 MB",
        ),
        (old(3), "on timeline 3, but the cluster is on timeline 4"),
        (old(0), "check_timeline requires timeline 4"),
        (Obstacle::NotSynchronous, "sync key"),
        (Obstacle::NoWatchdog, "watchdog"),
        (Obstacle::NotReachable, "REST API"),
        (Obstacle::NoServer, "PostgreSQL"),
        (Obstacle::DiskFull, "disk"),
        (Obstacle::NotCaughtUp, "not received"),
    ] {
        assert!(reason(obstacle).contains(part), "{}", reason(obstacle));
    }
}

#[test]
fn the_reason_of_a_failed_start_is_shown() {
    let given = json!({"running": false, "start_failure": "FATAL:  could not load pg_hba.conf"});
    let lines = facts(given.as_object().unwrap());
    assert_eq!(lines[1], "The last start of PostgreSQL failed: FATAL:  could not load pg_hba.conf");
}

#[test]
fn the_loss_of_a_site_is_described() {
    use crate::ha::site_loss::Votes;
    let cluster = cluster();
    let mut explained = explained(&cluster, succession());
    assert!(!explained.text().contains("site") && explained.json().get("sites").is_none());
    let votes = |left| Some(Votes { total: 5, own: 2, left, without_site: 0 });
    let safe = Succession { commits_are_safe: true, ..succession() };
    explained.sites = vec![
        SiteLoss { site: "east".into(), votes: votes(3), failover: Some(safe), blocks_commits: true },
        SiteLoss { site: "west".into(), votes: votes(2), failover: None, blocks_commits: false },
    ];
    let wanted = "
If site east were lost now:
  The DCS would keep its majority: 3 of 5 voters would be left.
  b would take over.
  No acknowledged commit would be lost: commits wait for a synchronous standby.
  Commits would block: no standby could confirm them (synchronous_mode_strict).

If site west were lost now:
  The DCS would lose its majority: 2 of 5 voters would be left.
  No member could lead until the DCS has a majority again.
  No data would be lost.
";
    assert!(explained.text().ends_with(wanted), "{}", explained.text());
    assert_eq!(explained.json()["sites"][1]["votes"]["left"], 2);
}
