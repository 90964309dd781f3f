//! The part of a checkup about whether the member would start again. It reads files, so it may block.

use crate::config::membership::CONFIG_FILE;
use crate::config::settings::CustomMethod;
use crate::config::{Config, ConfigError};
use crate::postgres::data_dir::volumes;
use crate::postgres::process::program;
use crate::reports::host::StartupCheckup;
use crate::sys::unit;
use std::fs;
use std::path::{Path, PathBuf};

/// What a start of the server needs.
pub(super) const PROGRAMS: [&str; 2] = ["postgres", "pg_controldata"];

/// `programs` are the paths or bare names of [`PROGRAMS`].
pub(super) fn look(config: Option<&Config>, programs: &[PathBuf], methods: &[CustomMethod]) -> StartupCheckup {
    let (root, path) = (Path::new("/"), config.and_then(Config::path));
    let is_from_init = config.is_some_and(|config| config.settings().membership.dir.is_some())
        && path.and_then(|path| path.canonicalize().ok()).is_some_and(|path| path == Path::new(CONFIG_FILE));
    // A demo or an experiment need not outlast an upgrade of the host.
    let is_installed = path.is_some_and(|path| path.starts_with("/etc"));
    let server = programs.first().filter(|_| is_installed).and_then(|program| locate(program));
    let missing = programs.iter().filter(|program| locate(program).is_none());
    let unawaited = |(unit, config): (String, &Config)| {
        let found = unit::unawaited(root, &unit, volumes::directories(&config.settings().postgresql.data_dir));
        (!found.is_empty()).then(|| (unit, unit::mounts_line(&found)))
    };
    StartupCheckup {
        unawaited_mounts: own_unit(root, is_from_init).zip(config).and_then(unawaited),
        adoption: config.map(|config| super::adoption::look(&config.settings())).unwrap_or_default(),
        config_error: config.and_then(config_error),
        missing_programs: missing.map(|program| program.display().to_string()).collect(),
        missing_methods: missing_methods(methods),
        disabled_unit: disabled_unit(root, is_from_init),
        removable_package: server.and_then(|server| removable_package(root, &server)),
    }
}

/// Only absolute paths are judged. A path that cannot be examined may exist.
fn missing_methods(methods: &[CustomMethod]) -> Vec<(String, String)> {
    let missing = |method: &CustomMethod| {
        let program = program::split(method.options.get("command")?.as_str()?).ok()?.into_iter().next()?;
        let is_missing = program.starts_with('/') && Path::new(&program).try_exists().is_ok_and(|exists| !exists);
        is_missing.then(|| (method.name.clone(), program))
    };
    // The built-in method ignores a command.
    methods.iter().filter(|method| method.name != "basebackup").filter_map(missing).collect()
}

fn locate(program: &Path) -> Option<PathBuf> {
    match program.components().count() {
        1 => crate::sys::find_program(program.to_str()?),
        _ => program.canonicalize().ok(),
    }
}

/// Only the place, because the reason can quote a secret.
fn config_error(config: &Config) -> Option<String> {
    Some(match config.check_files().err()? {
        ConfigError::Yaml(error) => format!("{} has a syntax error in line {}", error.source_name, error.line),
        ConfigError::File { path, .. } | ConfigError::Path(path) => format!("{} cannot be read", path.display()),
        _ => format!("{} is invalid", config.path()?.display()),
    })
}

fn below(directory: PathBuf) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The unit that runs this agent, or that `init` has set up for it.
fn own_unit(root: &Path, is_from_init: bool) -> Option<String> {
    const UNIT: &str = "patroni.service";
    let running = unit::of_process(root, "self").filter(|name| name.starts_with("patroni"));
    let is_installed = is_from_init && unit::DIRECTORIES.iter().any(|it| root.join(it).join(UNIT).exists());
    running.or(is_installed.then(|| UNIT.to_owned())).filter(|_| root.join("run/systemd/system").is_dir())
}

/// That unit, unless a target or another unit has a link to it.
fn disabled_unit(root: &Path, is_from_init: bool) -> Option<String> {
    let unit = own_unit(root, is_from_init)?;
    let mut lists = unit::DIRECTORIES.iter().flat_map(|directory| below(root.join(directory)));
    (!lists.any(|wants| wants.join(&unit).symlink_metadata().is_ok())).then_some(unit)
}

/// Debian protects an automatically installed server only while one of its own clusters uses it.
fn removable_package(root: &Path, server: &Path) -> Option<String> {
    let major = server.strip_prefix("/usr/lib/postgresql").ok()?.iter().next()?.to_str()?;
    let (package, pattern_end) = (format!("postgresql-{major}"), format!("-{major}\""));
    let states = fs::read_to_string(root.join("var/lib/apt/extended_states")).ok()?;
    let (_, rest) = states.split_once(&format!("Package: {package}\n"))?;
    let is_automatic = rest.lines().take_while(|line| !line.is_empty()).any(|line| line == "Auto-Installed: 1");
    let protects = |line: &str| line.contains("\"^postgresql") && line.contains(&pattern_end);
    let mut files = below(root.join("etc/apt/apt.conf.d")).flat_map(fs::read_to_string);
    (is_automatic && !files.any(|text| text.lines().any(protects))).then_some(package)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, file: &str, text: &str) {
        fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
        fs::write(root.join(file), text).unwrap();
    }

    #[test]
    fn only_the_agents_own_unit_must_be_enabled() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        write(root, "lib/systemd/system/patroni.service", "");
        write(root, "proc/self/cgroup", "0::/system.slice/cron.service\n");
        assert_eq!(disabled_unit(root, true), None, "systemd is not running");
        write(root, "run/systemd/system/other", "");
        assert_eq!(disabled_unit(root, false), None);
        assert_eq!(disabled_unit(root, true).unwrap(), "patroni.service");
        write(root, "proc/self/cgroup", "0::/system.slice/system-patroni.slice/patroni@a.service\n");
        assert_eq!(disabled_unit(root, false).unwrap(), "patroni@a.service");
        write(root, "etc/systemd/system/multi-user.target.wants/patroni@a.service", "");
        assert_eq!(disabled_unit(root, true), None);
    }

    #[test]
    fn a_package_is_safe_if_it_is_manual_or_protected() {
        let dir = tempfile::tempdir().unwrap();
        let entry = |(major, flag)| format!("Package: postgresql-{major}\nAuto-Installed: {flag}\n\n");
        write(dir.path(), "var/lib/apt/extended_states", &[(14, 0), (15, 1), (16, 1)].map(entry).concat());
        write(dir.path(), "etc/apt/apt.conf.d/02", "NeverAutoRemove {\n \"^postgresql.*-16\";\n};");
        let of = |major| removable_package(dir.path(), format!("/usr/lib/postgresql/{major}/bin/postgres").as_ref());
        assert_eq!(Vec::from_iter((14..18).filter_map(of)), ["postgresql-15"]);
    }

    #[test]
    fn programs_are_found_by_path_or_name() {
        let programs = ["sh", "/bin/sh", "/nonexistent/postgres"].map(PathBuf::from);
        assert_eq!(look(None, &programs, &[]).missing_programs, ["/nonexistent/postgres"]);
    }

    #[test]
    fn only_the_missing_program_of_a_listed_method_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "my script", "");
        let file = serde_json::json!({"scope": "s", "name": "a", "etcd3": {"host": "h"}, "restapi": {"listen": "h:1"},
            "postgresql": {
            "listen": "h:2", "data_dir": "/nonexistent/data", "authentication": {"replication": {"username": "r"}},
            "create_replica_methods": ["quoted", "arguments", "by_name", "no_section", "gone", "basebackup"],
            "quoted": {"command": format!("'{}/my script' --delta", dir.path().display())},
            "arguments": {"command": "/bin/sh /nonexistent/argument"},
            "by_name": {"command": "sh -c true"},
            "gone": {"command": "\"/nonexistent/clone\" --password=secret"},
            "unlisted": {"command": "/nonexistent/unlisted"},
        }});
        let variables = [("PATRONI_CONFIGURATION".to_owned(), file.to_string())];
        let (config, _) = Config::load(None, variables, patroni::dcs::STORES).unwrap();
        let found = look(None, &[], &config.settings().postgresql.create_replica_methods).missing_methods;
        assert_eq!(found, [("gone".to_owned(), "/nonexistent/clone".to_owned())]);
    }
}
