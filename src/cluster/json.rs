//! JSON as Python's `json.dumps(value, separators=(',', ':'))` writes it, and reading that survives odd types.

use crate::config::loose::parse_int;
use crate::types::Lsn;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_json::ser::{CharEscape, Formatter};
use std::borrow::Cow;
use std::io::{self, Write};

/// Without blanks, and with everything outside printable ASCII escaped: byte for byte what Python members write.
#[must_use]
pub fn compact(value: &Value) -> String {
    let mut text = Vec::new();
    match value.serialize(&mut serde_json::Serializer::with_formatter(&mut text, AsciiOnly)) {
        Ok(()) => String::from_utf8_lossy(&text).into_owned(),
        // Writing a value into memory does not fail; its plain form is right in any case.
        Err(_) => value.to_string(),
    }
}

/// Writes an object field by field, as [`compact`] would. Member keys and `status` change in every cycle of a busy cluster.
pub(super) struct ObjectWriter(Vec<u8>);

impl ObjectWriter {
    pub(super) fn new() -> Self {
        let mut text = Vec::with_capacity(256);
        text.push(b'{');
        Self(text)
    }

    /// Leaves out a value that is absent or has no JSON form. `name` must need no escapes.
    pub(super) fn field(&mut self, name: &str, value: Option<&impl Serialize>) {
        let (Some(value), start) = (value, self.0.len()) else { return };
        for part in [if start > 1 { ",\"" } else { "\"" }, name, "\":"] {
            self.0.extend_from_slice(part.as_bytes());
        }
        if value.serialize(&mut serde_json::Serializer::with_formatter(&mut self.0, AsciiOnly)).is_err() {
            self.0.truncate(start);
        }
    }

    pub(super) fn finish(mut self) -> String {
        self.0.push(b'}');
        // It is all ASCII.
        String::from_utf8(self.0).unwrap_or_default()
    }
}

/// The fields of a small object. Cheaper than a [`Value`], which copies and hashes every name.
pub(super) struct Fields<'a>(Vec<(Name<'a>, Value)>);

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> Fields<'a> {
    /// `None`: it is no object.
    pub(super) fn parse(text: &'a [u8]) -> Option<Self> {
        let mut reader = serde_json::Deserializer::from_slice(text);
        let fields = reader.deserialize_map(Self(Vec::with_capacity(16))).ok()?;
        reader.end().ok().map(|()| fields)
    }

    /// Of a name that is there twice the last value counts, as in Python.
    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        self.0.iter().rfind(|(known, _)| known.0 == name).map(|(_, value)| value)
    }
}

impl<'a> Visitor<'a> for Fields<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

struct AsciiOnly;

impl Formatter for AsciiOnly {
    fn write_string_fragment<W: ?Sized + Write>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        if fragment.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
            return writer.write_all(fragment.as_bytes());
        }
        for c in fragment.chars() {
            if (' '..='~').contains(&c) {
                writer.write_all(&[c as u8])?;
            } else {
                let mut units = [0; 2];
                for unit in c.encode_utf16(&mut units) {
                    write!(writer, "\\u{unit:04x}")?;
                }
            }
        }
        Ok(())
    }

    fn write_char_escape<W: ?Sized + Write>(&mut self, writer: &mut W, escape: CharEscape) -> io::Result<()> {
        match escape {
            CharEscape::Quote => writer.write_all(b"\\\""),
            CharEscape::ReverseSolidus => writer.write_all(b"\\\\"),
            CharEscape::Solidus => writer.write_all(b"/"),
            CharEscape::Backspace => writer.write_all(b"\\b"),
            CharEscape::FormFeed => writer.write_all(b"\\f"),
            CharEscape::LineFeed => writer.write_all(b"\\n"),
            CharEscape::CarriageReturn => writer.write_all(b"\\r"),
            CharEscape::Tab => writer.write_all(b"\\t"),
            CharEscape::AsciiControl(byte) => write!(writer, "\\u{byte:04x}"),
        }
    }
}

/// A text that is not empty.
pub(super) fn text(value: Option<&Value>) -> Option<String> {
    value.and_then(Value::as_str).filter(|s| !s.is_empty()).map(str::to_owned)
}

/// A whole number, also when it was written as text or as a fraction. `None` for anything else.
pub(super) fn integer(value: Option<&Value>) -> Option<i64> {
    match value? {
        // Positions are too large for a detour over f64.
        Value::Number(number) if number.is_i64() => number.as_i64(),
        other => parse_int(other, None),
    }
}

/// A position in the log, in any spelling of a whole number. `None` for anything else.
pub(super) fn position(value: Option<&Value>) -> Option<Lsn> {
    // The upper half of all positions is beyond i64.
    value?.as_u64().or_else(|| integer(value).and_then(|n| u64::try_from(n).ok())).map(Lsn)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn text_is_escaped_as_python_does() {
        let value = json!({"b": "é😀\u{7f}\"\\/\n\u{1}", "a": [1, null, true, 0.5]});
        assert_eq!(compact(&value), r#"{"b":"\u00e9\ud83d\ude00\u007f\"\\/\n\u0001","a":[1,null,true,0.5]}"#);
    }

    #[test]
    fn numbers_are_found_in_loose_spellings() {
        for (value, number) in [
            (json!(5), Some(5)),
            (json!("5"), Some(5)),
            (json!(" -1 "), Some(-1)),
            (json!("0x10"), Some(16)),
            (json!(2.0), Some(2)),
            (json!("1.0"), Some(1)),
            (json!(true), None),
            (json!("x"), None),
            (json!(""), None),
            (json!("inf"), None),
            (json!("9999999999999999999999"), None),
            (json!([]), None),
        ] {
            assert_eq!(integer(Some(&value)), number, "{value}");
        }
    }

    #[test]
    fn positions_are_read_whole() {
        for (value, lsn) in [
            (json!(u64::MAX), Some(Lsn(u64::MAX))),
            (json!(i64::MAX), Some(Lsn(9_223_372_036_854_775_807))),
            (json!("5"), Some(Lsn(5))),
            (json!(-1), None),
            (json!("x"), None),
        ] {
            assert_eq!(position(Some(&value)), lsn, "{value}");
        }
    }

    #[test]
    fn fields_are_those_of_a_value() {
        for text in
            [r#"{"a":1,"a":[2]}"#, r#" {"\u0061":{"b":null}} "#, "{}", r#"{"a":1} x"#, r#"{"a":"#, "[1]", "1", ""]
        {
            let value = serde_json::from_str::<Value>(text).ok().filter(Value::is_object);
            let found = Fields::parse(text.as_bytes()).map(|fields| fields.get("a").cloned());
            assert_eq!(found, value.map(|value| value.get("a").cloned()), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn fields_are_written_as_a_value_is(a: Option<String>, b: Option<u64>) {
            let mut writer = ObjectWriter::new();
            writer.field("a", a.as_ref());
            writer.field("b", b.as_ref());
            let mut value = json!({ "a": a, "b": b });
            value.as_object_mut().unwrap().retain(|_, value| !value.is_null());
            proptest::prop_assert_eq!(writer.finish(), compact(&value));
        }

        #[test]
        fn what_is_printed_is_ascii_and_reads_the_same(text in ".*") {
            let value = json!({ "k": text });
            let printed = compact(&value);
            proptest::prop_assert!(printed.is_ascii());
            proptest::prop_assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), value);
        }
    }
}
