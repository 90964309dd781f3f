use super::*;
use crate::api::fixture::{cluster, object};
use crate::cluster::{Failover, Revision};
use serde_json::json;

fn check(body: Value, action: Action, paused: bool) -> Result<Option<String>, (u16, String)> {
    SwitchoverRequest::read(&object(body)).check(action, paused, "2026-05-29T02:00:00Z".parse().unwrap())
}

#[test]
fn wishes_are_checked() {
    use Action::{Failover, Switchover};
    for (body, action, paused, wanted) in [
        (json!({"leader": "a"}), Switchover, false, Ok(None)),
        (json!({"candidate": "b"}), Failover, false, Ok(None)),
        (json!({"member": "b"}), Failover, false, Ok(None)),
        (
            json!({"leader": "a"}),
            Failover,
            false,
            Err((400, "Failover could be performed only to a specific candidate")),
        ),
        (
            json!({"candidate": "b"}),
            Switchover,
            false,
            Err((400, "Switchover could be performed only from a specific leader")),
        ),
        (json!({"candidate": "b", "scheduled_at": "x"}), Failover, false, Err((400, "Failover can't be scheduled"))),
        (
            json!({"leader": "a", "candidate": "b", "scheduled_at": "x"}),
            Switchover,
            true,
            Err((400, "Can't schedule switchover in the paused state")),
        ),
        (
            json!({"leader": "a"}),
            Switchover,
            true,
            Err((400, "Switchover is possible only to a specific candidate in a paused state")),
        ),
        (
            json!({"leader": "a", "candidate": "a"}),
            Switchover,
            false,
            Err((400, "Switchover target and source are the same")),
        ),
        (
            json!({"leader": "a", "scheduled_at": "2026-05-29T01:00:00Z"}),
            Switchover,
            false,
            Err((422, "Cannot schedule switchover in the past")),
        ),
        (
            json!({"leader": "a", "scheduled_at": "2026-05-29T03:00"}),
            Switchover,
            false,
            Err((400, "Timezone information is mandatory for the scheduled switchover")),
        ),
        (
            json!({"leader": "a", "scheduled_at": 5}),
            Switchover,
            false,
            Err((422, "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601")),
        ),
        (
            json!({"leader": "a", "scheduled_at": "2026-05-29 05:00+02"}),
            Switchover,
            false,
            Ok(Some("2026-05-29T05:00:00+02:00".to_owned())),
        ),
    ] {
        let wanted = wanted.map_err(|(code, text): (u16, &str)| (code, text.to_owned()));
        assert_eq!(check(body.clone(), action, paused), wanted, "{body}");
    }
}

#[test]
fn the_result_is_read_from_the_cluster() {
    let watch = |candidate: Option<&str>, action| Watch {
        old_leader: Some("a".into()),
        candidate: candidate.map(str::to_owned),
        action,
        site: None,
        written: Mono::default(),
    };
    let cluster = |leader: Option<&str>, pending: bool| {
        let mut cluster = cluster();
        cluster.leader = cluster.leader.filter(|_| leader.is_some());
        if let (Some(l), Some(name)) = (&mut cluster.leader, leader) {
            l.name = name.into();
        }
        let leader = pending.then(|| "a".to_owned());
        cluster.failover = Some(Failover { revision: Revision(9), leader, ..Failover::default() });
        cluster
    };
    let text = |reply: Option<Reply>| reply.map(|r| (r.code, r.body));
    use Action::{Failover as F, Switchover as S};
    for (watch, cluster, wanted) in [
        (watch(None, S), cluster(Some("a"), true), None),
        (watch(None, S), cluster(None, true), None),
        (watch(None, S), cluster(Some("b"), true), Some((200, r#"Successfully switched over to "b""#))),
        (watch(Some("b"), F), cluster(Some("b"), false), Some((200, r#"Successfully failed over to "b""#))),
        (watch(Some("b"), S), cluster(Some("c"), false), Some((200, r#"Switched over to "c" instead of "b""#))),
        (watch(None, S), cluster(Some("a"), false), Some((503, "Switchover failed"))),
        (watch(Some("b"), F), cluster(None, false), Some((503, "Failover failed"))),
    ] {
        assert_eq!(text(watch.result(&cluster)), wanted.map(|(c, t)| (c, t.to_owned())));
    }
}
