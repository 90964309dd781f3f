//! Validation produces a report for any input.

use super::*;
use proptest::prelude::*;

fn values() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<i64>().prop_map(|n| json!(n)),
        any::<f64>().prop_map(|n| json!(n)),
        "[ -~é\n]{0,12}".prop_map(Value::String),
        "(\\*|127.0.0.1|here|\\[::1\\]|,|:|-?[0-9]{1,7}| ){0,5}".prop_map(Value::String),
    ];
    leaf.prop_recursive(3, 24, 5, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::Array),
            prop::collection::vec((keys(), inner), 0..5)
                .prop_map(|entries| Value::Object(entries.into_iter().collect::<Map<_, _>>())),
        ]
    })
}

/// Mostly known keys, so that the values reach the checks.
fn keys() -> impl Strategy<Value = String> {
    prop_oneof![
        prop::sample::select(vec![
            "name",
            "restapi",
            "listen",
            "connect_address",
            "bootstrap",
            "dcs",
            "initdb",
            "etcd3",
            "host",
            "hosts",
            "raft",
            "partner_addrs",
            "bind_addr",
            "kubernetes",
            "pod_ip",
            "ports",
            "postgresql",
            "data_dir",
            "bin_dir",
            "bin_name",
            "postgres",
            "parameters",
            "authentication",
            "superuser",
            "tags",
            "nosync",
            "sync_priority",
            "log",
            "format",
            "mode",
            "watchdog",
            "thread_stack_size",
            "ttl",
            "standby_cluster",
            "port",
            "namespace",
        ])
        .prop_map(str::to_owned),
        "[ -~é\n]{0,8}",
    ]
}

/// Validates the valid configuration with these entries replaced.
fn check_report(entries: Vec<(String, Value)>) {
    let mut tree = good().as_object().unwrap().clone();
    tree.extend(entries);
    // A null removes its key, as it does in Patroni.
    let is_named = !tree["name"].is_null();
    let environment = vec![("PATRONI_CONFIGURATION".to_owned(), yaml::dump(&Value::Object(tree), false))];
    let report = validate(None, environment, &Machine::default(), false, crate::dcs::STORES).unwrap();
    assert_eq!(report.printed.lines().any(|line| line.starts_with("name:")), is_named, "{}", report.printed);
}

#[test]
fn a_name_that_is_null_is_not_printed() {
    check_report(vec![("name".to_owned(), Value::Null), ("postgresql".to_owned(), Value::Null)]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn no_tree_makes_it_panic(entries in prop::collection::vec((keys(), values()), 0..8)) {
        check_report(entries);
    }

    #[test]
    fn no_text_makes_it_panic(text in "[ -~é\t\n]{0,60}|(a|:|- |\n|  |[{}\\[\\],&*'\"|>#!]){0,40}") {
        let environment = vec![("PATRONI_CONFIGURATION".to_owned(), text)];
        if let Err(error) = validate(None, environment, &Machine::default(), false, crate::dcs::STORES) {
            prop_assert!(!error.to_string().is_empty());
        }
    }
}
