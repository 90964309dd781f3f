//! Separates the code of a client's statement from its data.

use super::frames::take;
use super::sql::{is_in_name, is_in_word};
use std::collections::BTreeSet;

#[derive(Default)]
pub struct Code {
    /// Without comments, and without the content of strings that cannot be the name of a setting.
    pub text: Vec<u8>,
    /// The words before a parenthesis, in lower case.
    pub calls: BTreeSet<Vec<u8>>,
}

/// `None` if the strings are code too, as in DO and CREATE FUNCTION, or if one does not end.
pub fn of(mut rest: &[u8]) -> Option<Code> {
    let (mut code, mut last) = (Code::default(), b";".to_vec());
    loop {
        let space = space_length(rest)?;
        take(&mut rest, space);
        code.text.extend((space > 0).then_some(b' '));
        let Some(first) = rest.first().copied() else { return Some(code) };
        let tag = dollar_tag(rest);
        let length = match (first, tag) {
            (_, Some(tag)) => 2 * tag.len() + rest.get(tag.len()..)?.windows(tag.len()).position(|it| it == tag)?,
            (b'"', _) => quoted_length(rest, false)?,
            // The continuation of an escape string, after a quote or on the next line, is one too.
            (b'\'', _) => quoted_length(rest, last == b"e'" || last == b"e" && space == 0)?,
            _ if is_in_word(first) => rest.iter().take_while(|byte| is_in_word(**byte) || **byte == b'$').count(),
            _ => 1,
        };
        let token = take(&mut rest, length);
        if first == b'\'' || tag.is_some() {
            code.text.extend(placeholder(token));
            last = if last == b"e'" || last == b"e" && space == 0 { b"e'".to_vec() } else { Vec::new() };
            continue;
        }
        code.text.extend(token);
        let before = std::mem::replace(&mut last, token.to_ascii_lowercase());
        match (before.as_slice(), last.as_slice()) {
            (b";", b"do") | (b"create" | b"replace", b"function" | b"procedure") => return None,
            ([b'"', name @ .., b'"'] | name, b"(") => drop(code.calls.insert(name.to_vec())),
            _ => {}
        }
    }
}

fn placeholder(string: &[u8]) -> &[u8] {
    match string {
        [b'\'', name @ .., b'\''] if name.iter().copied().all(is_in_name) => {
            if name.contains(&b'.') || name.eq_ignore_ascii_case(b"seed") { string } else { b"'name'" }
        }
        _ => b"'?'",
    }
}

/// The length of the white space and comments at the start.
fn space_length(text: &[u8]) -> Option<usize> {
    let (mut rest, mut depth) = (text, 0_usize);
    loop {
        match rest {
            [b'/', b'*', next @ ..] => (rest, depth) = (next, depth + 1),
            [b'*', b'/', next @ ..] if depth > 0 => (rest, depth) = (next, depth - 1),
            _ if depth > 0 => rest = rest.get(1..)?,
            [b'-', b'-', ..] => rest = rest.get(rest.iter().take_while(|byte| !b"\r\n".contains(byte)).count()..)?,
            [b' ' | b'\t'..=b'\r', next @ ..] => rest = next,
            _ => return Some(text.len() - rest.len()),
        }
    }
}

/// Up to the next quote of the first byte's kind.
fn quoted_length(text: &[u8], has_escapes: bool) -> Option<usize> {
    let mut index = 1;
    while text.get(index)? != text.first()? {
        index += if has_escapes && text.get(index) == Some(&b'\\') { 2 } else { 1 };
    }
    Some(index + 1)
}

/// The length is limited, which keeps the search for the closing tag linear.
fn dollar_tag(text: &[u8]) -> Option<&[u8]> {
    let name = text.strip_prefix(b"$").filter(|name| !name.first().is_some_and(u8::is_ascii_digit))?;
    text.get(..name.iter().take(64).take_while(|byte| is_in_word(**byte)).count() + 2).filter(|tag| tag.ends_with(b"$"))
}
