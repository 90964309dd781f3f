//! Removals and the upkeep of the key. `src/membership/tests.rs` runs rotations with real keys.

use super::*;
use crate::cluster::operation::{Removal, RemovalStep};
use crate::cluster::purpose::{MemberRole, PurposeChange};
use crate::cluster::{Keys, RawKey, Revision};
use crate::ha::operation::{Action, OperationRequest, Situation, act, begin};
use serde_json::{Value, json};
use std::sync::Arc;

/// The servers `a`, `b` and `c`, of which `a` leads. `keys` adds keys, or deletes those that are null.
fn cluster(keys: &Value) -> Cluster {
    let entry = |name: &str| {
        let (ports, certificate) =
            (Ports { postgres: Some(1), raft: Some(2), ..Ports::default() }, Certificate::default());
        let certificate = Certificate { key: format!("key of {name}"), expires_at: Wall::MAX, ..certificate };
        (name.to_owned(), Enrolled { address: name.to_owned(), ports, certificate, applied: 1, ..Enrolled::default() })
    };
    let membership =
        Membership { id: "x".into(), version: 1, members: ["a", "b", "c"].map(entry).into(), ..Default::default() };
    let running = json!({"state": "running"});
    let mut all = json!({"leader": "a", "membership": membership, "members/a": running, "members/b": running, "members/c": running});
    all.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    let layout = Keys::new("", "s");
    let present = all.as_object().unwrap().iter().filter(|(_, value)| !value.is_null());
    let texts: Vec<_> =
        present.map(|(key, v)| (layout.key(key), v.as_str().map_or(v.to_string(), str::to_owned))).collect();
    let raw = texts.iter().map(|(key, value)| RawKey {
        key,
        value: value.as_bytes(),
        revision: Revision(1),
        own_session: false,
    });
    Cluster::from_keys(&layout, raw)
}

fn me(name: &str) -> Me {
    let (cluster_id, key) = ("x".to_owned(), format!("key of {name}"));
    let host = HostReport { name: name.to_owned(), cluster_id, key, applied: 1, ..HostReport::default() };
    Me { host, leads: name == "a", ..Me::default() }
}

fn with_host(name: &str, change: impl FnOnce(&mut HostReport)) -> Me {
    let mut me = me(name);
    change(&mut me.host);
    me
}

fn request(cluster: &Cluster, member: &str) -> Result<Operation, String> {
    let situation = Situation {
        cluster,
        global: &global(cluster),
        major: None,
        is_citus: false,
        standby_names: "",
        now: Wall::UNIX_EPOCH,
    };
    begin(&situation, &OperationRequest::Remove { member: member.to_owned() }, "1".to_owned(), String::new())
        .map_err(|refusal| refusal.to_string())
}

fn removing(member: &str, step: RemovalStep, keys: &Value) -> Cluster {
    let begun = request(&cluster(&json!({})), member).unwrap();
    let kind = OperationKind::Remove(Removal { step, ..begun.removal().unwrap().clone() });
    Cluster { operation: Some(Arc::new(Operation { kind, ..begun })), ..cluster(keys) }
}

fn shown(task: Option<Task>) -> String {
    let record =
        |it: &Operation| if it.is_running() { format!("{:?}", it.removal().unwrap().step) } else { it.progress() };
    match task {
        None => String::new(),
        Some(Task::Record(next)) => record(&next),
        Some(Task::After(HostWork::RemoveVote(address), next)) => format!("remove {address}, {}", shown(Some(*next))),
        Some(Task::After(work, next)) => format!("{work:?}, {}", shown(Some(*next))),
        Some(Task::Run(work)) => format!("{work:?}"),
        Some(Task::Write(next)) => format!("{:?} without {:?}", next.members.keys(), next.revoked.keys()),
        Some(other) => format!("{other:?}"),
    }
}

#[test]
fn a_removal_is_refused_if_it_would_stop_the_writes() {
    let strict = json!({"synchronous_mode": true, "synchronous_mode_strict": true});
    for (member, keys, reason) in [
        ("d", json!({}), "not a member"),
        ("b", json!({"leader": null}), "no leader"),
        ("b", json!({"membership": null}), "`patroni init` created"),
        ("b", json!({"config": {"pause": true}}), "maintenance mode"),
        ("a", json!({"members/b": null, "members/c": {"state": "running", "tags": {"nofailover": true}}}), "take over"),
        ("b", json!({"config": strict, "members/c": null}), "commits would wait"),
        ("b", json!({"config": strict}), ""),
        ("b", json!({"members/b": null, "members/c": {"state": "crashed"}}), ""),
    ] {
        let refusal = request(&cluster(&keys), member).err().unwrap_or_default();
        assert!(refusal.contains(reason) && refusal.is_empty() == reason.is_empty(), "{keys}: {refusal}");
    }
}

#[test]
fn a_restored_removal_spares_a_host_that_has_joined_again() {
    let mut cluster = removing("b", RemovalStep::Stop, &json!({}));
    let membership = Arc::make_mut(cluster.membership.as_mut().unwrap());
    membership.members.get_mut("b").unwrap().certificate.key = "another".to_owned();
    for name in ["a", "b"] {
        assert!(shown(next_task(&cluster, &me(name))).starts_with("aborted: b has joined again"), "{name}");
    }
}

#[test]
fn a_member_loses_its_vote_then_stops_and_then_loses_its_certificate() {
    use RemovalStep::{CleanUp, Revoke, Stop, Switchover, Vote};
    let gone = json!({"members/b": null});
    let sync = json!({"leader": "a", "sync_standby": "b"});
    for (member, step, keys, who, wanted) in [
        ("a", Switchover, json!({}), "a", "Switchover"),
        ("a", Switchover, json!({"failover": {"leader": "a"}}), "a", ""),
        ("a", Stop, json!({}), "a", "Switchover"),
        ("b", Switchover, json!({}), "a", "Vote"),
        ("b", Switchover, json!({"config": {"pause": true}}), "a", ""),
        ("b", Vote, json!({}), "a", "remove b:2, Stop"),
        ("b", Vote, json!({}), "b", ""),
        ("b", Stop, json!({}), "b", r#"Erase, ["a", "b", "c"] without []"#),
        ("b", Stop, json!({}), "c", ""),
        ("b", Stop, json!({}), "a", ""),
        ("b", Stop, json!({"members/b": {"state": "stopped"}}), "a", "Revoke"),
        ("b", Revoke, json!({}), "a", r#"["a", "c"] without ["key of b"]"#),
        ("b", CleanUp, json!({}), "a", ""),
        ("b", CleanUp, json!({"members/b": null, "status": {"retain_slots": ["b"]}}), "a", ""),
        ("b", CleanUp, json!({"members/b": null, "config": {"synchronous_mode": true}, "sync": sync}), "a", ""),
        ("b", CleanUp, json!({"members/b": null, "config": {"failsafe_mode": true}, "failsafe": {"b": ""}}), "a", ""),
        ("b", CleanUp, gone, "a", "remove b:2, done"),
    ] {
        let cluster = removing(member, step, &keys);
        assert_eq!(shown(next_task(&cluster, &me(who))), wanted, "{member} {step:?} {keys} on {who}");
        assert_eq!(act(&cluster, Action::Abort).is_ok(), step == Switchover);
    }
}

#[test]
fn any_member_ends_a_step_that_takes_too_long() {
    let cluster = removing("a", RemovalStep::Switchover, &json!({}));
    let after = |seconds| shown(next_task(&cluster, &Me { waited: Duration::from_secs(seconds), ..me("c") }));
    assert_eq!(after(179), "");
    assert!(after(180).starts_with("failed: no other member has taken over from a"), "{}", after(180));
    let cannot_apply = Me { waited: Duration::from_secs(180), ..with_host("c", |host| host.applied = 0) };
    assert_eq!(shown(next_task(&cluster, &cannot_apply)), after(180));
}

#[test]
fn only_the_leader_restores_the_key_and_only_a_revocation_stops_a_member() {
    for lost in [json!(null), json!("{")] {
        let cluster = cluster(&json!({"membership": lost}));
        assert_eq!(
            [next_task(&cluster, &me("a")), next_task(&cluster, &me("b"))],
            [Some(Task::Run(HostWork::Restore)), None]
        );
    }
    let mut cluster = cluster(&json!({}));
    assert_eq!(
        next_task(&cluster, &with_host("a", |host| (host.cluster_id, host.applied) = ("other".into(), 0))),
        None
    );
    assert_eq!(next_task(&cluster, &me("d")), None);
    Arc::make_mut(cluster.membership.as_mut().unwrap()).revoked.insert("key of d".into(), Wall::MAX);
    assert_eq!(next_task(&cluster, &me("d")), Some(Task::Run(HostWork::Leave)));
}

#[test]
fn a_host_with_a_newer_copy_corrects_a_restored_key() {
    for name in ["b", "d"] {
        let ahead = with_host(name, |host| (host.saved, host.applied) = (2, 2));
        assert_eq!(next_task(&cluster(&json!({})), &ahead), Some(Task::Run(HostWork::Restore)));
    }
}

fn with_written(cluster: &Cluster, task: Option<Task>) -> Cluster {
    match task {
        Some(Task::After(_, task)) => with_written(cluster, Some(*task)),
        Some(Task::Write(next)) => Cluster { membership: Some(Arc::new(*next)), ..cluster.clone() },
        _ => cluster.clone(),
    }
}

#[test]
fn the_secrets_of_a_removed_server_are_exposed_unless_it_has_erased_them() {
    let stopping = removing("b", RemovalStep::Stop, &json!({}));
    let erased = with_written(&stopping, next_task(&stopping, &me("b")));
    assert_eq!(next_task(&erased, &me("b")), Some(Task::Run(HostWork::Leave)));
    for (before, exposed) in [(erased, &[][..]), (stopping, &["b"])] {
        let revoking = Cluster { membership: before.membership, ..removing("b", RemovalStep::Revoke, &json!({})) };
        let after = with_written(&revoking, next_task(&revoking, &me("a")));
        assert_eq!(Vec::from_iter(&after.enrolled().unwrap().exposed_passwords), exposed);
    }
}

#[test]
fn a_server_counts_for_strict_mode_during_its_first_copy_and_until_its_settings_exclude_it() {
    let mut cluster = cluster(&json!({"initialize": "7000000000000000001", "config": {"synchronous_mode": "quorum"}}));
    for name in ["a", "b"] {
        cluster = with_written(&cluster, next_task(&cluster, &Me { may_confirm: true, has_data: true, ..me(name) }));
    }
    let joining = Me { may_confirm: true, has_data: false, ..me("c") };
    let without_standby = with_written(&cluster, next_task(&cluster, &joining));
    assert!(!global(&without_standby).synchronous_mode_strict, "commits would wait for the copy");
    cluster.members[1].data.replication_state = Some("streaming".to_owned());
    for (name, may_confirm, has_data, is_strict) in [
        ("c", true, false, true),
        ("c", true, true, true),
        // It is stopped, or copied again.
        ("c", true, false, true),
        ("b", true, false, true),
        ("c", false, true, false),
        ("c", true, true, true),
    ] {
        cluster = with_written(&cluster, next_task(&cluster, &Me { may_confirm, has_data, ..me(name) }));
        assert_eq!(global(&cluster).synchronous_mode_strict, is_strict, "{name} {may_confirm} {has_data}");
    }
    // The removal itself ends the default.
    cluster.members.retain(|member| member.name != "c");
    assert!(request(&cluster, "b").is_ok());
}

fn assign(cluster: &Cluster, member: &str, role: MemberRole) -> Result<Operation, String> {
    let situation = Situation {
        cluster,
        global: &global(cluster),
        major: None,
        is_citus: false,
        standby_names: "",
        now: Wall::UNIX_EPOCH,
    };
    let change = PurposeChange { role: Some(role), ..PurposeChange::default() };
    begin(&situation, &OperationRequest::Set { member: member.to_owned(), change }, "1".to_owned(), String::new())
        .map_err(|refusal| refusal.to_string())
}

#[test]
fn a_rolling_restart_leaves_out_a_broken_member_only_if_it_is_reporting() {
    let streaming = json!({"state": "running", "replication_state": "streaming"});
    let mut cluster = cluster(&json!({"members/b": streaming, "members/c": {"state": "stopped"}}));
    let turns = |cluster: &Cluster| {
        let (global, now) = (&global(cluster), Wall::UNIX_EPOCH);
        let situation = Situation { cluster, global, major: None, is_citus: false, standby_names: "", now };
        let request = OperationRequest::Restart { pending_only: false, timeout: None };
        let begun = begin(&situation, &request, "1".to_owned(), String::new()).ok()?;
        let OperationKind::Restart(restart) = begun.kind else { return None };
        Some(restart.turns.into_iter().map(|turn| turn.member).collect::<String>())
    };
    assert_eq!(turns(&cluster), None);
    let membership = std::sync::Arc::make_mut(cluster.membership.as_mut().unwrap());
    membership.members.get_mut("c").unwrap().purpose.role = crate::cluster::purpose::MemberRole::Reporting;
    assert_eq!(turns(&cluster).as_deref(), Some("ba"));
}

#[test]
fn a_member_does_not_become_reporting_if_the_cluster_needs_it() {
    let two = json!({"synchronous_mode": true, "synchronous_mode_strict": true, "synchronous_node_count": 2});
    let tagged = json!({"state": "running", "tags": {"nofailover": true}});
    for (keys, member, reason) in [
        (json!({}), "a", None),
        (json!({"members/c": null}), "c", None),
        (json!({"members/c": null}), "b", Some("no member could take over")),
        (json!({"members/c": tagged}), "a", Some("no member could take over")),
        (json!({"members/b": tagged, "members/c": tagged}), "c", None),
        (json!({"config": two}), "c", Some("commits would wait")),
        (json!({}), "d", Some("not a member")),
    ] {
        let refusal = assign(&cluster(&keys), member, MemberRole::Reporting).err();
        assert!(
            refusal.as_ref().map_or(reason.is_none(), |text| reason.is_some_and(|it| text.contains(it))),
            "{keys} {member}: {refusal:?}"
        );
    }
}

#[test]
fn a_change_of_role_continues_from_the_keys_alone() {
    let during = |member: &str, keys: &Value| {
        let operation = assign(&cluster(&json!({})), member, MemberRole::Reporting).unwrap();
        Cluster { operation: Some(Arc::new(operation)), ..cluster(keys) }
    };
    assert_eq!(next_task(&during("a", &json!({})), &me("a")), Some(Task::Switchover));
    assert_eq!(next_task(&during("c", &json!({})), &me("b")), None);
    let Some(Task::Write(mut next)) = next_task(&during("c", &json!({})), &me("a")) else { panic!("no write") };
    assert!(next.version == 2 && next.members["c"].is_reporting());
    let leader = with_host("a", |host| host.applied = 2);
    next.members.values_mut().take(2).for_each(|member| member.applied = 2);
    assert_eq!(next_task(&during("c", &json!({"membership": next})), &leader), None);
    assert_eq!(shown(next_task(&during("c", &json!({"membership": next, "members/c": null})), &leader)), "done");
}

#[test]
fn the_parameters_of_a_change_that_was_given_up_are_taken_back() {
    let before = cluster(&json!({}));
    let parameters = [("work_mem".to_owned(), Some("8MB".to_owned()))].into();
    let change = PurposeChange { role: Some(MemberRole::Reporting), delay: None, parameters };
    let wanted = plan_assignment(&before, &global(&before), before.enrolled().unwrap(), "c", &change).unwrap();
    let operation =
        Operation { kind: OperationKind::Set(wanted), ..assign(&before, "c", MemberRole::Reporting).unwrap() };
    let running = Cluster { operation: Some(Arc::new(operation.clone())), ..before };
    let written = with_written(&running, next_task(&running, &me("a")));
    let late = Me { waited: step_timeout(&written), ..me("b") };
    let Some(Task::Record(failed)) = next_task(&written, &late) else { panic!("no timeout") };
    assert!(failed.error.as_ref().unwrap().contains("gets its former parameters back"));
    let ended = |state| Operation { state, ..operation.clone() };
    for (record, member, kept) in [
        (*failed.clone(), "a", 0),
        (*failed, "b", 1),
        (ended(OperationState::Aborted), "a", 0),
        (ended(OperationState::Done), "a", 1),
    ] {
        let over = Cluster { operation: Some(Arc::new(record)), ..written.clone() };
        // No host has applied the change.
        let after = with_written(&over, next_task(&over, &me(member)));
        let entry = &after.enrolled().unwrap().members["c"];
        assert_eq!((entry.purpose.parameters.len(), entry.is_reporting()), (kept, true), "{member}");
        assert_eq!(next_task(&after, &me(member)), Some(Task::Run(HostWork::Apply)));
    }
}
