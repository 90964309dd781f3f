//! Splits configured commands like Python's `shlex.split`, which existing configurations rely on.

/// The words of a command. `None`: an unclosed quote or a trailing backslash.
///
/// Unlike in a shell, `#` does not start a comment, and a backslash in double quotes is literal unless a backslash or a
/// double quote follows.
#[must_use]
pub fn split(text: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        match char {
            ' ' | '\t' | '\r' | '\n' => words.extend(word.take()),
            '\\' => word.get_or_insert_default().push(chars.next()?),
            '\'' | '"' => quoted(char, &mut chars, word.get_or_insert_default())?,
            _ => word.get_or_insert_default().push(char),
        }
    }
    words.extend(word);
    Some(words)
}

/// Consumes the input up to the closing quote.
fn quoted(quote: char, chars: &mut std::str::Chars<'_>, word: &mut String) -> Option<()> {
    loop {
        match chars.next()? {
            char if char == quote => return Some(()),
            '\\' if quote == '"' => {
                let next = chars.next()?;
                if !['\\', '"'].contains(&next) {
                    word.push('\\');
                }
                word.push(next);
            }
            char => word.push(char),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_split_as_python_does() {
        for (text, words) in [
            ("/x.sh --label #7 --fast", &["/x.sh", "--label", "#7", "--fast"][..]),
            (r#"bash -c "echo \$VAR \"a\" \\ \`b\`""#, &["bash", "-c", r#"echo \$VAR "a" \ \`b\`"#]),
            (r"a\ b 'c \d'e  '' f\\g", &["a b", r"c \de", "", r"f\g"]),
            ("a\r\nb\tc", &["a", "b", "c"]),
            (" ", &[]),
            ("", &[]),
        ] {
            assert_eq!(split(text).unwrap(), words, "{text}");
        }
        for open in ["'a", "\"a", "a\\", "\"a\\", r#""a\""#] {
            assert_eq!(split(open), None, "{open}");
        }
    }
}
