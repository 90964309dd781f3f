//! The names of further repositories and of kept backups. Both become parts of paths.

const MAX_LENGTH: usize = 63;

#[must_use]
pub fn is_valid(name: &str) -> bool {
    name.len() <= MAX_LENGTH
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
        && !is_label(name)
}

/// For clap and the REST API.
pub fn parse(name: &str) -> Result<String, String> {
    match is_valid(name) {
        true => Ok(name.to_owned()),
        false => Err(format!(
            "a name has up to {MAX_LENGTH} letters, digits, hyphens and underscores, begins with a letter or a digit, \
             and must not look like the label of a backup"
        )),
    }
}

/// Whether this begins like a label of pgBackRest, such as `20270105-140200F`.
#[must_use]
pub fn is_label(text: &str) -> bool {
    let shape = text.chars().take(15).map(|c| if c.is_ascii_digit() { '0' } else { c });
    shape.eq("00000000-000000".chars())
}

/// Splits the value of `--backup` into the name of a kept backup and a label. At most one is set.
#[must_use]
pub fn kept_or_label(backup: Option<&str>) -> (Option<&str>, Option<&str>) {
    (backup.filter(|it| is_valid(it)), backup.filter(|it| !is_valid(it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_neither_a_path_nor_a_label() {
        for name in ["year-end-2027", "2027", "20271231-audit", "Off_site"] {
            assert_eq!(kept_or_label(Some(name)), (Some(name), None));
        }
        for text in ["", "..", "a/b", "-a", "a b", "é", &"a".repeat(64), "20270105-140200F_20270106-140200D"] {
            assert_eq!(kept_or_label(Some(text)), (None, Some(text)));
        }
    }
}
