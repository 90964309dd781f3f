//! Length limits for files and functions.

use std::path::Path;

const LONGEST_FILE: usize = 500;
const LONGEST_FUNCTION: usize = 80;

/// Reports the file and its functions if they are too long. Test functions may contain long tables.
pub fn too_long(file: &Path, has_code: bool) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    let place = file.display();
    let mut found = Vec::new();
    if lines.len() > LONGEST_FILE {
        found.push(format!("{place}: {} lines", lines.len()));
    }
    for (start, line) in lines.iter().enumerate().filter(|_| has_code) {
        let Some(name) = function(line) else { continue };
        let length = lines[start..].iter().position(|other| ends(line, other)).map_or(1, |length| length + 1);
        if length > LONGEST_FUNCTION {
            found.push(format!("{place}: {name}: {length} lines"));
        }
    }
    found
}

/// The name of the function that begins in this line.
fn function(line: &str) -> Option<&str> {
    let (before, after) = line.trim_start().split_once("fn ")?;
    let words = ["pub", "pub(super)", "pub(crate)", "const", "async", "unsafe", "extern", "\"C\""];
    let is_function = before.split_whitespace().all(|word| words.contains(&word) || word.starts_with("pub(in"));
    is_function.then(|| after.split(['(', '<']).next().unwrap_or_default())
}

/// Whether a function that begins in `first` ends in `line`, in code that is formatted by rustfmt.
fn ends(first: &str, line: &str) -> bool {
    let indent = |line: &str| line.len() - line.trim_start().len();
    indent(first) == indent(line) && (line.ends_with('}') || line.ends_with(';'))
}
