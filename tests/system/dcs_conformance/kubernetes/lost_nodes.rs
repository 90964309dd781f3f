//! Members whose pods outlive them.

use super::side::{SCOPE, lead, on_mock, until};
use crate::dcs_conformance::bench::{TIME_LIMIT, conflict};
use patroni::cluster::MemberData;
use serde_json::{Value, json};
use std::net::TcpListener;
use std::time::Duration;

#[apply(system_test)]
#[needs(KubernetesMock)]
fn only_a_member_that_is_unready_and_unreachable_expires() {
    on_mock(async |bench| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (open, closed) = (listener.local_addr().unwrap().port(), crate::common::ports::free_ports(1)[0]);
        let data = |port| MemberData { api_url: Some(format!("http://127.0.0.1:{port}/")), ..MemberData::default() };
        let mut others = Vec::new();
        for (name, ready, port) in [("b", "False", closed), ("c", "False", open), ("d", "True", closed)] {
            let dcs = bench.member(name, false).await;
            dcs.touch_member(&data(port), TIME_LIMIT).await.unwrap();
            let status = json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}});
            bench.change("PATCH", &format!("pods/{name}"), status).await;
            others.push(dcs);
        }
        let a = bench.member("a", false).await;
        a.set_ttl(Duration::from_secs(1));
        lead(&*a).await;
        let members = async || {
            a.renew_leader(TIME_LIMIT).await.unwrap();
            others[0].load_now(TIME_LIMIT).await.unwrap().members.iter().map(|it| it.name.as_str()).collect::<String>()
        };
        until("acd".to_owned(), &members).await;
        others[0].touch_member(&data(closed), TIME_LIMIT).await.unwrap();
        assert_eq!(members().await, "abcd");
    });
}

#[apply(system_test)]
#[needs(KubernetesMock)]
fn the_leader_removes_the_label_of_its_predecessor() {
    on_mock(async |bench| {
        let (a, b) = (bench.member("a", false).await, bench.member("b", false).await);
        let role = async || bench.object(SCOPE, "pods/a").await.unwrap()["metadata"]["labels"]["role"].take();
        lead(&*a).await;
        a.touch_member(&MemberData::default(), TIME_LIMIT).await.unwrap();
        assert_eq!(role().await, "primary");
        bench.depose().await;
        lead(&*b).await;
        until(Value::Null, role).await;
    });
}

/// `simulation/pods.rs` shows why the record must change.
#[apply(system_test)]
#[needs(KubernetesMock)]
fn the_failsafe_map_changes_only_together_with_the_lock_record() {
    on_mock(async |bench| {
        let (a, b) = (bench.member("a", false).await, bench.member("b", false).await);
        let map = |name: &str| [(name.to_owned(), Value::from("url"))].into_iter().collect();
        let lock = async || bench.object(SCOPE, "endpoints/db").await.unwrap()["metadata"]["annotations"].take();
        lead(&*a).await;
        let before = lock().await;
        a.write_failsafe(&map("a"), TIME_LIMIT).await.unwrap();
        assert_ne!(lock().await["renewTime"], before["renewTime"]);
        bench.depose().await;
        lead(&*b).await;
        a.load_now(TIME_LIMIT).await.unwrap();
        conflict(a.write_failsafe(&map("c"), TIME_LIMIT).await);
    });
}
