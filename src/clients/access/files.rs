//! Reads pg_hba rules, with the files that they include.

use crate::config::hba::{self, Entry, Rule};
use crate::config::settings::Postgresql;
use crate::postgres::configuration::parameters;
use crate::types::Wall;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// As in PostgreSQL.
const DEEPEST_INCLUDE: usize = 10;

#[derive(Clone, PartialEq)]
pub struct Content {
    pub rules: Result<Vec<Rule>, String>,
    /// The last change of any of the files.
    pub changed: Wall,
}

impl Content {
    pub fn read(file: &Path) -> Self {
        let mut changed = Wall::UNIX_EPOCH;
        Self { rules: read(file, 0, &mut changed), changed }
    }
}

fn directory(postgresql: &Postgresql) -> &Path {
    if postgresql.config_dir.as_os_str().is_empty() { &postgresql.data_dir } else { &postgresql.config_dir }
}

pub fn path(postgresql: &Postgresql) -> PathBuf {
    directory(postgresql).join(parameters::get(&postgresql.parameters, "hba_file").unwrap_or("pg_hba.conf"))
}

/// The configured lines if the agent writes the file, else the content of the file.
pub fn rules(postgresql: &Postgresql) -> Result<Vec<Rule>, String> {
    let (directory, file) = (directory(postgresql), path(postgresql));
    match postgresql.pg_hba.as_ref().filter(|lines| !lines.is_empty() && file == directory.join("pg_hba.conf")) {
        Some(lines) => expand(&lines.join("\n"), directory, 0, &mut Wall::default())
            .map_err(|error| format!("postgresql.pg_hba: {error}")),
        None => Content::read(&file).rules,
    }
}

/// This uses ctime, because a file that is moved into place keeps its mtime.
fn note_change(path: &Path, changed: &mut Wall) {
    let time = path.metadata().ok().and_then(|it| Wall::new(it.ctime(), it.ctime_nsec().try_into().ok()?).ok());
    *changed = time.unwrap_or_default().max(*changed);
}

fn read(file: &Path, depth: usize, changed: &mut Wall) -> Result<Vec<Rule>, String> {
    let (bytes, directory) = (std::fs::read(file).map_err(|error| error.to_string()), file.parent().unwrap_or(file));
    note_change(file, changed);
    let rules = bytes.and_then(|bytes| expand(&String::from_utf8_lossy(&bytes), directory, depth, changed));
    rules.map_err(|error| format!("{}: {error}", file.display()))
}

fn expand(text: &str, directory: &Path, depth: usize, changed: &mut Wall) -> Result<Vec<Rule>, String> {
    if depth > DEEPEST_INCLUDE {
        return Err("the includes are nested too deeply".to_owned());
    }
    let mut rules = Vec::new();
    for entry in hba::entries(text)? {
        match entry {
            Entry::Rule(rule) => rules.push(rule),
            Entry::IncludeIfExists(path) if !directory.join(&path).exists() => {}
            Entry::Include(path) | Entry::IncludeIfExists(path) => {
                rules.extend(read(&directory.join(path), depth + 1, changed)?)
            }
            Entry::IncludeDir(path) => {
                let listed = std::fs::read_dir(directory.join(&path)).map_err(|error| format!("{path}: {error}"))?;
                let visible = listed.flatten().filter(|it| !it.file_name().to_string_lossy().starts_with('.'));
                let files: BTreeSet<_> = visible.map(|it| it.path()).collect();
                note_change(&directory.join(&path), changed);
                for file in files.iter().filter(|it| it.extension().is_some_and(|end| end == "conf") && !it.is_dir()) {
                    rules.extend(read(file, depth + 1, changed)?);
                }
            }
        }
    }
    Ok(rules)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_the_operator_is_read_with_its_includes() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        let settings = crate::test_settings::settings(|it| it.postgresql.config_dir = dir.path().to_owned());
        assert!(rules(&settings.postgresql).is_err());
        std::fs::create_dir(dir.path().join("d")).unwrap();
        write("pg_hba.conf", "include_if_exists none\ninclude_dir d\nhost all all all md5");
        write("d/1.conf", "include other");
        write("d/other", "host all all all reject");
        let methods: Vec<_> = rules(&settings.postgresql).unwrap().into_iter().map(|rule| rule.method).collect();
        assert_eq!(methods, ["reject", "md5"]);
        write("d/other", "include other");
        assert!(rules(&settings.postgresql).unwrap_err().contains("too deeply"));
    }
}
