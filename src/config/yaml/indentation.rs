//! PyYAML (YAML 1.1) ignores indentation inside brackets and quotes; YAML 1.2 requires it to be deeper than the
//! enclosing block. This module indents the lines that the parser rejects for that reason, which does not change their
//! meaning.

use saphyr_parser::Marker;
use std::collections::HashSet;

/// A document in which some lines have been indented.
pub(super) struct Indented<'a> {
    lines: Vec<&'a str>,
    moved: HashSet<usize>,
    /// The number of spaces added to a moved line.
    blanks: usize,
}

impl<'a> Indented<'a> {
    pub fn new(text: &'a str) -> Self {
        let lines: Vec<&str> = text.split_inclusive('\n').collect();
        // Deeper than any realistic block.
        let blanks = lines.iter().map(|line| line.len()).max().unwrap_or(0).min(200) + 1;
        Self { lines, moved: HashSet::new(), blanks }
    }

    /// The document with the added indentation.
    pub fn text(&self) -> String {
        let blanks = " ".repeat(self.blanks);
        let mut text = String::new();
        for (number, line) in self.lines.iter().enumerate() {
            if self.moved.contains(&number) {
                text.push_str(&blanks);
            }
            text.push_str(line);
        }
        text
    }

    /// Indents the rejected lines if the error is about indentation. Returns whether anything changed.
    pub fn repair(&mut self, at: &Marker, reason: &str) -> bool {
        let line = at.line().saturating_sub(1);
        match reason {
            "invalid indentation" | "invalid indentation in flow construct" => self.moved.insert(line),
            "invalid indentation in quoted scalar" => {
                let continued = self.lines_of_quoted(line, at.col());
                let before = self.moved.len();
                self.moved.extend(continued);
                self.moved.len() > before
            }
            _ => false,
        }
    }

    /// The column in the unmodified document.
    pub fn column(&self, at: &Marker) -> usize {
        self.given_column(at.line(), at.col())
    }

    /// Like `column`, for a line (from 1) and a column (from 0) of the modified document.
    pub fn given_column(&self, line: usize, column: usize) -> usize {
        let moved = self.moved.contains(&line.saturating_sub(1));
        column.saturating_sub(if moved { self.blanks } else { 0 })
    }

    /// The continuation lines of the quoted scalar that starts at this position.
    fn lines_of_quoted(&self, line: usize, column: usize) -> Vec<usize> {
        let column = column.saturating_sub(if self.moved.contains(&line) { self.blanks } else { 0 });
        let mut number = line;
        let mut continued = Vec::new();
        let lines = self.lines.get(line..).unwrap_or(&[]);
        let mut characters = lines.iter().flat_map(|line| line.chars()).skip(column);
        let Some(quote) = characters.next() else { return continued };
        let mut characters = characters.peekable();
        while let Some(c) = characters.next() {
            match c {
                '\\' if quote == '"' && characters.peek() != Some(&'\n') => {
                    characters.next();
                }
                '\n' => {
                    number += 1;
                    continued.push(number);
                }
                _ if c == quote => {
                    if quote == '\'' && characters.peek() == Some(&'\'') {
                        characters.next();
                    } else {
                        break;
                    }
                }
                _ => {}
            }
        }
        continued
    }
}
