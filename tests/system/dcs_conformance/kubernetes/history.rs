//! The history shares the 256 KiB of one object's annotations with the configuration.

use super::{KubernetesBench, on_api_server};
use crate::dcs_conformance::bench::{Bench, TIME_LIMIT};
use patroni::cluster::{History, HistoryLine};
use patroni::types::{Lsn, Timeline};
use serde_json::json;

/// Each line takes about 250 bytes.
fn history(lines: u32) -> History {
    let line = |n| HistoryLine {
        timeline: Timeline(n),
        lsn: Lsn(1),
        reason: "x".repeat(240),
        timestamp: None,
        new_leader: None,
    };
    History { lines: (1..=lines).map(line).collect() }
}

#[apply(system_test)]
fn a_long_history_leaves_space_for_the_configuration() {
    on_api_server(async {
        let bench = KubernetesBench::new(false).await;
        bench.make_namespace("long").await;
        let ctl = bench.without_session("long");
        let config = |bytes: usize| json!({"padding": "x".repeat(bytes)}).as_object().cloned().unwrap();
        let kept = async |last: u32| {
            let lines = ctl.load(TIME_LIMIT).await.unwrap().history.clone().unwrap().lines.clone();
            assert!(history(last).lines.ends_with(&lines));
            lines.len()
        };
        // As Patroni leaves it.
        bench.put("/service/long/history", &history(1000).to_json()).await;
        assert_eq!(kept(1000).await, 1000);
        ctl.write_config(&config(20_000), None, TIME_LIMIT).await.unwrap();
        assert!((500..530).contains(&kept(1000).await));
        ctl.write_history(&history(2000), TIME_LIMIT).await.unwrap();
        assert!((500..530).contains(&kept(2000).await));
        let version = ctl.load(TIME_LIMIT).await.unwrap().config.as_ref().unwrap().revision;
        ctl.write_config(&config(200_000), Some(version), TIME_LIMIT).await.unwrap();
        assert!((230..250).contains(&kept(2000).await));
    });
}
