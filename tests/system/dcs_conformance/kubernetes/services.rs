//! How members that use Endpoints maintain the Kubernetes services.

use super::{KubernetesBench, on_api_server};
use crate::dcs_conformance::bench::{Bench, TIME_LIMIT, data};
use patroni::clock::Clock;
use patroni::config::Store;
use serde_json::{Value, json};

#[apply(system_test)]
fn the_endpoints_lead_to_the_leader() {
    on_api_server(async {
        let (bench, scope) = (KubernetesBench::new(true).await, "subsets");
        bench.make_namespace(scope).await;
        let ports = json!([{"name": "postgresql", "port": 6432, "protocol": "TCP"}]);
        for (name, ip) in [("a", "10.0.0.1"), ("b", "10.0.0.2")] {
            bench.put(&format!("/service/{scope}/members/{name}"), "{}").await;
            let section = json!({
                "labels": {"application": "patroni"}, "use_endpoints": true, "pod_ip": ip, "ports": ports,
                "namespace": bench.namespace(scope),
            });
            let mut settings = bench.settings(scope, name);
            settings.store = Store::new("kubernetes", section.as_object().cloned().unwrap());
            let dcs = patroni::dcs::connect(&settings, Clock::system()).unwrap();
            dcs.load(TIME_LIMIT).await.unwrap();
            dcs.acquire_leader(TIME_LIMIT).await.unwrap();
            dcs.renew_leader(TIME_LIMIT).await.unwrap();
            let subsets = async || bench.object(scope, "endpoints/subsets").await.unwrap()["subsets"].clone();
            let held = subsets().await;
            let reference = &held[0]["addresses"][0]["targetRef"];
            assert_eq!(held, json!([{"addresses": [{"ip": ip, "targetRef": reference}], "ports": ports}]));
            let pod = bench.object(scope, &format!("pods/{name}")).await.unwrap();
            assert_eq!((&reference["name"], &reference["uid"]), (&json!(name), &pod["metadata"]["uid"]));
            dcs.release_leader(TIME_LIMIT).await.unwrap();
            assert_eq!(subsets().await, Value::Null);
        }
    });
}

#[apply(system_test)]
fn a_headless_service_keeps_the_endpoints_of_the_configuration() {
    on_api_server(async {
        for use_endpoints in [true, false] {
            let bench = KubernetesBench::new(use_endpoints).await;
            bench.make_namespace("kept").await;
            // The second member finds that it already exists.
            for name in ["a", "b"] {
                bench.session("kept", name, TIME_LIMIT).touch_member(&data("x"), TIME_LIMIT).await.unwrap();
                let service = bench.object("kept", "services/kept-config").await;
                let spec = service.map(|service| json!([service["spec"]["clusterIP"], service["spec"]["selector"]]));
                assert_eq!(spec, use_endpoints.then(|| json!(["None", null])));
            }
        }
    });
}
