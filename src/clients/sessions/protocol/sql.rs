//! Finds the names of custom settings in SQL, because the server shows such a setting only to one who knows its name.
//!
//! Strings and comments are searched like code: they can be function bodies or dynamic SQL. The caller removes
//! those that are data.

use super::frames::take;
use std::collections::BTreeSet;

/// How far a name may be from its keyword. The limit keeps the search linear.
const LOOKAHEAD: usize = 1024;
const LONGEST_KEYWORD: usize = "current_setting".len();

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// In lower case.
    pub names: BTreeSet<String>,
    /// The parameters, counted from 1, whose values are names of settings that it sets.
    pub parameters: BTreeSet<usize>,
    /// It may set a setting whose name is not in the text.
    pub computes_names: bool,
    /// It may run other SQL: a prepared statement, or a string.
    pub executes: bool,
    pub sets_seed: bool,
    pub calls_nextval: bool,
    pub calls_currval: bool,
}

impl Findings {
    /// Notes the name of a setting that is set. One without a dot is in `pg_settings`, except for the seed.
    pub fn add(&mut self, name: &[u8]) {
        self.sets_seed |= name.eq_ignore_ascii_case(b"seed");
        if !name.contains(&b'.') {
            return;
        }
        match str::from_utf8(name) {
            Ok(name) if name.len() <= LOOKAHEAD && name.is_ascii() && name.bytes().all(is_in_name) => {
                self.names.insert(name.to_ascii_lowercase());
            }
            _ => self.computes_names = true,
        }
    }
}

pub(super) fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

pub(super) fn is_in_name(byte: u8) -> bool {
    is_in_word(byte) || byte == b'.'
}

#[must_use]
pub fn scan(text: &[u8]) -> Findings {
    let (mut found, mut rest) = (Findings::default(), Cursor(text));
    let (mut defines, mut builds_set, mut is_in_update) = (false, false, false);
    while !rest.0.is_empty() {
        let gap = rest.run(|byte| !is_in_word(byte));
        // An escape such as \n ends a word.
        if gap.ends_with(b"\\") && matches!(rest.0, [b'n' | b'r' | b't', ..]) {
            take(&mut rest.0, 1);
        }
        is_in_update = is_in_update && !gap.contains(&b';');
        let (word, mut buffer) = (rest.run(is_in_word), [0; LONGEST_KEYWORD]);
        let Some(keyword) = buffer.get_mut(..word.len()) else { continue };
        keyword.copy_from_slice(word);
        keyword.make_ascii_lowercase();
        let mut ahead = Cursor(rest.0.get(..LOOKAHEAD).unwrap_or(rest.0));
        let may_begin_string = || gap.iter().any(|byte| b"'\"`$;/\\".contains(byte));
        match &*keyword {
            b"set" | b"reset" => {
                let (name, is_complete) = ahead.set_target();
                let is_complete = is_complete || keyword == b"reset" && !name.is_empty() && ahead.0.starts_with(b"';");
                // The line before may be a comment.
                let may_be_first = may_begin_string() || gap.contains(&b'\n');
                let is_fragment = !is_complete && (name.contains(&b'.') || may_be_first && !is_in_update);
                builds_set |= is_fragment;
                // A function may execute the result.
                found.computes_names |= is_fragment && ahead.is_spliced();
                found.computes_names |=
                    ahead.0.starts_with(b"&\"") || ahead.0.starts_with(b"$") && !name.is_empty() && !is_complete;
                // A column can have this name too.
                if name.contains(&b'.') || gap.len() + word.len() + rest.0.len() == text.len() || may_begin_string() {
                    found.add(&name);
                }
            }
            b"set_config" if ahead.opens_call() => match ahead.argument(b",") {
                Some(Argument::Literal(name)) => found.add(name),
                Some(Argument::Parameter(number)) => drop(found.parameters.insert(number)),
                None => found.computes_names = true,
            },
            b"current_setting" if ahead.opens_call() => {
                if let Some(Argument::Literal(name)) = ahead.argument(b",)") {
                    found.add(name);
                }
            }
            b"update" | b"alter" => is_in_update = may_begin_string() && ahead.0.starts_with(b" "),
            b"execute" | b"spi_exec" | b"spi_exec_query" => (found.executes, is_in_update) = (true, false),
            b"prepare" | b"function" | b"procedure" => defines = true,
            b"setseed" => found.sets_seed = true,
            b"nextval" | b"setval" => found.calls_nextval = true,
            b"currval" | b"lastval" => found.calls_currval = true,
            _ => {}
        }
        found.computes_names |= ahead.0.is_empty() && rest.0.len() > LOOKAHEAD;
    }
    let has_inner_parameters = (defines || found.executes) && !found.parameters.is_empty();
    found.computes_names |= has_inner_parameters || builds_set && found.executes;
    found
}

/// Whether the text is one PREPARE command. The server stores the entire query string, with the commands around it.
#[must_use]
pub fn is_lone_prepare(text: &[u8]) -> bool {
    let mut rest = Cursor(text);
    rest.skip_space();
    let is_prepare = rest.run(is_in_word).eq_ignore_ascii_case(b"prepare");
    rest.run(|byte| byte != b';');
    rest.run(|byte| byte == b';' || byte.is_ascii_whitespace());
    is_prepare && rest.0.is_empty()
}

enum Argument<'a> {
    Literal(&'a [u8]),
    Parameter(usize),
}

#[derive(Clone, Copy)]
struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn run(&mut self, belongs: impl Fn(u8) -> bool) -> &'a [u8] {
        let count = self.0.iter().position(|byte| !belongs(*byte));
        take(&mut self.0, count.unwrap_or(usize::MAX))
    }

    fn eat(&mut self, prefix: &[u8]) -> bool {
        self.0.strip_prefix(prefix).map(|rest| self.0 = rest).is_some()
    }

    /// Skips white space and comments.
    fn skip_space(&mut self) {
        let mut depth = 0_usize;
        loop {
            match self.0 {
                [b'/', b'*', rest @ ..] => (self.0, depth) = (rest, depth + 1),
                [b'*', b'/', rest @ ..] if depth > 0 => (self.0, depth) = (rest, depth - 1),
                [_, rest @ ..] if depth > 0 => self.0 = rest,
                [b'-', b'-', ..] => drop(self.run(|byte| !b"\r\n".contains(&byte))),
                [b' ' | b'\t'..=b'\r', rest @ ..] | [b'\\', b'n' | b'r' | b't', rest @ ..] => self.0 = rest,
                _ => return,
            }
        }
    }

    fn eat_token(&mut self, token: &[u8]) -> bool {
        self.skip_space();
        self.eat(token)
    }

    fn eat_keyword(&mut self, keyword: &[u8]) -> bool {
        self.skip_space();
        let mut rest = *self;
        rest.run(is_in_word).eq_ignore_ascii_case(keyword).then(|| *self = rest).is_some()
    }

    /// Whether a string is continued here, by `||` or by `format`.
    fn is_spliced(mut self) -> bool {
        if self.eat(b"%") {
            // A LIKE pattern such as 'Reset %' ends here.
            return !self.eat(b"'") || self.eat(b"'") || self.eat_token(b"||");
        }
        !self.run(|byte| byte == b'\'').is_empty() && self.eat_token(b"||")
    }

    fn opens_call(&mut self) -> bool {
        self.eat(b"\"");
        self.eat_token(b"(")
    }

    /// The name after SET, and whether it ends as it does in a complete command.
    fn set_target(&mut self) -> (Vec<u8>, bool) {
        let first = self.qualified_name();
        let is_scope = first.0.eq_ignore_ascii_case(b"local") || first.0.eq_ignore_ascii_case(b"session");
        if is_scope { self.qualified_name() } else { first }
    }

    fn qualified_name(&mut self) -> (Vec<u8>, bool) {
        let mut name = Vec::new();
        loop {
            self.skip_space();
            let is_quoted = self.eat(b"\"");
            let part = if is_quoted { self.run(|byte| !b"\"'%{".contains(&byte)) } else { self.run(is_in_word) };
            name.extend(part);
            let is_unclosed = is_quoted && !self.eat(b"\"");
            if is_unclosed || part.is_empty() || matches!(self.0, [b'\'' | b'"' | b'%' | b'{' | b'$', ..]) {
                return (name, false);
            }
            if !self.eat_token(b".") {
                return (name, true);
            }
            name.push(b'.');
        }
    }

    /// An argument that is followed by one of `ends`, unless it is an expression.
    fn argument(&mut self, ends: &[u8]) -> Option<Argument<'a>> {
        let is_cast = self.eat_keyword(b"cast");
        let is_enclosed = self.eat_token(b"(");
        let argument = if self.eat_token(b"$") {
            Argument::Parameter(str::from_utf8(self.run(is_in_word)).ok()?.parse().ok()?)
        } else {
            self.eat(b"E");
            // Within a string, the quotes are doubled.
            let (quotes, name) = (self.run(|byte| byte == b'\''), self.run(is_in_name));
            (quotes.len().is_power_of_two() && self.eat(quotes)).then_some(Argument::Literal(name))?
        };
        self.skip_cast();
        if is_cast {
            (self.eat_keyword(b"as") && (self.eat_keyword(b"text") || self.eat_keyword(b"varchar"))).then_some(())?;
        }
        if is_enclosed {
            self.eat_token(b")").then(|| self.skip_cast())?;
        }
        ends.contains(self.0.first()?).then_some(argument)
    }

    fn skip_cast(&mut self) {
        if self.eat_token(b"::") {
            self.run(is_in_name);
            self.skip_space();
        }
    }
}
