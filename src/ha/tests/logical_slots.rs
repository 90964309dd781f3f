//! `keep_logical_slots`, as sequences of cycles of the leader `a` or of one of its standbys.

use crate::cluster::*;
use crate::config::settings::SynchronousMode;
use crate::ha::testing::*;
use crate::ha::{Command, JobKind, View};
use crate::types::{Lsn, PgVersion};
use CopyState::{Missing, Pending, Ready};
use SlotState::{Dropped, Kept, Lost, New};
use serde_json::{Value, json};
use std::sync::Arc;

fn slot() -> LogicalSlot {
    let definition = SlotDefinition { database: "d".into(), database_oid: 5, plugin: "p".into(), ..Default::default() };
    LogicalSlot { name: "s".into(), definition, confirmed: Lsn(700), is_active: true, is_invalidated: false }
}

/// The view of the next cycle.
struct Run(View);

impl Run {
    /// The primary has the slot `s`, and `b` and `c` stream from it.
    fn leader() -> Self {
        let streams = |member: &mut Member| member.data.replication_state = Some("streaming".into());
        let view = view().primary().leader("a").member_with("b", streams).member_with("c", streams);
        let mut run = Self(view.change(|v| v.global.keep_logical_slots = Some(true)));
        run.server().replication = vec![standby("b", "quorum", 1000), standby("c", "quorum", 1000)];
        run.server().logical_slots = vec![slot()];
        run
    }

    fn server(&mut self) -> &mut NodeStatus {
        self.0.status.as_mut().unwrap()
    }

    fn cluster(&mut self) -> &mut Cluster {
        Arc::make_mut(self.0.cluster.as_mut().unwrap())
    }

    fn member(&mut self, name: &str) -> &mut MemberData {
        &mut self.cluster().members.iter_mut().find(|it| it.name == name).unwrap().data
    }

    fn copies(&mut self, b: CopyState, c: CopyState) -> &mut Self {
        self.member("b").logical_slots = [("s".to_owned(), b)].into();
        self.member("c").logical_slots = [("s".to_owned(), c)].into();
        self
    }

    fn declare(&mut self, value: Value) -> &mut Self {
        self.0.global.slots = [("s".to_owned(), value)].into_iter().filter(|(_, it)| !it.is_null()).collect();
        self
    }

    /// Runs a cycle so many seconds later, and stores its `status`.
    fn after(&mut self, seconds: u64) -> Trace {
        self.0.now = self.0.now + secs(seconds);
        self.0.memory.lease_until = Some(self.0.now + secs(20));
        let slots = ["b", "c"].map(|name| (name.to_owned(), None, true)).into();
        let trace = run(&self.0, &world().peer(peer("b", 1000)).peer(peer("c", 1000)).change(|w| w.slots = slots));
        self.0.memory = trace.finish.memory.clone();
        if let Some(update) = trace.status() {
            let stored = update.over(&self.cluster().status).to_json();
            self.cluster().status = Status::parse(stored.as_bytes());
        }
        trace
    }

    fn state_after(&mut self, seconds: u64) -> Option<SlotState> {
        self.after(seconds);
        Some(self.cluster().status.logical.as_ref()?.slots["s"].state)
    }

    fn copier_after(&mut self, seconds: u64) -> String {
        self.after(seconds);
        self.cluster().status.logical.as_ref().unwrap().copier.clone().unwrap_or_default()
    }

    fn plan(&mut self) -> LogicalPlan {
        *self.after(1).slot_plan().unwrap().kept.clone().unwrap()
    }

    /// `a` as a standby of `b`, which has published the present record.
    fn as_standby(&mut self) -> View {
        let mut status = self.cluster().status.clone();
        status.logical.iter_mut().for_each(|record| record.leader = "b".into());
        let view = view().member_with("b", |b| b.data.role = Some(Role::Primary)).leader("b");
        view.cluster_with(|c| c.status = status).change(|v| v.global = self.0.global.clone())
    }
}

fn declaration(plugin: &str) -> Value {
    json!({"database": "d", "plugin": plugin})
}

fn plan_of(view: &View) -> SlotPlan {
    run(view, &world()).slot_plan().unwrap().clone()
}

#[test]
fn a_cluster_without_logical_slots_publishes_and_sets_nothing() {
    let mut leader = Run::leader();
    leader.server().logical_slots.clear();
    let off = leader.0.clone().change(|v| v.global.keep_logical_slots = None);
    assert_eq!(run(&leader.0, &world()).finish, run(&off, &world()).finish);
    assert_eq!(leader.plan(), LogicalPlan::default());
}

#[test]
fn a_slot_is_wanted_on_the_standbys_until_its_owner_drops_it() {
    let mut leader = Run::leader();
    assert_eq!([0, 89, 1].map(|seconds| leader.state_after(seconds)), [Some(New), Some(New), Some(Kept)]);
    let standby = leader.as_standby();
    assert_eq!(plan_of(&standby).wanted("s").unwrap().lsn, Some(Lsn(700)));
    assert!(run(&standby, &world()).all().any(|it| *it == Command::EnforceFeedback(true)));
    assert!(plan_of(&standby.tagged(json!({"nofailover": true}))).wanted("s").is_none());

    leader.server().logical_slots.clear();
    assert_eq!(leader.state_after(1), Some(Dropped));
    // A standby that returns after the primary is lost drops its copy too. The last primary keeps a new slot of that name.
    let alone = leader.as_standby().cluster_with(|c| c.leader = None).tagged(json!({"nofailover": true}));
    let kept = plan_of(&alone).kept.unwrap();
    assert!(kept.drop == ["s"] && !kept.has_copies);
    assert!(
        plan_of(&alone.cluster_with(|c| c.status.logical.as_mut().unwrap().leader = "a".into()))
            .kept
            .unwrap()
            .drop
            .is_empty()
    );
    leader.member("c").replication_state = None;
    assert_eq!(leader.state_after(100), Some(Dropped));
    leader.member("c").replication_state = Some("streaming".into());
    assert_eq!(leader.state_after(1), None);
}

#[test]
fn a_declared_slot_is_created_once_for_each_declaration() {
    let mut leader = Run::leader();
    leader.server().logical_slots.clear();
    assert_eq!(leader.declare(declaration("p")).plan().create["s"].1, None);
    leader.server().logical_slots = vec![slot()];
    assert_eq!(leader.state_after(1), Some(Kept));
    leader.server().logical_slots[0].is_invalidated = true;
    assert!(leader.plan().drop.is_empty());
    assert_eq!(leader.state_after(1), Some(Lost));
    assert!(plan_of(&leader.as_standby()).wanted("s").is_none());
    leader.server().logical_slots.clear();
    assert_eq!((leader.plan().create["s"].1, leader.state_after(1000)), (Some(5), Some(Lost)));
    leader.declare(Value::Null).after(1);
    assert_eq!(leader.declare(declaration("p")).plan().create["s"].1, None);
}

#[test]
fn a_primary_drops_only_a_slot_whose_declaration_is_removed_or_changed() {
    for (case, before, after, is_dropped) in [
        ("never declared", Value::Null, Value::Null, false),
        ("declared wrongly", Value::Null, declaration("other"), false),
        ("that is withdrawn", declaration("other"), Value::Null, false),
        ("a typing error", declaration("p"), json!({"type": "logcal"}), false),
        ("removed", declaration("p"), Value::Null, true),
        ("another plugin", declaration("p"), declaration("other"), true),
        ("physical", declaration("p"), json!({}), true),
    ] {
        let mut leader = Run::leader();
        leader.declare(before).after(0);
        leader.declare(after);
        assert_eq!([leader.plan().drop.len(), leader.plan().drop.len()], [usize::from(is_dropped); 2], "{case}");
    }
    let mut leader = Run::leader();
    leader.declare(declaration("p")).after(0);
    leader.server().logical_slots[0].definition.database = "renamed".into();
    assert!(leader.plan().drop.is_empty() && leader.plan().drop.is_empty());
}

#[test]
fn an_ignored_slot_stays_on_the_primary_and_loses_its_copies() {
    let mut leader = Run::leader();
    leader.after(0);
    leader.0.global.ignore_slots = vec![json!({})];
    assert_eq!(leader.state_after(1), Some(New), "the matcher of an invalid configuration");
    leader.0.global.ignore_slots = vec![json!({"name": "s"})];
    assert!(leader.plan().drop.is_empty());
    assert_eq!(plan_of(&leader.as_standby()).kept.unwrap().drop, ["s"]);
}

#[test]
fn standbys_restart_one_at_a_time_and_not_for_a_new_slot() {
    let mut leader = Run::leader();
    assert_eq!([0, 80, 10].map(|seconds| leader.copies(Missing, Missing).copier_after(seconds)), ["", "", "b"]);
    let lacking = world().change(|w| w.slots_to_copy = vec!["s".into()]);
    let restarts = |view: &View| run(view, &lacking).job().is_some_and(|job| job.kind() == JobKind::CopySlots);
    let waiting = leader.as_standby();
    let chosen = waiting.clone().cluster_with(|c| c.status.logical.as_mut().unwrap().copier = Some("a".into()));
    assert!(!restarts(&waiting) && restarts(&chosen));
    let last_copy = run(&chosen, &lacking).finish.memory.logical;
    assert!(!restarts(&chosen.change(|v| v.memory.logical = last_copy)), "the copy has failed");

    leader.member("b").state = Some(PgState::StartFailed);
    assert_eq!(leader.copier_after(1000), "b");
    let mut switchover = Run(leader.0.clone().failover(Some("a"), Some("c")));
    switchover.server().replication.clear();
    assert_eq!([1, 1, 1].map(|seconds| switchover.copier_after(seconds))[2], "c");
    leader.member("b").state = Some(PgState::Running);
    assert_eq!([1, 1].map(|seconds| leader.copies(Ready, Missing).copier_after(seconds)), ["", "c"]);
}

#[test]
fn a_restart_waits_for_the_consumer_on_16_and_for_a_spare_standby_in_strict_mode() {
    let mut leader = Run::leader();
    leader.0.server.version = Some(PgVersion(160_000));
    leader.declare(declaration("p")).copies(Missing, Ready);
    assert_eq!([0, 59, 1].map(|seconds| leader.copier_after(seconds)), ["", "", "b"]);

    let mut leader = Run::leader();
    (leader.0.global.synchronous_mode, leader.0.global.synchronous_mode_strict) = (SynchronousMode::Quorum, true);
    leader.cluster().sync = SyncState {
        leader: Some("a".into()),
        sync_standby: vec!["b".into(), "c".into()],
        quorum: 1,
        revision: Some(Revision(1)),
    };
    leader.server().synchronous_standby_names = "ANY 1 (b,c)".into();
    leader.declare(declaration("p")).copies(Missing, Ready).server().replication[1].state = "catchup".into();
    assert_eq!(leader.copier_after(0), "");
    leader.server().replication[1].state = "streaming".into();
    assert_eq!(leader.copier_after(1), "b");
}

#[test]
fn a_switchover_waits_for_the_copies_of_its_candidate() {
    let requested = |leader: Option<&str>| Run(Run::leader().0.failover(leader, Some("c")));
    let stops = |run: &mut Run, seconds| run.after(seconds).finish.memory.demotion.current.is_some();
    let mut leader = requested(Some("a"));
    leader.server().replication.clear();
    assert!(!stops(&mut leader, 0), "the slot is not even published");
    assert_eq!(leader.copies(Missing, Missing).copier_after(1), "c");
    leader.member("c").state = Some(PgState::Stopped);
    assert!(!stops(&mut leader, 20));
    leader.member("c").state = Some(PgState::Running);
    assert!(!stops(leader.copies(Missing, Pending), 60), "a slow copy");
    let mut late = Run(leader.0.clone());
    assert!(!stops(&mut late, 10) && late.0.memory.switchover.state == Some(SwitchoverState::LacksSlots));
    let last = leader.copies(Missing, Ready).after(1);
    assert!(last.finish.memory.demotion.current.is_some());
    assert!(last.all().any(|it| *it == Command::SetSlotSafety([("s".to_owned(), true)].into())));

    assert!(stops(&mut requested(None), 0), "a manual failover");
    let mut older_agent = requested(Some("a"));
    older_agent.server().replication.clear();
    assert_eq!([0, 29, 1].map(|seconds| stops(&mut older_agent, seconds)), [false, false, true]);
    let mut unnamed = Run(Run::leader().0.failover(Some("a"), None));
    unnamed.server().replication.clear();
    let trace = unnamed.copies(Ready, Missing).after(0);
    assert!(trace.all().any(|it| matches!(it, Command::WriteFailover { candidate: Some(name), .. } if name == "b")));
}

#[test]
fn consumers_of_failover_slots_wait_for_as_many_standbys_as_commits() {
    let mut leader = Run::leader();
    leader.0.global.synchronous_mode = SynchronousMode::Quorum;
    leader.server().synchronous_standby_names = "ANY 1 (b,c)".into();
    assert!(leader.plan().awaited.is_empty());
    leader.server().logical_slots[0].definition.failover = true;
    assert_eq!(leader.plan().awaited, ["b"]);
    leader.server().replication[1].flush_lsn = Some(Lsn(1100));
    assert_eq!([leader.plan().awaited, leader.plan().awaited], [["b"], ["c"]], "b has stalled");
    leader.server().replication[0].flush_lsn = Some(Lsn(1100));
    assert_eq!(leader.plan().awaited, ["c"]);
    leader.server().replication.clear();
    assert_eq!(leader.plan().awaited, ["b", "c"]);
    leader.0.global.synchronous_mode = SynchronousMode::Off;
    leader.server().synchronous_standby_names = "subscriber".into();
    assert!(leader.plan().awaited.is_empty(), "the operator's list is not the agent's concern");
}

#[test]
fn a_service_stop_publishes_the_last_positions() {
    let mut leader = Run::leader();
    leader.after(0);
    leader.server().logical_slots[0].confirmed = Lsn(900);
    leader.0.stopping = true;
    leader.after(1);
    assert_eq!(leader.cluster().status.slots.as_ref().unwrap()["s"], Lsn(900));
}

#[test]
fn a_new_primary_makes_its_copy_a_failover_slot() {
    for (former_leader, expected) in [("b", 1), ("a", 0)] {
        let mut leader = Run::leader();
        leader.server().logical_slots[0].definition.failover = true;
        leader.after(0);
        leader.cluster().status.logical.as_mut().unwrap().leader = former_leader.into();
        leader.server().logical_slots[0].definition.failover = false;
        assert_eq!([leader.plan().enable_failover.len(), leader.plan().enable_failover.len()], [expected; 2]);
        leader.server().logical_slots[0].definition.failover = true;
        assert!(leader.plan().enable_failover.is_empty());
    }
}

#[test]
fn a_switchover_waits_for_the_first_synchronization_of_a_table() {
    let stops = |run: &mut Run, seconds| run.after(seconds).finish.memory.demotion.current.is_some();
    let synchronizing = |leader, candidate| {
        let mut run = Run(Run::leader().0.failover(leader, candidate));
        run.copies(Ready, Ready).server().replication.clear();
        run.server().table_sync_slots = vec!["pg_1_sync_2_3".into()];
        run
    };
    let mut leader = synchronizing(Some("a"), Some("c"));
    assert!(!stops(&mut leader, 0) && !stops(&mut leader, 89));
    let mut late = Run(leader.0.clone());
    assert!(
        late.after(1).logged("pg_1_sync_2_3") && late.0.memory.switchover.state == Some(SwitchoverState::LacksSlots)
    );
    assert!(late.0.memory.demotion.current.is_none());
    leader.server().table_sync_slots.clear();
    assert!(stops(&mut leader, 0));
    let mut between_tables = synchronizing(Some("a"), Some("c"));
    assert!(!stops(&mut between_tables, 0));
    between_tables.server().table_sync_slots.clear();
    assert!(!stops(&mut between_tables, 1) && stops(&mut between_tables, 20));
    assert!(!stops(&mut synchronizing(Some("a"), None), 0));
    assert!(stops(&mut synchronizing(None, Some("c")), 0), "a manual failover");
}

#[test]
fn only_the_leader_in_a_synchronous_mode_makes_subscriptions_durable() {
    for (is_set, mode, expected) in [
        (true, SynchronousMode::Quorum, true),
        (true, SynchronousMode::Off, false),
        (false, SynchronousMode::On, false),
    ] {
        let mut leader = Run::leader();
        (leader.0.global.durable_subscriptions, leader.0.global.synchronous_mode) = (is_set, mode);
        assert_eq!(plan_of(&leader.0).durable_subscriptions, expected);
        assert!(!plan_of(&leader.as_standby()).durable_subscriptions);
    }
}
