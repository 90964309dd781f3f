//! What etcd's own monitoring sees of a member, and what `patronictl doctor` sees of etcd.

use crate::dcs_conformance::bench::{TIME_LIMIT, data, soon};
use crate::dcs_conformance::etcd::{Server, settings, store};
use patroni::clock::Clock;
use patroni::dcs::connect;
use patroni::net::{HttpClient, HttpOptions, HttpRequest};
use serde_json::{Value, json};
use std::time::Duration;

/// The number of closed keep-alive streams: with status OK, and in total.
async fn ended_keep_alives(server: &Server) -> (u32, u32) {
    let url = format!("http://{}/metrics", server.host());
    let request = HttpRequest { method: "GET".parse().unwrap(), url: &url, body: None, timeout: TIME_LIMIT };
    let page = HttpClient::new(HttpOptions::default()).send(request).await.unwrap().text();
    let count = |code: &str| {
        let lines = page.lines().filter(|line| line.starts_with("grpc_server_handled_total{"));
        let lines = lines.filter(|line| line.contains(r#"grpc_method="LeaseKeepAlive""#) && line.contains(code));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u32>().unwrap()).sum()
    };
    (count(r#"grpc_code="OK""#), count(""))
}

#[apply(system_test)]
async fn etcd_counts_keep_alives_as_successful() {
    let server = Server::start(&[]).await;
    let dcs = connect(&settings("demo", "a", store(&[server.host()])), Clock::system()).unwrap();
    dcs.acquire_leader(TIME_LIMIT).await.unwrap();
    for _ in 0..5 {
        dcs.renew_leader(TIME_LIMIT).await.unwrap();
    }
    soon(async {
        while ended_keep_alives(&server).await.1 < 5 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    let (ok, all) = ended_keep_alives(&server).await;
    assert_eq!(ok, all);
}

#[apply(system_test)]
async fn the_doctor_finds_that_etcd_is_out_of_space() {
    let server = Server::start(&["--quota-backend-bytes=1000000"]).await;
    let mut settings = settings("demo", "a", store(&[server.host()]));
    settings.global.ttl = Duration::from_secs(300);
    // etcd stands in for the member's REST API, and responds with 404.
    let member = data(&format!("http://{}/patroni", server.host()));
    connect(&settings, Clock::system()).unwrap().touch_member(&member, TIME_LIMIT).await.unwrap();
    let home = tempfile::tempdir().unwrap();
    let finding = || {
        let mut doctor = std::process::Command::new(env!("CARGO_BIN_EXE_patronictl"));
        doctor.args(["doctor", "demo", "-f", "json"]).env_clear().env("HOME", home.path());
        let output =
            doctor.env("PATRONI_CONFIGURATION", json!({"etcd3": {"host": server.host()}}).to_string()).output();
        let report: Value = serde_json::from_slice(&output.unwrap().stdout).unwrap();
        report["checks"].as_array().unwrap().iter().find(|found| found["check"] == "store writes").unwrap().clone()
    };
    assert_eq!(finding()["grade"], "ok");
    let mut client = server.client().await;
    soon(async { while client.put("/junk", vec![b'x'; 300_000], None).await.is_ok() {} }).await;
    let found = finding();
    assert!(found["grade"] == "critical" && found["text"].as_str().unwrap().contains("space exceeded"), "{found}");
}
