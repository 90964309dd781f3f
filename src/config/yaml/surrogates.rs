//! JSON escapes a character above U+FFFF as a pair of surrogates, which the YAML parser refuses.

use regex_lite::{Captures, Regex};

/// Replaces each pair in a JSON document with its character. `None`: there is no pair, or the document is not JSON. In
/// other YAML a backslash is an escape only within double quotes.
pub(super) fn join(text: &str) -> Option<String> {
    if !text.contains(r"\ud") && !text.contains(r"\uD") {
        return None;
    }
    serde_json::from_str::<serde::de::IgnoredAny>(text.trim_start_matches('\u{feff}')).ok()?;
    // The first alternative skips an escaped backslash.
    let escape = Regex::new(r"(?i)\\\\|(\\ud[89ab]..\\ud[c-f]..)").ok()?;
    let replace = |found: &Captures<'_>| {
        let character = found.get(1).and_then(|pair| serde_json::from_str(&format!("\"{}\"", pair.as_str())).ok());
        character.unwrap_or_else(|| r"\\".to_owned())
    };
    Some(escape.replace_all(text, replace).into_owned())
}

#[cfg(test)]
mod tests {
    use super::super::load;
    use serde_json::json;

    #[test]
    fn a_pair_in_json_is_one_character() {
        let text = r#"{"a": "\ud83d\ude00 \\\uD83D\uDE00", "b": "\\ud83d\\ude00"}"#;
        for start in ["", "\u{feff}"] {
            assert_eq!(load(&format!("{start}{text}"), ""), Ok(json!({"a": "😀 \\😀", "b": r"\ud83d\ude00"})));
        }
        assert_eq!(load(r"a: '\ud83d\ude00'", ""), Ok(json!({"a": r"\ud83d\ude00"})));
        assert!(load(r#"{"a": "\ud83d"}"#, "").is_err());
    }
}
