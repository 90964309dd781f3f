//! Reads tables of a Markdown page.

/// The cells of all tables with this header. Panics if there is no such table.
pub fn table(page: &str, header: &str) -> Vec<Vec<String>> {
    let (mut rows, mut inside) = (Vec::new(), false);
    for line in page.lines() {
        inside = line == header || inside && line.starts_with('|');
        if inside && line != header && !line.starts_with("|---") {
            rows.push(line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect());
        }
    }
    assert!(!rows.is_empty(), "no table {header}");
    rows
}

/// The code spans in a cell.
pub fn codes(cell: &str) -> Vec<String> {
    cell.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}
