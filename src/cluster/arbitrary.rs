//! JSON for property tests: the real keys of a DCS value, with values of the right and of wrong types.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::Value;

/// Words that some field accepts.
const WORDS: &[&str] =
    &["", "a", "a, B,,c", "7", "-1", "0x10", "running", "primary", "master", "armed", "diverged", "::1"];
const INNER_KEYS: &[&str] = &["host", "port", "schedule", "nofailover", "old_value", "new_value"];

pub fn scalar() -> BoxedStrategy<Value> {
    prop_oneof![
        1 => any::<Option<bool>>().prop_map(Value::from),
        3 => (-1..9).prop_map(Value::from),
        1 => any::<u64>().prop_map(Value::from),
        1 => select(&[0.5, 2.0, -1e10][..]).prop_map(Value::from),
        4 => select(WORDS).prop_map(Value::from),
        1 => ".{0,8}".prop_map(Value::from),
    ]
    .boxed()
}

pub fn value() -> BoxedStrategy<Value> {
    prop_oneof![6 => scalar(), 1 => vec(scalar(), 0..3).prop_map(Value::from), 2 => object(INNER_KEYS, scalar())]
        .boxed()
}

/// An object with most of these keys.
pub fn object(keys: &'static [&'static str], values: BoxedStrategy<Value>) -> BoxedStrategy<Value> {
    vec((select(keys), values), 0..keys.len() * 3).prop_map(Value::from_iter).boxed()
}
