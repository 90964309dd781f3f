//! The configuration files of an adopted server as they were, for the way back. They are kept in `membership.dir`,
//! because a rewind or a new copy replaces everything in the data directory.

use super::adopt::{Adopted, SYNC_NAMES, without_sync_names};
use super::machine::Machine;
use super::{files, say};
use crate::config::{CtlConfig, parameters};
use crate::postgres::configuration::conf_file::{self, AUTO_CONF};
use crate::types::secrets;
use anyhow::{Result, bail};
use indexmap::IndexMap;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The name of the directory. Version 0.5.0 gave this extension to copies of the authentication files instead.
const NAME: &str = "before-patroni";
const MAIN: &str = "postgresql.conf";
const RULES: [&str; 2] = ["pg_hba.conf", "pg_ident.conf"];
/// The agent sets these for itself.
const AGENTS: [&str; 5] = ["cluster_name", "hba_file", "hosts_file", "ident_file", SYNC_NAMES];

fn directory(machine: &Machine<'_>) -> PathBuf {
    machine.dir.join(NAME)
}

/// Keeps the copies of an interrupted run. They list no synchronous standbys, for which a restored primary would wait.
pub fn save(machine: &Machine<'_>, adopted: &Adopted) -> Result<()> {
    let sources = [MAIN, "start.conf"].into_iter().chain(RULES).map(|name| (name, adopted.config_dir.as_path()));
    let has_sync_names = adopted.server.base.get(SYNC_NAMES).is_some_and(|names| !names.is_empty());
    for (name, from) in sources.chain([(AUTO_CONF, adopted.data_dir())]) {
        let (file, copy) = (from.join(name), directory(machine).join(name));
        machine.as_user(|| {
            if copy.exists() || !file.exists() && name != AUTO_CONF {
                return Ok(());
            }
            let content = match (name, std::fs::read(&file)) {
                (_, Err(_)) if !file.exists() => Vec::new(),
                (_, Err(error)) => bail!("{}: {error:#}", file.display()),
                (AUTO_CONF, Ok(content)) => without_sync_names(&content),
                (MAIN, Ok(content)) if has_sync_names => {
                    [&content, "\n".as_bytes(), conf_file::line(SYNC_NAMES, "").as_bytes()].concat()
                }
                (_, Ok(content)) => content,
            };
            files::create(&copy, &content, 0o600, None)
        })?;
    }
    Ok(())
}

/// Prints what the operator must carry over into the saved files, if this server was adopted.
pub fn report(machine: &Machine<'_>, config: &CtlConfig) {
    let path = |key: &str| config.tree.get("postgresql")?.get(key)?.as_str().map(PathBuf::from);
    // Only an adoption writes `config_dir`.
    let (Some(data_dir), Some(config_dir)) = (path("data_dir"), path("config_dir")) else { return };
    let lines = machine.as_user(|| Ok(differences(&directory(machine), &config_dir, &data_dir))).unwrap_or_default();
    if !lines.is_empty() {
        say("If you restore the files from before the adoption, carry over what you need of these changes:");
        lines.iter().for_each(|line| say(format!("  {line}")));
        say(format!(
            "Hidden values and options are in the present files in {}; keep a copy of them.",
            config_dir.display()
        ));
    }
}

fn differences(saved: &Path, config_dir: &Path, data_dir: &Path) -> Vec<String> {
    let before = |name: &str, otherwise: PathBuf| if saved.exists() { saved.join(name) } else { otherwise };
    let rules_before = |name: &str| before(name, config_dir.join(name).with_added_extension(NAME));
    if !rules_before(RULES[0]).exists() {
        return Vec::new();
    }
    let auto = data_dir.join(AUTO_CONF);
    let old = [before(MAIN, config_dir.join("postgresql.base.conf")), before(AUTO_CONF, auto.clone())];
    let [old, new] = [old, [config_dir.join(MAIN), auto]].map(|files| conf_file::read(&files, config_dir));
    let mut lines = changed_parameters(&old, &new);
    for name in RULES {
        let texts = [rules_before(name), config_dir.join(name)].map(|file| std::fs::read(file).unwrap_or_default());
        let [old, new] = texts.map(|text| String::from_utf8_lossy(&text).replace("\\\n", ""));
        let is_operators = |line: &&str| !["patroni_members", "patroni_local"].iter().any(|map| line.contains(map));
        lines.extend(changed_rules(name, old.lines().filter(is_operators), new.lines().filter(is_operators)));
    }
    lines
}

fn changed_parameters(old: &IndexMap<String, String>, new: &IndexMap<String, String>) -> Vec<String> {
    let is_agents =
        |name: &str| AGENTS.contains(&name) || name.starts_with("primary_") || name == "recovery_target_timeline";
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).filter(|name| !is_agents(name)).collect();
    let line = |name: &String| {
        let shown = |value: &String| conf_file::quoted(&secrets::shown(name, value));
        Some(match (old.get(name), new.get(name)) {
            (old, new) if old == new => return None,
            (None, Some(new)) if new.is_empty() || parameters::is_server_default(name, new) => return None,
            (None, Some(new)) => format!("{name} = {}", shown(new)),
            (Some(old), Some(new)) => format!("{name} = {}  # was {}", shown(new), shown(old)),
            (old, None) => format!("# {name} is not set; it was {}", shown(old?)),
        })
    };
    names.into_iter().filter_map(line).collect()
}

/// The rules that a file loses and gains. The values of options can be passwords, and are not shown.
pub fn changed_rules<'a>(
    file: &str,
    old: impl Iterator<Item = &'a str>,
    new: impl Iterator<Item = &'a str>,
) -> Vec<String> {
    let words = |line: &'a str| Vec::from_iter(line.split_whitespace().take_while(|word| !word.starts_with('#')));
    let (old, new): (Vec<_>, Vec<_>) = (old.map(words).collect(), new.map(words).collect());
    let mut lines = Vec::new();
    for (verb, rules, others) in [("remove from", &old, &new), ("add to", &new, &old)] {
        for rule in rules.iter().filter(|rule| !rule.is_empty() && !others.contains(rule)) {
            let shown: Vec<&str> = rule.iter().copied().take_while(|word| !word.contains('=')).collect();
            let more = if shown.len() < rule.len() { " (with options)" } else { "" };
            lines.push(format!("{verb} {file}: {}{more}", shown.join(" ")));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_listed_against_the_saved_files_of_any_version() {
        let dir = tempfile::tempdir().unwrap();
        let [saved, etc] = ["saved", "etc"].map(|name| dir.path().join(name));
        let write = |file: PathBuf, text: &str| files::create(&file, text.as_bytes(), 0o600, None).unwrap();
        let (base, hba) = ("include_dir 'conf.d'\nport = 5432\n", "# old\nlocal all all peer\nhost all a all md5\n");
        write(etc.join("conf.d/a.conf"), "work_mem = 8MB");
        write(etc.join("postgresql.base.conf"), base);
        let own = "cluster_name = prod\nport = 5432\nwork_mem = 9MB\nwal_level = replica\nwal_log_hints = on\n";
        write(etc.join(MAIN), &format!("include 'postgresql.base.conf'\n{own}"));
        write(
            etc.join(RULES[0]),
            "hostssl all x all cert map=patroni_members\nlocal  all all peer\nhost all b all md5",
        );
        assert!(differences(&saved, &etc, dir.path()).is_empty(), "it was not adopted");
        let mut wanted = vec![
            "wal_log_hints = 'on'",
            "work_mem = '9MB'  # was '8MB'",
            "remove from pg_hba.conf: host all a all md5",
            "add to pg_hba.conf: host all b all md5",
        ];
        write(etc.join("pg_hba.conf.before-patroni"), hba);
        assert_eq!(differences(&saved, &etc, dir.path()), wanted);
        for (name, text) in [(MAIN, base), (RULES[0], hba), (AUTO_CONF, "jit = off\nprimary_conninfo = 'password=x'")] {
            write(saved.join(name), text);
        }
        wanted.insert(0, "# jit is not set; it was 'off'");
        assert_eq!(differences(&saved, &etc, dir.path()), wanted);
    }
}
