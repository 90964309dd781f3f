//! Every request body is either parsed or rejected.

use super::bodies::{Action, SwitchoverRequest, reinitialization, restart};
use crate::cluster::PeerStatus;
use crate::config::{self, DynamicConfig};
use crate::ha::Request;
use crate::reports::FailsafeCall;
use crate::types::Wall;
use proptest::prelude::*;
use serde_json::{Map, Value, json};

fn values() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<u64>().prop_map(|n| json!(n)),
        any::<i64>().prop_map(|n| json!(n)),
        any::<f64>().prop_map(|n| json!(n)),
        ".{0,8}".prop_map(Value::String),
        "(primary|replica|on|off|[0-9]{1,20}(ms|s|min|d)?|[0-9]{1,2}(\\.[0-9]{1,2}){1,2})".prop_map(Value::String),
        "[0-9]{4}-[01][0-9]-[0-3][0-9]T[0-2][0-9]:[0-5][0-9](Z|[+-][0-9]{2}:[0-9]{2})?".prop_map(Value::String),
    ];
    leaf.prop_recursive(2, 12, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::Array),
            bodies_of(inner).prop_map(Value::Object),
        ]
    })
}

/// Objects with keys that some endpoint uses, and with unknown keys.
fn bodies_of(values: impl Strategy<Value = Value>) -> impl Strategy<Value = Map<String, Value>> {
    const KEYS: [&str; 28] = [
        "leader",
        "candidate",
        "member",
        "scheduled_at",
        "schedule",
        "role",
        "postgres_version",
        "timeout",
        "restart_pending",
        "force",
        "from_leader",
        "from-leader",
        "name",
        "conn_url",
        "api_url",
        "slots",
        "ttl",
        "wal",
        "xlog",
        "location",
        "timeline",
        "tags",
        "loop_wait",
        "retry_timeout",
        "postgresql",
        "parameters",
        "standby_cluster",
        "synchronous_mode",
    ];
    let key = prop_oneof![4 => prop::sample::select(&KEYS[..]).prop_map(str::to_owned), 1 => ".{0,4}"];
    prop::collection::vec((key, values), 0..5).prop_map(|entries| entries.into_iter().collect())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn a_wish_is_checked_or_refused(body in bodies_of(values()), failover: bool, paused: bool) {
        let action = if failover { Action::Failover } else { Action::Switchover };
        if let Err((code, text)) = SwitchoverRequest::read(&body).check(action, paused, Wall::UNIX_EPOCH) {
            prop_assert!(matches!(code, 400 | 422) && !text.is_empty());
        }
    }

    #[test]
    fn a_restart_is_asked_for_or_refused(body in bodies_of(values())) {
        match restart(body.clone(), Wall::UNIX_EPOCH) {
            // The body of a scheduled restart is parsed again when it is due.
            Ok(Request::Restart { body: noted, filter, timeout, .. }) => {
                prop_assert!(noted.keys().eq(body.keys()));
                let again = restart(noted, Wall::UNIX_EPOCH);
                let same = matches!(again, Ok(Request::Restart { filter: f, timeout: t, .. }) if f == filter && t == timeout);
                prop_assert!(same);
            }
            Ok(other) => prop_assert!(false, "{:?}", other),
            Err((code, text)) => prop_assert!(matches!(code, 400 | 422) && !text.is_empty()),
        }
    }

    #[test]
    fn other_bodies_break_nothing(body in bodies_of(values())) {
        let is_reinitialization = matches!(reinitialization(&body), Request::Reinitialize { .. });
        prop_assert!(is_reinitialization);
        if let Ok(call) = FailsafeCall::parse(&body) {
            let again = call.to_json();
            prop_assert_eq!(FailsafeCall::parse(again.as_object().unwrap()), Ok(call));
        }
        let mut of_kind = body.clone();
        of_kind.insert("kind".to_owned(), "restart".into());
        prop_assert!(super::bodies::operation(&of_kind).err().is_none_or(|reason| !reason.is_empty()));
        let _ = PeerStatus::parse("a", Value::Object(body).to_string().as_bytes(), Wall::UNIX_EPOCH);
    }

    #[test]
    fn a_patch_that_is_in_force_changes_nothing(before in bodies_of(values()), patch in bodies_of(values())) {
        let mut after = before;
        config::patch(&mut after, &patch);
        prop_assert!(!config::patch(&mut after, &patch));
        let _ = DynamicConfig::of_dynamic(&after);
    }
}
