//! Patroni's lenient value formats (`on`, `'1'`, `10s`, `16MB`), as functions and as serde types.

use super::python;
use crate::types::quantity;
use serde::de::{Deserialize, Deserializer, Error};
use serde_json::Value;
use std::time::Duration;

/// [`quantity::parse_bool`] of a string, number or boolean.
#[must_use]
pub fn parse_bool(value: &Value) -> Option<bool> {
    quantity::parse_bool(&python::text(value))
}

/// [`quantity::parse_int`] of a string or number.
#[must_use]
pub fn parse_int(value: &Value, base_unit: Option<&str>) -> Option<i64> {
    quantity::parse_int(&python::text(value), base_unit)
}

/// [`quantity::parse_real`] of a string or number.
#[must_use]
pub fn parse_real(value: &Value, base_unit: Option<&str>) -> Option<f64> {
    quantity::parse_real(&python::text(value), base_unit)
}

macro_rules! loose_type {
    ($(#[$doc:meta])* $name:ident($inner:ty), $wanted:literal, $parse:expr) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $name(pub $inner);

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let value = Value::deserialize(deserializer)?;
                let parse: fn(&Value) -> Option<$inner> = $parse;
                parse(&value).map(Self).ok_or_else(|| {
                    D::Error::custom(format!("{} is not {}", python::repr(&value), $wanted))
                })
            }
        }
    };
}

loose_type!(
    /// A boolean in any of Patroni's spellings.
    Flag(bool),
    "a boolean (on, off, true, false, yes, no, 1, 0)",
    parse_bool
);
loose_type!(
    /// An integer.
    Count(i64),
    "an integer",
    |value| parse_int(value, None)
);
loose_type!(
    /// A number of bytes, with units B, kB, MB, GB, TB.
    Bytes(i64),
    "a number of bytes",
    |value| parse_int(value, Some("B"))
);
loose_type!(
    /// A non-negative duration: seconds, or with units us, ms, s, min, h, d.
    Seconds(Duration),
    "a time in seconds",
    |value| parse_real(value, Some("s")).and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
);
loose_type!(
    /// A string; numbers are converted.
    Text(String),
    "a string",
    |value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) => Some(python::text(value)),
        _ => None,
    }
);
loose_type!(
    /// A list of strings, or the lines of one string.
    Lines(Vec<String>),
    "a list of strings",
    |value| match value {
        Value::Array(items) => items
            .iter()
            .map(|item| (!item.is_object() && !item.is_array() && !item.is_null()).then(|| python::text(item)))
            .collect(),
        Value::String(text) => Some(text.lines().map(str::to_owned).collect()),
        _ => None,
    }
);
loose_type!(
    /// A list, or a comma-separated string.
    Words(Vec<String>),
    "a list of strings",
    |value| match value {
        Value::Array(items) => items
            .iter()
            .map(|item| (!item.is_object() && !item.is_array() && !item.is_null()).then(|| python::text(item)))
            .collect(),
        Value::String(text) => {
            Some(text.split(',').map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect())
        }
        _ => None,
    }
);

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn booleans_have_many_spellings() {
        for value in [json!(true), json!("ON"), json!("Yes"), json!(1), json!("1"), json!("true")] {
            assert_eq!(parse_bool(&value), Some(true), "{value}");
        }
        for value in [json!(false), json!("off"), json!("NO"), json!(0), json!("0")] {
            assert_eq!(parse_bool(&value), Some(false), "{value}");
        }
        for value in [json!(null), json!("y"), json!(2), json!(1.0), json!("")] {
            assert_eq!(parse_bool(&value), None, "{value}");
        }
    }

    #[test]
    fn only_texts_and_numbers_are_numbers() {
        assert_eq!(parse_int(&json!(50), None), Some(50));
        assert_eq!(parse_int(&json!("1MB"), Some("kB")), Some(1024));
        assert_eq!(parse_int(&json!(true), None), None);
        assert_eq!(parse_int(&json!([1]), None), None);
        assert_eq!(parse_real(&json!(0.5), None), Some(0.5));
        assert_eq!(parse_real(&json!("x"), None), None);
    }

    #[test]
    fn loose_types_say_what_they_want() {
        let seconds = |value: Value| serde_json::from_value::<Seconds>(value).map(|s| s.0);
        assert_eq!(seconds(json!("2min")).unwrap(), Duration::from_secs(120));
        assert_eq!(seconds(json!("500ms")).unwrap(), Duration::from_millis(500));
        assert_eq!(seconds(json!(-1)).unwrap_err().to_string(), "-1 is not a time in seconds");
        assert_eq!(serde_json::from_value::<Words>(json!("a, b,,c")).unwrap().0, ["a", "b", "c"]);
        assert_eq!(serde_json::from_value::<Words>(json!(["a", 1])).unwrap().0, ["a", "1"]);
        assert!(serde_json::from_value::<Words>(json!([{}])).is_err());
        assert_eq!(serde_json::from_value::<Bytes>(json!("1MB")).unwrap().0, 1_048_576);
        assert!(serde_json::from_value::<Flag>(json!("maybe")).is_err());
    }
}
