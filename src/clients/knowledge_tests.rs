//! Routes as the replica `b` derives them. At first `a` leads, and `c` is another replica.

use super::*;
use crate::api::Snapshot;
use crate::api::fixture::{self, NOW};
use crate::clients::view::ClientSettings;
use crate::cluster::{Cluster, ReplicationFault};
use crate::config::Settings;
use serde_json::json;

struct Case {
    snapshot: Snapshot,
    knowledge: Knowledge,
    now: Mono,
    orphaned_at: Option<Mono>,
}

impl Case {
    fn new() -> Self {
        let mut snapshot = fixture::standby_snapshot();
        snapshot.status = None;
        let mut case = Self { knowledge: Knowledge::default(), orphaned_at: None, snapshot, now: NOW };
        let mut third = Member { name: "c".into(), ..case.read().members[1].clone() };
        third.data.replay_lsn = Some(Lsn(4000));
        case.read().members.push(third);
        assert_eq!(case.leader(), "a");
        case
    }

    /// Simulates a DCS read.
    fn read(&mut self) -> &mut Cluster {
        let (cluster, at) = self.snapshot.cluster.as_mut().unwrap();
        *at = self.now;
        Arc::make_mut(cluster)
    }

    fn settings(&mut self) -> &mut Settings {
        Arc::make_mut(&mut self.snapshot.settings)
    }

    fn after(&mut self, seconds: u64) -> &mut Self {
        self.now = self.now + Duration::from_secs(seconds);
        self
    }

    fn hear(&mut self, name: &str, code: u16, role: &str, state: &str) -> &mut Self {
        let body = json!({"role": role, "state": state, "patroni": {"scope": "s", "name": name}});
        assert!(Report::parse(code, &body, "other", name, self.now).is_none());
        self.knowledge.reports.insert(name.to_owned(), Report::parse(code, &body, "s", name, self.now).unwrap());
        self
    }

    fn routes(&mut self) -> Routes {
        let settings = Arc::new(ClientSettings::of(&self.snapshot.settings, Default::default(), &Default::default()));
        let view = Arc::new(View::of(&self.snapshot, None));
        self.knowledge.advance(Input { settings, view, orphaned_at: self.orphaned_at }, self.now)
    }

    /// In brackets: it keeps its sessions and gets no new ones.
    fn leader(&mut self) -> String {
        let routes = self.routes();
        let name = routes.leader_name().unwrap_or_default();
        if routes.ready { name.to_owned() } else { format!("({name})") }
    }
}

type Change = fn(&mut Case);

#[test]
fn a_new_leader_gets_clients_once_it_is_promoted() {
    let mut case = Case::new();
    case.read().members[0].data.role = Some(Role::Demoted);
    assert_eq!(case.leader(), "(a)");
    let lock = case.read().leader.take().unwrap();
    assert_eq!(case.leader(), "()");
    case.read().leader = Some(crate::cluster::Leader { name: "c".into(), ..lock });
    assert_eq!(case.hear("c", 200, "replica", "running").leader(), "(c)");
    assert_eq!(case.hear("c", 200, "primary", "running").leader(), "c");
    case.read().leader = None;
    assert_eq!(case.leader(), "c", "a reading that was under way");
    case.after(2).read();
    assert_eq!(case.leader(), "()", "a later one");
}

#[test]
fn without_the_store_the_members_are_believed() {
    let mut case = Case::new();
    assert!(case.knowledge.store_agrees());
    assert_eq!(case.after(13).leader(), "a");
    assert!(!case.knowledge.store_agrees());
    assert_eq!(case.hear("a", 200, "primary", "unknown").after(29).leader(), "a");
    assert_eq!(case.after(1).leader(), "()", "a whole ttl without a word");
    assert_eq!(case.hear("a", 200, "primary", "running").after(1).hear("c", 200, "primary", "running").leader(), "c");
    assert_eq!(Case::new().after(13).hear("a", 503, "replica", "running").leader(), "()");
}

#[test]
fn in_pause_and_in_failsafe_mode_the_primary_outlives_its_keys() {
    let modes: [Change; 2] =
        [|c| c.settings().global.pause = true, |c| c.snapshot.failsafe_until = Some(NOW + Duration::from_secs(999))];
    for mode in modes {
        let mut case = Case::new();
        mode(&mut case);
        *case.after(100).read() = Cluster::default();
        assert_eq!((case.leader().as_str(), case.routes().members.len()), ("a", 3));
        assert_eq!(case.hear("a", 503, "replica", "running").leader(), "()");
    }
}

#[test]
fn the_own_server_gets_clients_while_the_lease_lasts() {
    let mut case = Case::new();
    case.snapshot = fixture::snapshot();
    assert_eq!(case.after(19).leader(), "a");
    assert_eq!(case.after(1).leader(), "(a)");
}

#[test]
fn a_standby_cluster_is_led_by_its_standby_leader() {
    let mut case = Case::new();
    case.settings().global =
        crate::config::DynamicConfig::of_dynamic(&fixture::object(json!({"standby_cluster": {"host": "x"}}))).0;
    assert_eq!(case.leader(), "(a)");
    case.read().members[0].data.role = Some(Role::StandbyLeader);
    assert_eq!(case.leader(), "a");
}

#[test]
fn a_handover_ends_with_a_report_of_a_primary_or_with_its_time() {
    let rows: [(&str, Change, bool); 6] = [
        ("an earlier report", |_| (), false),
        ("the old key", |c| _ = c.after(2).read(), false),
        ("a restart", |c| _ = c.hear("a", 200, "primary", "restarting"), false),
        ("the same primary again", |c| _ = c.hear("a", 200, "primary", "running"), true),
        ("another primary", |c| _ = c.hear("c", 200, "primary", "running"), true),
        ("the deadline", |c| c.after(9).read().leader = None, true),
    ];
    for (what, change, ends) in rows {
        let mut case = Case::new();
        let since = case.hear("a", 200, "primary", "running").after(1).now;
        case.knowledge.handover = Some(Handover { leader: "a".into(), since, until: since + Duration::from_secs(9) });
        change(&mut case);
        assert_eq!(case.routes().handover.is_none(), ends, "{what}");
    }
}

#[test]
fn replicas_qualify_by_state_lag_and_tags() {
    let rows: [(&str, Change, usize); 8] = [
        ("a bootstrap", |c| c.read().initialize = Some(String::new()), 0),
        ("at the limit", |c| c.settings().proxy.max_lag = Some(1000), 1),
        ("beyond it", |c| c.settings().proxy.max_lag = Some(999), 0),
        ("no position", |c| c.read().members[2].data.replay_lsn = None, 0),
        ("starting", |c| c.read().members[2].data.state = Some(PgState::Starting), 0),
        ("noloadbalance", |c| _ = c.read().members[2].data.tags.0.insert("noloadbalance".into(), true.into()), 0),
        ("the tags", |c| c.settings().proxy.replica_tags = fixture::object(json!({"rack": "1", "nosync": false})), 1),
        ("another tag", |c| c.settings().proxy.replica_tags = fixture::object(json!({"rack": 2})), 0),
    ];
    for (what, change, count) in rows {
        let mut case = Case::new();
        case.read().members[2].data.tags.0.insert("rack".into(), 1.into());
        change(&mut case);
        assert_eq!(case.routes().replicas.len(), count, "{what}");
    }
}

#[test]
fn a_host_that_is_no_single_word_is_not_used() {
    let mut case = Case::new();
    case.read().members[0].data.conn_url = Some("postgres://x user=y\n:5432/postgres".into());
    assert_eq!(case.routes().leader.unwrap().address, None);
}

#[test]
fn a_replica_with_a_replication_fault_is_avoided() {
    let names = |case: &mut Case| case.routes().replicas.into_iter().map(|server| server.name).collect::<String>();
    let mut case = Case::new();
    case.snapshot.status = Some((Arc::new(fixture::standby_status()), NOW));
    assert_eq!(names(&mut case), "bc");
    case.snapshot.replication_fault = Some(ReplicationFault::MissingWal);
    assert_eq!(names(&mut case), "c", "by its own state");
    case.read().members[2].data.replication_fault = Some(ReplicationFault::Diverged);
    assert_eq!(names(&mut case), "", "by its key");
    let body = json!({"role": "replica", "state": "running", "xlog": {"replayed_location": 4000},
        "replication_fault": "diverged", "patroni": {"scope": "s", "name": "c"}});
    case.knowledge.reports.insert("c".into(), Report::parse(503, &body, "s", "c", NOW).unwrap());
    assert_eq!(names(&mut case), "", "by its answer");
}

#[test]
fn a_member_whose_agent_hangs_gets_no_readers_from_its_own_proxy() {
    let mut case = Case::new();
    let status = crate::cluster::NodeStatus { in_recovery: true, replay_lsn: Some(Lsn(4000)), ..Default::default() };
    case.snapshot.status = Some((Arc::new(status), NOW));
    let gets_readers = |case: &mut Case| case.routes().replicas.iter().any(|server| server.name == "b");
    assert!(gets_readers(case.after(19)));
    assert!(!gets_readers(case.after(1)));
}

#[test]
fn a_standby_cluster_with_api_urls_leads_to_the_remote_primary() {
    let mut case = Case::new();
    case.read().members[0].data.role = Some(Role::StandbyLeader);
    let section = crate::config::StandbyCluster { host: Some("x,y".to_owned()), ..Default::default() };
    case.settings().global.standby_cluster = Some(section);
    assert_eq!(case.leader(), "a");
    case.settings().global.standby_cluster.as_mut().unwrap().api_urls = vec!["http://x".into(), "http://y".into()];
    assert_eq!(case.leader(), "()");
    let mut hear = |host: &str, code: u16, role: &str, system_id: &str, seconds: u64| {
        let body = json!({"role": role, "state": "running", "database_system_identifier": system_id});
        case.knowledge.remote.hear(&format!("remote {host}:5432"), (code, &body), Some("7"), case.now);
        case.after(seconds).read();
        case.leader()
    };
    assert_eq!(hear("x", 200, "standby_leader", "7", 0), "()");
    assert_eq!(hear("x", 200, "primary", "8", 0), "()", "another cluster has the address");
    assert_eq!(hear("x", 200, "primary", "7", 0), "remote x:5432");
    assert_eq!(hear("y", 503, "replica", "7", 5), "(remote x:5432)", "it has not responded for long");
    assert_eq!(hear("x", 503, "primary", "7", 0), "(remote x:5432)");
    assert_eq!(hear("y", 200, "primary", "7", 0), "remote y:5432");
    assert_eq!(hear("y", 503, "replica", "7", 0), "()");
}

#[test]
fn a_member_that_is_cut_off_serves_no_readers() {
    let rows: [(&str, Change, usize); 5] = [
        ("nobody answers", |_| (), 0),
        ("only another standby answers", |c| _ = c.hear("c", 503, "replica", "running"), 0),
        ("the leader answers", |c| _ = c.hear("a", 200, "primary", "running"), 1),
        ("the leader was demoted", |c| _ = c.hear("a", 503, "replica", "running"), 1),
        ("the lag is unknown", |c| c.hear("a", 200, "primary", "unknown").settings().proxy.max_lag = Some(1 << 40), 0),
    ];
    for (what, change, count) in rows {
        let mut case = Case::new();
        case.snapshot.status = Some((Arc::new(fixture::standby_status()), case.after(30).now));
        change(&mut case);
        assert_eq!(case.routes().replicas.len(), count, "{what}");
    }
    assert_eq!(Case::new().after(30).routes().stale, ["a", "b", "c"]);
}

#[test]
fn a_standby_that_gets_no_wal_loses_its_readers() {
    let mut case = Case::new();
    let mut is_stale = |seconds, state: &str, position| {
        let data = &mut case.after(seconds).read().members[2].data;
        (data.replication_state, data.replay_lsn) = (Some(state.to_owned()), Some(Lsn(position)));
        case.routes().stale.contains(&"c".to_owned())
    };
    assert!(!is_stale(0, "", 4000) && !is_stale(29, "", 4000) && is_stale(1, "", 4000));
    assert!(!is_stale(1, "in archive recovery", 4001) && !is_stale(99, "streaming", 4001));
    assert!(!is_stale(1, "", 5000) && !is_stale(99, "", 5000), "it has all WAL");
}

#[test]
fn without_an_agent_the_own_server_leads_until_its_lease_ends_or_another_member_leads() {
    for is_paused in [false, true] {
        let orphan = || {
            let mut case = Case { snapshot: fixture::snapshot(), orphaned_at: Some(NOW), ..Case::new() };
            case.settings().global.pause = is_paused;
            assert!(case.after(1).leader() == "a" && !case.knowledge.store_agrees());
            case
        };
        assert_eq!(orphan().after(29).leader(), if is_paused { "a" } else { "()" });
        let mut case = orphan();
        assert_eq!(case.hear("b", 200, "primary", "running").leader(), "b");
        assert_eq!(case.after(1).hear("b", 503, "replica", "running").leader(), "()");
    }
}

#[test]
fn only_later_times_count_as_a_renewal() {
    let changes: [(Change, bool); 4] = [
        (|case| _ = case.after(1).read(), true),
        (|case| case.read().leader = None, false),
        (|case| case.snapshot.lease_until = None, false),
        (|case| case.snapshot.lease_until = Some(NOW), false),
    ];
    for (change, renews) in changes {
        let mut case = Case::new();
        case.snapshot.lease_until = Some(NOW + Duration::from_secs(8));
        let former = View::of(&case.snapshot, None);
        change(&mut case);
        assert_eq!(View::of(&case.snapshot, None).renews(&former), renews);
    }
}

#[test]
fn a_primary_gets_clients_during_its_checkpoint_until_the_stop_is_announced() {
    let mut case = Case::new();
    let body = json!({"role": "primary", "state": "restarting", "checkpoint_before_stop": true,
        "patroni": {"scope": "s", "name": "a"}});
    case.knowledge.reports.insert("a".to_owned(), Report::parse(503, &body, "s", "a", NOW).unwrap());
    assert_eq!(case.leader(), "a");
    case.knowledge.handover = Some(Handover { leader: "a".into(), since: NOW, until: NOW + Duration::from_secs(9) });
    assert_eq!(case.leader(), "(a)");
}
