//! The syntax of `synchronous_standby_names`.

use super::NameSet;
use crate::config::settings::STRICT_PLACEHOLDER_NAME;

/// A parsed value of the parameter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listed {
    /// How many standbys a commit waits for, as written.
    pub num: usize,
    /// The names, without `*` and without the placeholder of strict mode.
    pub names: NameSet,
    /// The list contains `*`.
    pub star: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    Quoted(String),
    Star,
    Number(usize),
    Comma,
    Open,
    Close,
}

/// Parses the parameter.
///
/// # Errors
/// The syntax is invalid.
pub fn parse(text: &str) -> Result<Listed, String> {
    let bad = |why: &str| format!("Unparsable synchronous_standby_names value '{text}': {why}");
    let tokens = tokens(text).map_err(|why| bad(&why))?;
    let (num, list) = match tokens.as_slice() {
        [] => return Ok(Listed::default()),
        [Token::Word(word), Token::Number(num), Token::Open, list @ .., Token::Close] if is_method(word) => {
            (*num, list)
        }
        [Token::Number(num), Token::Open, list @ .., Token::Close] => (*num, list),
        list => (1, list),
    };
    let mut listed = Listed { num, ..Listed::default() };
    for (at, token) in list.iter().enumerate() {
        match token {
            Token::Comma if at % 2 == 1 && at + 1 < list.len() => {}
            Token::Word(name) | Token::Quoted(name) if at % 2 == 0 => listed.names.insert(name),
            Token::Star if at % 2 == 0 => listed.star = true,
            other => return Err(bad(&format!("unexpected {other:?}"))),
        }
    }
    if listed.names.len() == 1 && listed.names.contains(STRICT_PLACEHOLDER_NAME) {
        listed.names = NameSet::default();
    }
    if list.is_empty() { Err(bad("the list is empty")) } else { Ok(listed) }
}

fn is_method(word: &str) -> bool {
    word.eq_ignore_ascii_case("first") || word.eq_ignore_ascii_case("any")
}

fn tokens(text: &str) -> Result<Vec<Token>, String> {
    let mut found = Vec::new();
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        found.push(match letter {
            ' ' | '\t' | '\n' | '\r' | '\x0b' | '\x0c' => continue,
            '*' => Token::Star,
            ',' => Token::Comma,
            '(' => Token::Open,
            ')' => Token::Close,
            '"' => {
                let mut name = String::new();
                loop {
                    match letters.next() {
                        Some('"') if letters.next_if_eq(&'"').is_none() => break,
                        Some(other) => name.push(other),
                        None => return Err("unterminated quoted name".to_owned()),
                    }
                }
                Token::Quoted(name)
            }
            '0'..='9' => {
                let mut digits = String::from(letter);
                while let Some(digit) = letters.next_if(char::is_ascii_digit) {
                    digits.push(digit);
                }
                Token::Number(digits.parse().map_err(|_| format!("invalid number {digits}"))?)
            }
            _ if starts_word(letter) => {
                let mut word = String::from(letter);
                while let Some(next) = letters.next_if(|c| continues_word(*c)) {
                    word.push(next);
                }
                Token::Word(word)
            }
            other => return Err(format!("unexpected {other:?}")),
        });
    }
    Ok(found)
}

fn starts_word(letter: char) -> bool {
    letter.is_ascii_alphabetic() || letter == '_'
}

fn continues_word(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || matches!(letter, '_' | '$')
}

/// Quotes a name if the parameter's syntax requires it.
#[must_use]
pub fn quoted(name: &str) -> String {
    let plain = name.starts_with(starts_word) && name.chars().all(continues_word);
    if plain && !is_method(name) { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}
