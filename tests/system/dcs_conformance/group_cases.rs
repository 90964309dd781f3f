//! Citus groups: each is a separate cluster, and all can be read at once.

use crate::dcs_conformance::bench::{Case, CaseFn, TIME_LIMIT, TTL, data};
use crate::dcs_conformance::cases::cases;

cases![groups_are_apart_and_are_read_together];

async fn groups_are_apart_and_are_read_together(case: &Case<'_>) {
    let (bench, scope) = (case.bench, case.scope.as_str());
    let all = bench.groups(scope);
    assert!(all.load(TIME_LIMIT).await.unwrap().is_empty());
    let members = [("a", 0), ("b", 0), ("c", 12)];
    let [a, b, c] = members.map(|(name, group)| bench.in_group(scope, name, group, TTL * 12));
    for (member, (name, _)) in [&a, &b, &c].into_iter().zip(members) {
        member.touch_member(&data(name), TIME_LIMIT).await.unwrap();
    }
    for leader in [&a, &c] {
        leader.load(TIME_LIMIT).await.unwrap();
        leader.acquire_leader(TIME_LIMIT).await.unwrap();
    }
    c.initialize(None, true, TIME_LIMIT).await.unwrap();
    let names = |cluster: &patroni::cluster::Cluster| {
        let members = cluster.members.iter().map(|member| member.name.to_string()).collect::<Vec<_>>().join(" ");
        (cluster.leader_name().map(ToString::to_string), members, cluster.initialize.is_some())
    };
    let groups = all.load(TIME_LIMIT).await.unwrap();
    let found: Vec<_> = groups.iter().map(|(group, cluster)| (*group, names(cluster))).collect();
    let (of_a, of_c) = (Some("a".to_owned()), Some("c".to_owned()));
    assert_eq!(found, [(0, (of_a.clone(), "a b".to_owned(), false)), (12, (of_c, "c".to_owned(), true))]);
    assert_eq!(names(&b.load(TIME_LIMIT).await.unwrap()), (of_a, "a b".to_owned(), false));
    // Deleting one group leaves the others.
    c.delete_cluster(TIME_LIMIT).await.unwrap();
    let groups = all.load(TIME_LIMIT).await.unwrap();
    assert!(groups[&0].leader.is_some() && groups.get(&12).is_none_or(|cluster| cluster.leader.is_none()));
}
