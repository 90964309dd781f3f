//! ASCII tables with the title in the top border.

use unicode_width::UnicodeWidthStr;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Align {
    Left,
    Right,
}

/// Draws a table. If a cell has several lines, a rule follows every row.
#[must_use]
pub fn draw(title: &str, columns: &[(&str, Align)], rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<String>> = rows.iter().map(|row| row.iter().map(|cell| without_tabs(cell)).collect()).collect();
    let rows = rows.as_slice();
    let widths: Vec<usize> = columns.iter().enumerate().map(|(i, (name, _))| width(name, rows, i)).collect();
    let rule: String = widths.iter().map(|w| format!("+{}", "-".repeat(w + 2))).chain(["+".to_owned()]).collect();
    let underline_all = rows.iter().flatten().any(|cell| cell.contains('\n'));
    let mut lines = vec![with_title(&rule, title)];
    let names: Vec<String> = columns.iter().map(|(name, _)| (*name).to_owned()).collect();
    add_row(&mut lines, &names, columns, &widths);
    lines.push(rule.clone());
    for (index, row) in rows.iter().enumerate() {
        add_row(&mut lines, row, columns, &widths);
        if underline_all && index + 1 < rows.len() {
            lines.push(rule.clone());
        }
    }
    lines.push(rule);
    lines.join("\n")
}

fn width(name: &str, rows: &[Vec<String>], column: usize) -> usize {
    let cells = rows.iter().filter_map(|row| row.get(column)).flat_map(|cell| cell.split('\n'));
    cells.chain([name]).map(UnicodeWidthStr::width).max().unwrap_or(0)
}

/// Expands tabs to multiples of eight columns.
fn without_tabs(cell: &str) -> String {
    if !cell.contains('\t') {
        return cell.to_owned();
    }
    let (mut out, mut column) = (String::new(), 0);
    for c in cell.chars() {
        let blanks = 8 - column % 8;
        match c {
            '\t' => {
                out += &" ".repeat(blanks);
                column += blanks;
            }
            '\n' => {
                out.push(c);
                column = 0;
            }
            other => {
                out.push(other);
                column += 1;
            }
        }
    }
    out
}

/// The top border with the title written over its start. Both corners are kept.
fn with_title(rule: &str, title: &str) -> String {
    let title: String = title.chars().take(rule.len().saturating_sub(2)).collect();
    let rest: String = rule.chars().skip(1 + title.chars().count()).collect();
    format!("+{title}{rest}")
}

fn add_row(lines: &mut Vec<String>, row: &[String], columns: &[(&str, Align)], widths: &[usize]) {
    let cells: Vec<Vec<&str>> = row.iter().map(|cell| cell.split('\n').collect()).collect();
    let height = cells.iter().map(Vec::len).max().unwrap_or(1);
    for level in 0..height {
        let mut line = String::from("|");
        for ((cell, (_, align)), width) in cells.iter().zip(columns).zip(widths) {
            let text = cell.get(level).copied().unwrap_or_default();
            line += &match align {
                Align::Left => format!(" {text}{} |", fill(text, *width)),
                Align::Right => format!(" {}{text} |", fill(text, *width)),
            };
        }
        lines.push(line);
    }
}

/// A character may be wider than one terminal column.
fn fill(text: &str, width: usize) -> String {
    " ".repeat(width.saturating_sub(text.width()))
}
