//! The parsers of REST request bodies and of responses from other members.
#![no_main]

use libfuzzer_sys::fuzz_target;
use patroni::api::bodies::{Action, SwitchoverRequest, operation, reinitialization, restart};
use patroni::api::call::{Body, parse_object};
use patroni::cluster::{FailsafeCall, PeerStatus, compact_json, json_text};
use patroni::config::{self, DynamicConfig};
use patroni::types::Wall;
use serde_json::{Map, Value};

fuzz_target!(|data: &[u8]| {
    let now = Wall::UNIX_EPOCH;
    let _ = PeerStatus::parse("a", data, now);
    let Ok(body) = parse_object(data, Body::Optional) else { return };
    let requested = SwitchoverRequest::read(&body);
    for action in [Action::Switchover, Action::Failover] {
        for paused in [false, true] {
            let _ = requested.check(action, paused, now);
        }
    }
    let _ = restart(body.clone(), now);
    let _ = reinitialization(&body);
    let _ = operation(&body);
    if let Ok(call) = FailsafeCall::parse(&body) {
        let _ = call.to_json();
    }
    configure(&body);
    let value = Value::Object(body);
    for text in [compact_json(&value), json_text(&value)] {
        assert!(text.is_ascii());
        assert_eq!(serde_json::from_str::<Value>(&text).ok().as_ref(), Some(&value));
    }
});

/// Applies `PATCH /config` to the body itself and to an empty configuration.
fn configure(body: &Map<String, Value>) {
    let mut data = body.clone();
    config::patch(&mut data, body);
    assert!(!config::patch(&mut data, body), "the same patch twice changes something");
    let mut fresh = Map::new();
    config::patch(&mut fresh, body);
    let _ = config::same(&fresh, body);
    let _ = DynamicConfig::of_dynamic(&fresh);
}
