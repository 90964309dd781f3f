//! Sites: the election, the source of a copy, synchronous standbys, and the forecast.

use super::sync::{key, leading, listed, steps, streams};
use crate::cluster::PeerStatus;
use crate::config::DynamicConfig;
use crate::config::settings::CrossSite::{self, *};
use crate::config::settings::SynchronousMode::{self, On, Quorum};
use crate::ha::election::{Election, Occasion, Request, elect};
use crate::ha::site_loss::{commits_are_protected, dcs_depends_on_one_site, site_losses};
use crate::ha::testing::*;
use crate::ha::{View, upstream};
use serde_json::json;

/// `f` has no site.
const SITES: [(&str, &str); 5] = [("a", "east"), ("b", "east"), ("c", "west"), ("d", "west"), ("e", "north")];

fn site(name: &str) -> Option<String> {
    SITES.iter().find(|(member, _)| *member == name).map(|(_, site)| (*site).to_owned())
}

fn placed(view: View, members: &str) -> View {
    let place = |view: View, name: &str| view.member_with(name, |m| m.data.site = site(name));
    members.split(' ').fold(view, place).change(|v| v.me.site = site("a"))
}

fn response(name: &str, lsn: u64) -> PeerStatus {
    PeerStatus { site: site(name), ..peer(name, lsn) }
}

#[test]
fn the_last_site_wins_among_equals_and_a_switchover_can_name_a_site() {
    let view = placed(view(), "a b c d e").cluster_with(|c| c.status.current_site = site("a"));
    let cluster = view.cluster.as_ref().unwrap();
    let vacancy = Occasion::Vacancy { former_leader: Some("a"), elapsed: secs(0) };
    let handover = Occasion::handover(None);
    let eager = PeerStatus { tags: tags(json!({"failover_priority": 9})), ..response("c", 1000) };
    let at = |name| response(name, 1000);
    for (what, responses, to, occasion, winners) in [
        ("the site comes before the priority", vec![at("b"), eager.clone()], None, vacancy, "b"),
        ("the position comes before the site", vec![at("b"), response("c", 1001)], None, vacancy, "c"),
        ("another site", vec![eager.clone(), at("d")], None, vacancy, "c"),
        ("the requested site", vec![response("b", 1001), at("c"), at("d")], Some("west"), vacancy, "c d"),
        ("a third site before the one that is left", vec![at("a"), at("b"), at("e")], Some("west"), vacancy, "e"),
        ("the own site, without the leader", vec![at("a"), at("b"), eager], Some("east"), vacancy, "b"),
        ("no handover to another site", vec![at("b"), at("e")], Some("west"), handover, ""),
        ("a handover", vec![at("b"), at("d")], Some("west"), handover, "d"),
    ] {
        let request = to.map(|site| Request { leader: Some("a"), candidate: None, site: Some(site) });
        let result = elect(&Election { cluster, global: &view.global, responses: &responses, request, occasion });
        assert_eq!(result.winners().join(" "), winners, "{what}");
    }
}

#[test]
fn the_leader_publishes_its_site_and_withdraws_that_of_another() {
    let published = |view: &View| run(view, &world()).status().unwrap().current_site.clone();
    let plain = view().primary().leader("a");
    assert_eq!(published(&plain), None);
    assert_eq!(published(&placed(plain.clone(), "a")), site("a"));
    assert_eq!(published(&plain.cluster_with(|c| c.status.current_site = site("c"))), Some(String::new()));
}

#[test]
fn a_copy_comes_from_the_own_site() {
    for (leader, offering, source) in [("c", "b d", "b"), ("b", "c d", "b"), ("c", "d", "d"), ("c", "", "c")] {
        let offer = |view: View, name: &str| view.member_with(name, |m| m.data.tags = tags(json!({"clonefrom": true})));
        let view = offering.split_whitespace().fold(placed(view(), "a b c d").leader(leader), offer);
        let (_, found) = upstream::to_clone(&view, view.cluster.as_ref().unwrap(), false).unwrap();
        assert_eq!(found.name, source, "{leader} leads; {offering}");
    }
}

/// The last list that a primary sets when these standbys connect, the furthest first.
fn chosen(mode: SynchronousMode, sites: CrossSite, count: u32, standbys: &str) -> String {
    let rows: Vec<_> = standbys.split(' ').zip((0..=1000).rev()).map(|(name, lsn)| (name, "async", lsn)).collect();
    let view = streams(placed(leading(mode), "a b c d e f"), &rows)
        .change(|v| (v.global.synchronous_cross_site, v.global.synchronous_node_count) = (sites, count));
    let lists = steps(&run(&view, &world()));
    lists.iter().rev().find_map(|step| step.strip_prefix("list ")).unwrap_or_default().to_owned()
}

#[test]
fn synchronous_standbys_are_chosen_by_site() {
    for (sites, count, standbys, by_priority, quorum) in [
        (Any, 1, "f b c", "f", "ANY 1 (b,c,f)"),
        (LocalOnly, 2, "f c b", "b", "ANY 1 (b)"),
        (LocalOnly, 1, "f c", "", ""),
        (RemoteOnly, 1, "f b c d", "c", "ANY 1 (c,d)"),
        (RemoteOnly, 2, "f b c", "c", "ANY 1 (c)"),
        (RemoteOnly, 1, "f b", "", ""),
        (PreferLocal, 1, "f c b", "b", "ANY 1 (b)"),
        (PreferLocal, 2, "f c d b", "2 (b,c)", "ANY 2 (b,c)"),
        (PreferRemote, 1, "f b c d", "c", "ANY 1 (c,d)"),
        (PreferRemote, 2, "f b c", "2 (b,c)", "ANY 2 (b,c)"),
        (PreferRemote, 1, "f b", "b", "ANY 1 (b)"),
        (Balanced, 1, "b c d", "c", "ANY 1 (c,d)"),
        (Balanced, 2, "f b c d e", "2 (c,e)", "ANY 2 (b,c,d,e)"),
        (Balanced, 3, "f b c d e", "3 (b,c,e)", "ANY 3 (b,c,d,e,f)"),
    ] {
        let lists = [On, Quorum].map(|mode| chosen(mode, sites, count, standbys));
        assert_eq!(lists, [by_priority, quorum], "{sites:?}, {count} of {standbys}");
    }
}

#[test]
fn a_standby_that_may_take_over_comes_before_a_preferred_site() {
    for (sites, tagged, list) in
        [(PreferRemote, "c", "b"), (Balanced, "c", "b"), (PreferLocal, "b", "c"), (RemoteOnly, "c", "c")]
    {
        for (mode, list) in [(On, list.to_owned()), (Quorum, format!("ANY 1 ({list})"))] {
            let view = streams(placed(leading(mode), "a b c"), &[("b", "async", 1000), ("c", "async", 1000)])
                .member_with(tagged, |m| m.data.tags = tags(json!({"nofailover": true})))
                .change(|v| v.global.synchronous_cross_site = sites);
            assert!(steps(&run(&view, &world())).contains(&format!("list {list}")), "{sites:?} {mode:?}");
        }
    }
}

/// `c` runs Python Patroni, and would win here. It leaves the lock to `b`, which has more WAL or is in the leader's site.
#[test]
fn no_member_waits_for_ever_for_one_that_ranks_by_other_rules() {
    let full = |lsn| PeerStatus { disk_full: true, ..response("b", lsn) };
    let eager = |name| PeerStatus { tags: tags(json!({"failover_priority": 9})), ..response(name, 1000) };
    let tagged = PeerStatus { tags: tags(json!({"nofailover": true})), ..response("b", 1001) };
    let at = |name| response(name, 1000);
    for (what, responses, to, after) in [
        ("the requested site is behind", vec![response("b", 1001), at("c")], Some("west"), Some(2)),
        ("the requested site is not", vec![at("b"), at("c")], Some("west"), Some(30)),
        ("a full disk in the leader's site", vec![full(1000), eager("c")], None, Some(30)),
        ("a full disk with more WAL", vec![full(1001), at("c")], None, Some(2)),
        ("less WAL", vec![full(999), at("c")], None, None),
        ("a lower priority and no better site", vec![at("b"), eager("c")], Some("west"), None),
        ("not eligible", vec![tagged, at("c")], Some("west"), None),
    ] {
        for is_python in [true, false] {
            let view = placed(view(), "a b c")
                .cluster_with(|c| c.status.current_site = site("a"))
                .member_with("b", |m| m.data.reserves_timelines = Some(true))
                .member_with("c", |m| m.data.reserves_timelines = (!is_python).then_some(true));
            let (cluster, global) = (view.cluster.as_ref().unwrap(), &view.global);
            let request = to.map(|site| Request { leader: Some("a"), candidate: None, site: Some(site) });
            let wins = |seconds: &u64| {
                let occasion = Occasion::Vacancy { former_leader: Some("a"), elapsed: secs(*seconds) };
                let result = elect(&Election { cluster, global, responses: &responses, request, occasion });
                assert!(result.winners().contains(&"c".to_owned()), "{what}");
                result.candidate("b").is_some_and(|b| b.replaces_python) && result.winners().contains(&"b".to_owned())
            };
            assert_eq!((0..60).find(wins), after.filter(|_| is_python), "{what}");
        }
    }
}

#[test]
fn a_member_with_a_full_disk_holds_the_lock_only_until_a_python_member_has_its_wal() {
    use crate::ha::memory::{Origin, Takeover};
    for (lsn, held_for, is_released) in [(900, 0, false), (1000, 0, true), (900, 30, true)] {
        let view = view().leader("a").member("b", lsn).change(|v| {
            let takeover = Takeover::new(v.now - secs(held_for), Origin::Elected, None, Vec::new());
            v.memory.takeover.current = Some(Takeover { replaces_python: true, ..takeover }.into());
            v.server.facts.disk_full = true;
        });
        let view = view.member_with("a", |m| m.data.reserves_timelines = Some(true));
        let view = view.member_with("b", |m| m.data.reserves_timelines = None);
        // A delayed standby would never catch up.
        let view = view.member("c", 1).member_with("c", |m| {
            (m.data.reserves_timelines, m.data.tags) = (None, tags(json!({"nofailover": true})));
        });
        // Only an election shows that `b` can take over.
        let trace = run(&view, &world().peer(PeerStatus::unreachable("b")));
        assert_eq!((trace.release().is_some(), trace.job()), (is_released, None), "{lsn} after {held_for} s");
    }
}

fn strictly_remote(view: View, mode: &str) -> View {
    let dynamic =
        json!({"synchronous_mode": mode, "synchronous_mode_strict": true, "synchronous_cross_site": "Remote_Only"});
    view.change(|v| v.global = DynamicConfig::of_dynamic(dynamic.as_object().unwrap()).0)
}

#[test]
fn no_local_standby_confirms_a_commit_in_strict_remote_only() {
    const NOBODY: &str = crate::config::settings::STRICT_PLACEHOLDER_NAME;
    // `c` was the leader, with the standbys of the other site.
    let promotion = |mode, quorum| strictly_remote(key(placed(view(), "a b c"), "c", quorum, &["a", "b"]), mode);
    let with_b = world().peer(response("b", 1000));
    assert_eq!(steps(&run(&promotion("quorum", 1), &with_b)), ["key a 1 b,c", "list ANY 1 (c)"]);
    assert_eq!(steps(&run(&promotion("quorum", 0), &with_b)), ["key a 0 ".into(), format!("list ANY 1 ({NOBODY})")]);
    assert_eq!(steps(&run(&promotion("on", 0), &with_b)), ["key a 0 c", "list c"]);

    // The setting changes while a local standby is synchronous.
    let local = key(streams(listed(placed(leading(On), "a b"), "b"), &[("b", "sync", 1000)]), "a", 0, &["b"]);
    let local = strictly_remote(local, "on");
    assert_eq!(steps(&run(&local, &world())), ["key a 0 "]);
    assert_eq!(steps(&run(&key(local, "a", 0, &[]), &world())), [format!("list {NOBODY}")]);
}

#[test]
fn the_loss_of_each_site_is_predicted() {
    let base = ["a", "b", "c", "d"].into_iter().fold(placed(leading(Quorum), "a b c d"), |view, name| {
        view.member_with(name, |m| m.data.raft_address = Some(name.to_owned()))
    });
    let peers = ["b", "c", "d"].map(|name| response(name, 1000));
    let voters = |names: &str| -> Vec<_> { names.split(' ').map(|name| (name.to_lowercase(), name > "Z")).collect() };
    for (standbys, quorum, protected, next) in
        [(&["c", "d"][..], 1, true, Some("c")), (&["b", "c", "d"], 2, false, None)]
    {
        let view = key(base.clone(), "a", quorum, standbys);
        let cluster = view.cluster.as_ref().unwrap();
        assert_eq!(commits_are_protected(cluster, &view.global), Some(protected));
        let [east, west] = &site_losses(cluster, &view.global, None, &peers, &[])[..] else { panic!() };
        assert_eq!(east.failover.as_ref().unwrap().next.as_deref(), next);
        assert_eq!((east.votes, &west.failover, west.blocks_commits), (None, &None, false));
    }
    let cluster = base.cluster.as_ref().unwrap();
    // A voter in capitals is down.
    for (names, depends, majorities) in [
        ("a b c d", true, [false, false]),
        ("a b c", true, [false, true]),
        ("a b c d witness", false, [true, true]),
        ("a b c D witness", false, [false, true]),
    ] {
        assert_eq!(dcs_depends_on_one_site(cluster, &voters(names)), Some(depends), "{names}");
        let losses = site_losses(cluster, &base.global, None, &peers, &voters(names));
        assert_eq!(losses.iter().map(|loss| loss.votes.unwrap().keep_majority()).collect::<Vec<_>>(), majorities);
    }
    let strict = strictly_remote(base.clone(), "quorum");
    assert!(site_losses(cluster, &strict.global, None, &peers, &[])[1].blocks_commits);
    let plain = leading(Quorum);
    assert_eq!(site_losses(plain.cluster.as_ref().unwrap(), &plain.global, None, &peers, &voters("a b c")), []);
    assert_eq!(commits_are_protected(plain.cluster.as_ref().unwrap(), &plain.global), None);
}
