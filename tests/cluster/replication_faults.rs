//! Standbys that are not what they seem: one with a member's name, and one whose WAL has been removed.

use super::harness::{Cluster, NodeOptions};
use serde_json::json;

#[test]
fn a_member_is_not_synchronous_while_another_standby_has_its_name() {
    let Some(mut cluster) = Cluster::with_members("same-name", 2) else { return };
    assert_eq!(cluster.nodes[0].send("PATCH", "/config", &json!({"synchronous_mode": true})).code, 200);
    let is_synchronous = |cluster: &Cluster| cluster.key("sync").unwrap_or_default().contains("postgres-1");
    cluster.wait("the synchronous standby", 30, || is_synchronous(&cluster));

    let dcs = json!({"standby_cluster": {"host": "127.0.0.1", "port": cluster.nodes[0].pg_port}});
    let far =
        cluster.add(NodeOptions::new(2).with(json!({"scope": "far", "name": "postgres-1", "bootstrap": {"dcs": dcs}})));
    cluster.wait("its removal from key and list", 40, || {
        !is_synchronous(&cluster) && cluster.nodes[0].sql("SHOW synchronous_standby_names").as_deref() == Ok("")
    });
    cluster.wait("the finding", 10, || cluster.ctl(&["doctor"]).1.contains("CRITICAL  standby name of postgres-1"));
    assert_eq!(cluster.nodes[0].log().matches("does not belong to that member").count(), 1, "{}", cluster.logs());

    cluster.nodes[far].stop();
    cluster.wait("its return", 30, || is_synchronous(&cluster));
}
