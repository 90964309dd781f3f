//! Standby clusters: upstreams, roles, bootstrap and promotion.

use crate::cluster::*;
use crate::ha::memory::RewindState;
use crate::ha::testing::*;
use crate::ha::{Command, Job, JobKind, JobResult, Outcome, View};
use crate::types::{Lsn, Timeline};
use serde_json::json;

const LEADS: &str = "no action. I am (a), the standby leader with the lock";
const FOLLOWS: &str = "no action. I am (a), a secondary, and following a standby leader (b)";

fn standby() -> View {
    view().standby_cluster().member("b", 1000)
}

/// A healthy standby leader.
fn leading() -> View {
    standby().leader("a").change(|v| v.server.role = Role::StandbyLeader)
}

/// A replica of the standby leader.
fn following() -> View {
    standby().leader("b").member_with("b", |m| m.data.role = Some(Role::StandbyLeader))
}

fn texts(pairs: &[(&str, &str)]) -> indexmap::IndexMap<String, String> {
    pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
}

/// The upstream that the cycle compared the recovery settings with.
fn wanted(trace: &Trace) -> Option<Upstream> {
    trace.asked.iter().find_map(|c| match c {
        Command::CheckRecovery { upstream } => upstream.as_deref().cloned(),
        _ => None,
    })
}

fn changed(restart: bool) -> World {
    world().change(|w| w.recovery = Some((true, restart)))
}

fn point(read_write: bool, timeline: u32, history: &[(u32, u64)]) -> World {
    let history = history.iter().map(|(t, l)| (Timeline(*t), Lsn(*l))).collect();
    let point = Outcome::LeaderPoint { read_write, timeline: Timeline(timeline), lsn: Lsn(2000), history };
    world().change(|w| (w.leader_point, w.own_timeline) = (Some(point), Some(1)))
}

#[test]
fn the_leader_follows_the_remote_server() {
    let trace = logs(leading(), world(), LEADS);
    let remote = wanted(&trace).unwrap();
    assert_eq!(remote.conn, texts(&[("host", "far,farther"), ("port", "5433")]));
    assert_eq!((remote.slot.as_deref(), remote.is_member), (Some("pm_1"), false));
    let recovery = [("restore_command", "fetch %f %p"), ("archive_cleanup_command", "clean %r")];
    let delay = ("recovery_min_apply_delay", "5min");
    assert_eq!(remote.recovery, texts(&[recovery[0], recovery[1], delay]));
    assert_eq!(trace.member_key().unwrap().role, Some(Role::StandbyLeader));
    assert_eq!(trace.status().unwrap().optime, Some(Lsn(1000)));
    let all = |c: &Command| matches!(c, Command::RenewLeader | Command::WriteHistory(_) | Command::WatchdogActivate);
    assert_eq!(trace.all().filter(|c| all(c)).count(), 1, "the lock is renewed, no history is written");

    // no slot without use_slots or without a slot name
    let trace = logs(leading().change(|v| v.global.use_slots = false), world(), LEADS);
    assert_eq!(wanted(&trace).unwrap().slot, None);
    let unnamed = |v: &mut View| v.global.standby_cluster.as_mut().unwrap().primary_slot_name = None;
    assert_eq!(wanted(&logs(leading().change(unnamed), world(), LEADS)).unwrap().slot, None);
    // from the archive alone
    let archive = |v: &mut View| {
        let section = v.global.standby_cluster.as_mut().unwrap();
        (section.host, section.port) = (None, None);
    };
    assert!(wanted(&logs(leading().change(archive), world(), LEADS)).unwrap().conn.is_empty());
}

#[test]
fn others_follow_the_standby_leader_and_the_remote_archive() {
    let trace = logs(following(), world(), FOLLOWS);
    let leader = wanted(&trace).unwrap();
    assert_eq!((leader.name.as_str(), leader.is_member, leader.slot.as_deref()), ("b", true, Some("a")));
    let recovery = [("restore_command", "fetch %f %p"), ("archive_cleanup_command", "clean %r")];
    assert_eq!(leader.recovery, texts(&recovery), "only the leader has the delay");
    assert_eq!(trace.member_key().unwrap().role, Some(Role::Replica));
    let cascading = following().member("c", 1000).tagged(json!({"replicatefrom": "c"}));
    assert_eq!(wanted(&logs(cascading, world(), FOLLOWS)).unwrap().name, "c");
    let alone = following().tagged(json!({"nostream": true}));
    assert_eq!(wanted(&logs(alone, world(), FOLLOWS)), None);

    // no leader, and b is ahead: follow the remote server, but change nothing in pause
    let unlocked = standby().change(|v| v.memory.last_led = None);
    let ahead = world().peer(peer("b", 2000));
    let text = "following a different leader because i am not the healthiest node";
    assert_eq!(wanted(&logs(unlocked, ahead, text)).unwrap().name, "remote_member");
}

#[test]
fn in_pause_without_a_leader_the_upstream_stays() {
    let follows_another = World { recovery: Some((true, false)), ..world() };
    let trace = logs(standby().paused(), follows_another, "PAUSE: no action. I am (a)");
    assert!(!trace.all().any(|c| matches!(c, Command::ReloadRecovery { .. })));
    // The member that follows the remote server takes its lock back.
    let won = world().change(|w| w.reload = standby().paused().leader("a").cluster.ok());
    let trace =
        logs(standby().paused(), won.clone(), "PAUSE: promoted self to a standby leader by acquiring session lock");
    assert_eq!((trace.member_key().unwrap().role, trace.job()), (Some(Role::StandbyLeader), None));
    // A restarted agent knows it by its WAL receiver.
    for (port, is_remote) in [(5433, true), (5432, false)] {
        let adopted = standby().paused().change(|v| {
            let conninfo = Some(format!("user=a host=far,farther port={port} sslmode=prefer"));
            let status = "streaming".to_owned();
            v.status.as_mut().unwrap().receiver = Some(crate::cluster::WalReceiver {
                status,
                timeline: crate::types::Timeline(1),
                slot_name: None,
                conninfo,
                latest_end_lsn: None,
            });
        });
        let trace = run(&adopted, &World { recovery: Some((true, false)), ..won.clone() });
        assert_eq!(trace.sentence().contains("acquiring session lock"), is_remote);
    }
    logs(standby().paused().failover(None, Some("b")), won, "PAUSE: no action. I am (a)");
    // The leader of a paused standby cluster is not a primary, and keeps the lock.
    let trace = logs(leading().paused(), world(), &format!("PAUSE: {LEADS}"));
    assert_eq!(trace.release(), None);
}

#[test]
fn a_leader_without_address_is_not_followed() {
    let gone = following().cluster_with(|c| c.members.retain(|m| m.name != "b"));
    let trace = logs(gone, world(), "continue following the old known standby leader");
    assert_eq!(wanted(&trace), None);
}

#[test]
fn the_winner_of_the_race_becomes_standby_leader_and_no_primary() {
    let won = standby().leader("a").cluster;
    let unlocked = || standby().history(&[(1, 10), (2, 20)]).change(|v| v.global.check_timeline = true);
    let behind = || peer("b", 900);
    let text = "promoted self to a standby leader by acquiring session lock";
    let w = world().peer(behind()).change(|w| w.reload = won.clone().ok());
    let trace = logs(unlocked(), w.clone(), text);
    assert_eq!(trace.callbacks(), [(CallbackEvent::OnRoleChange, Role::StandbyLeader)]);
    assert_eq!(trace.member_key().unwrap().role, Some(Role::StandbyLeader));
    assert!(!trace.asked.contains(&Command::QueryOwnTimeline), "the history is outdated");
    // It has to change its upstream: a reload, or before PostgreSQL 13 a restart.
    let trace = logs(unlocked(), World { recovery: Some((true, false)), ..w.clone() }, text);
    assert_eq!(trace.callbacks(), [(CallbackEvent::OnRoleChange, Role::StandbyLeader)]);
    let reload = |c: &&Command| matches!(c, Command::ReloadRecovery { role: Role::StandbyLeader, .. });
    assert_eq!(trace.all().filter(reload).count(), 1);
    let restarted = does(unlocked(), World { recovery: Some((true, true)), ..w }, text, Some(JobKind::Follow));
    assert!(matches!(restarted.job(), Some(Job::Follow { role: Role::StandbyLeader, .. })));
    // In pause the switchover key is cleared at once: there is no promotion to wait for.
    let chosen = standby().paused().failover(Some("b"), Some("a"));
    let w = world().change(|w| w.reload = won.ok());
    let trace = run(&chosen, &w);
    let emptied = Command::WriteFailover {
        leader: None,
        candidate: None,
        site: None,
        scheduled_at: None,
        expect: Some(Revision(3)),
    };
    assert!(trace.all().any(|c| *c == emptied), "{:?}", trace.finish.commands);
}

#[test]
fn callbacks_see_a_former_standby_leader_as_a_replica() {
    let former = following().change(|v| v.server.role = Role::StandbyLeader);
    let trace = logs(former.clone(), changed(false), FOLLOWS);
    assert_eq!(trace.callbacks(), [(CallbackEvent::OnRoleChange, Role::Replica)]);
    // The lock was lost briefly and the upstream is the same: no callback runs.
    let unlocked = standby().change(|v| v.server.role = Role::StandbyLeader);
    let trace = run(&unlocked, &world().peer(peer("b", 2000)));
    assert_eq!((trace.callbacks(), trace.member_key().unwrap().role), (vec![], Some(Role::StandbyLeader)));
    let trace = logs(
        leading().change(|v| v.server.role = Role::Replica),
        world(),
        "promoted self to a standby leader because i had the session lock",
    );
    assert_eq!(trace.callbacks(), [(CallbackEvent::OnRoleChange, Role::StandbyLeader)]);
}

#[test]
fn without_the_section_the_leader_is_promoted_without_a_race() {
    let detached = leading().change(|v| v.global.standby_cluster = None);
    let trace =
        does(detached, world(), "promoted self to leader because I had the session lock", Some(JobKind::Promote));
    assert!(!trace.asked.iter().any(|c| matches!(c, Command::PollPeers(_))));
}

#[test]
fn synchronous_modes_and_logical_slots_are_not_for_standby_clusters() {
    let slots = json!({"l": {"type": "logical", "database": "d", "plugin": "p"}, "p": {"type": "physical"},
        "other": {"cluster_type": "primary"}, "own": {"cluster_type": "standby"}});
    let with = |view: View| {
        view.change(|v| {
            v.global.synchronous_mode = crate::config::settings::SynchronousMode::On;
            v.global.slots = slots.as_object().cloned().unwrap();
        })
    };
    for (view, text) in [(with(leading()), LEADS), (with(following()), FOLLOWS)] {
        let trace = logs(view, world(), text);
        let names: Vec<_> = trace.slot_plan().unwrap().slots.iter().map(|s| s.name.clone()).collect();
        assert_eq!(names, ["b", "p", "own"]);
        let sync =
            |c: &&Command| matches!(c, Command::WriteSync(_) | Command::SetSyncNames(_) | Command::DeleteSync(_));
        assert_eq!(trace.all().find(sync), None);
    }
}

#[test]
fn a_promotion_of_the_remote_server_is_noticed_by_its_history_file() {
    let rewinds =
        |view: View| view.change(|v| (v.global.use_pg_rewind, v.memory.rewind.state) = (true, RewindState::NotNeed));
    let line = view().history(&[(1, 900)]).cluster.unwrap().history.clone();
    let promoted = |world: World| world.change(|w| w.history = line.as_deref().cloned());
    // Replayed up to 1000, but the remote server switched timelines at 900: every member rewinds from it.
    for view in [rewinds(leading().member_with("a", |m| m.data.timeline = Some(Timeline(1)))), rewinds(following())] {
        let w = promoted(point(true, 2, &[(1, 900)]));
        let trace = does(view, w, "running pg_rewind from remote_member", Some(JobKind::Rewind));
        let from = |j: &Job| matches!(j, Job::Rewind { upstream } if !upstream.is_member && upstream.slot.is_none());
        assert!(trace.job().is_some_and(from));
    }
    // It switched at 1000: no divergence.
    let trace = logs(rewinds(leading()), promoted(point(true, 2, &[(1, 1000)])), LEADS);
    assert_eq!(trace.finish.memory.rewind.state, RewindState::NotNeed);
    // A remote standby cannot be used for the comparison: the check stays pending.
    let trace = logs(rewinds(leading()), promoted(point(false, 2, &[])), LEADS);
    assert_eq!(trace.finish.memory.rewind.state, RewindState::Check);
    // Without a history file there is no check.
    let trace =
        logs(rewinds(leading()), point(true, 2, &[(1, 900)]).change(|w| w.history = Some(History::default())), LEADS);
    assert!(!trace.asked.iter().any(|c| matches!(c, Command::QueryLeader(_))));
    // The remote cluster has skipped the next number.
    let skipped = rewinds(leading()).change(|v| v.server.facts.newest_timeline = Some(Timeline(3)));
    let w = point(true, 3, &[(1, 900)]).change(|w| w.history = Some(History::default()));
    does(skipped, w, "running pg_rewind from remote_member", Some(JobKind::Rewind));
    // A new timeline of the leader has the same effect on its replicas.
    let grown = rewinds(following().member_with("b", |m| m.data.timeline = Some(Timeline(2))));
    let w = point(true, 2, &[(1, 900)]).change(|w| w.history = Some(History::default()));
    does(grown, w, "running pg_rewind from remote_member", Some(JobKind::Rewind));
}

#[test]
fn a_diverged_member_of_a_standby_cluster_is_not_reinitialized() {
    let diverged = following().change(|v| {
        v.global.remove_data_directory_on_diverged_timelines = true;
        v.memory.rewind.state = RewindState::Check;
    });
    logs(diverged, point(true, 2, &[(1, 900)]), FOLLOWS);
}

#[test]
fn a_new_standby_cluster_is_a_copy_of_the_remote_server() {
    let new = || view().standby_cluster().empty().cluster_with(|c| c.initialize = None);
    let trace = does(new(), world(), "trying to bootstrap a new standby leader", Some(JobKind::Clone));
    let Some(Job::Clone { source, upstream, .. }) = trace.job().cloned() else { unreachable!() };
    assert!(source.as_ref().is_some_and(|s| !s.is_member) && source == upstream);
    let memory = trace.finish.memory;
    let clone = Job::Clone { source, upstream, basebackup_only: false };

    let copied = view().standby_cluster().change(|v| v.memory = memory.clone());
    let done = copied.cluster_with(|c| (c.initialize, c.config) = (Some(String::new()), None));
    let trace = logs(done.ended(clone.clone(), JobResult::Done), world(), "initialized a new cluster");
    assert!(trace.logged("bootstrapped clone from remote member postgresql://far,farther:5433"));
    assert_eq!(trace.callbacks(), [(CallbackEvent::OnStart, Role::StandbyLeader)]);
    assert_eq!(trace.member_key().unwrap().role, Some(Role::StandbyLeader));
    assert!(trace.asked.contains(&Command::AcquireLeader));
    assert!(trace.asked.iter().any(|c| matches!(c, Command::WriteConfig { .. })));

    let failed = new().change(|v| v.memory = memory).ended(clone, JobResult::Failed("x".to_owned()));
    let trace = does(failed, world(), "", Some(JobKind::MoveDataAside));
    assert!(trace.asked.contains(&Command::CancelInitialize));

    // Only an archive to restore from: methods that need no connection.
    let archive = |v: &mut View| v.global.standby_cluster.as_mut().unwrap().host = None;
    let no_port = |v: &mut View| v.global.standby_cluster.as_mut().unwrap().port = None;
    let trace = run(&new().change(archive).change(no_port), &world());
    assert!(matches!(trace.job(), Some(Job::Clone { source: None, upstream: Some(_), .. })));
    // Later members copy the leader; without one they wait.
    let member = || view().standby_cluster().empty();
    does(member().member("b", 1).leader("b"), world(), "trying to bootstrap from leader 'b'", Some(JobKind::Clone));
    logs(member(), world(), "waiting for standby_leader to bootstrap");
}

#[test]
fn a_stopped_server_starts_behind_its_leader_or_the_remote_server() {
    let down = |view: View| view.down(ControlState::ShutDownInRecovery);
    let upstream = |trace: &Trace| match trace.job() {
        Some(Job::Follow { upstream, role, .. }) => (upstream.as_ref().map(|u| u.name.clone()).unwrap(), *role),
        other => panic!("{other:?}"),
    };
    let remote = || "remote_member".to_owned();
    let text = "starting as a standby leader because i had the session lock";
    let trace = does(down(leading()), world(), text, Some(JobKind::Follow));
    assert_eq!(upstream(&trace), (remote(), Role::StandbyLeader));
    let text = "trying to follow a remote member because standby cluster is unhealthy";
    assert_eq!(upstream(&does(down(standby()), world(), text, Some(JobKind::Follow))), (remote(), Role::Replica));
    let trace = does(down(following()), world(), "starting as a secondary", Some(JobKind::Follow));
    assert_eq!(upstream(&trace), ("b".to_owned(), Role::Replica));
    // If it cannot be started it releases the lock, even while the divergence check is waiting for the remote server.
    let follow = Job::Follow { upstream: None, role: Role::StandbyLeader, timeout: None };
    let failed = down(leading()).ended(follow, JobResult::Failed("x".to_owned())).change(|v| {
        v.global.use_pg_rewind = true;
        v.memory.start.recovering = true;
        v.memory.rewind.state = RewindState::Check;
    });
    let trace = logs(failed, world(), "removed leader key after trying and failing to start postgres");
    assert_eq!(trace.release(), Some(None));
    // A primary that crashed when its cluster became a standby cluster is not started as a primary again.
    let crashed = view().primary().standby_cluster().member("b", 1000).leader("a").down(ControlState::InProduction);
    let text = "starting as a standby leader because i had the session lock";
    does(crashed, world(), text, Some(JobKind::Follow));
}

#[test]
fn a_leader_that_is_fed_by_an_archive_publishes_the_timeline_that_it_replays() {
    let view = leading().change(|v| {
        v.status.as_mut().unwrap().receiver = None;
        (v.memory.last_timeline.known, v.server.facts.newest_timeline) = (Some(Timeline(1)), Some(Timeline(2)));
    });
    let trace = run(&view, &world().change(|w| w.own_timeline = Some(2)));
    assert_eq!(trace.member_key().unwrap().timeline, Some(Timeline(2)));
}

/// A standby leader that streams this timeline, after a drill in which the cluster began timeline 3.
fn after_drill(timeline: u32) -> View {
    let view = leading().history(&[(1, 100), (2, 500)]).cluster_with(|cluster| {
        let key = json!({"system_id": cluster.initialize, "reserved": 3,
            "current": {"timeline": 3, "leader": "a", "parent": [2, 500], "highest": 3,
                "starts": [{"timeline": 3, "crc": 7}]}});
        cluster.timeline_state = TimelineState::parse(Revision(7), key.to_string().as_bytes());
    });
    view.change(|v| {
        let status = v.status.as_mut().unwrap();
        status.receiver.as_mut().unwrap().timeline = Timeline(timeline);
        status.timeline_start = (timeline > 1).then_some(TimelineStart { timeline: Timeline(timeline), crc: 8 });
    })
}

/// The keys after one cycle. `file` has the lines of the local history file.
fn records(view: &View, file: &str) -> Cluster {
    let mut cluster = Cluster::clone(view.cluster.as_ref().unwrap());
    for command in run(view, &world().change(|w| w.history = History::parse(file.as_bytes()))).all() {
        match command {
            Command::WriteTimeline(state) => cluster.timeline_state = (**state).clone(),
            Command::WriteHistory(history) => cluster.history = Some(history.clone().into()),
            _ => {}
        }
    }
    cluster
}

#[test]
fn a_streaming_leader_replaces_the_records_of_a_drill() {
    for (timeline, file) in [(1, "[]"), (2, "[[1,100]]"), (3, "[[1,100],[2,700]]"), (4, "[[1,100],[2,700]]")] {
        let view = after_drill(timeline);
        let cluster = records(&view, file);
        assert_eq!(cluster.history.as_ref().unwrap().end(), History::parse(file.as_bytes()).unwrap().end());
        assert_eq!(cluster.timeline_state.reserved, Timeline(3));
        let own = view.status.as_ref().unwrap().wal_end();
        assert_eq!(cluster.lineage().locate(own).map(|at| at.branch), Some(Branch::Published), "{file}");
        let start = Some(TimelineStart { timeline: Timeline(3), crc: 7 });
        let down_since_drill = WalEnd { timeline: Some(Timeline(3)), start, ..own };
        assert_eq!(cluster.lineage().locate(down_since_drill), None, "{file}");
        let next = view.cluster_with(|it| *it = cluster.clone());
        assert_eq!(records(&next, file), cluster, "{file}");
    }
}

#[test]
fn the_records_stay_unless_a_streaming_leader_contradicts_them() {
    let with =
        |timeline, change: fn(&mut NodeStatus)| after_drill(timeline).change(|v| change(v.status.as_mut().unwrap()));
    let was_primary = after_drill(3).change(|v| v.memory.repair.primary_timeline = Some(Timeline(3)));
    for (case, view, file) in [
        ("detached", with(2, |status| status.receiver = None), "[[1,100]]"),
        ("unreadable file", after_drill(2), ""),
        ("missing file", after_drill(2), "[]"),
        ("lagging", with(2, |status| status.replay_lsn = Some(Lsn(400))), "[[1,100]]"),
        ("same timeline", with(3, |status| status.timeline_start.as_mut().unwrap().crc = 7), "[[1,100],[2,500]]"),
        ("the remote cluster continues it", after_drill(4), "[[1,100],[2,500],[3,900]]"),
        ("primary of a twin", was_primary, "[[1,100],[2,700]]"),
    ] {
        assert_eq!(records(&view, file), **view.cluster.as_ref().unwrap(), "{case}");
    }
}
