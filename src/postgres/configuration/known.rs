//! Adjusts parameters to the installed server. An unknown name or an invalid value in postgresql.conf would prevent it
//! from starting.

use super::catalogue::{self, Verdict};
use super::parameters::Parameters;
use crate::config::parameters::{check_name, is_recovery};
use crate::postgres::instance::Instance;
use crate::sys;
use crate::types::PgVersion;
use std::collections::HashSet;
use std::time::Duration;
use tracing::warn;

/// `postgres --describe-config` and `postgres -C` only print and exit.
const TIMEOUT: Duration = Duration::from_secs(10);
/// From 19 on, PostgreSQL rejects values of these that their types in the catalogue allow.
const NARROWER_THAN_TYPE: [&str; 2] = ["log_min_messages", "standard_conforming_strings"];

/// Removes unknown parameters and invalid values, and clamps numbers to their bounds. Returns a warning for each
/// change.
///
/// Valid names with a dot belong to extensions and are kept. Recovery parameters are validated when written. Names
/// that are not in the catalogue, and all names of a newer major version, are checked with the `postgres` binary. They
/// are kept if it lists or accepts them, or if its list is unavailable, unless it rejects their values.
pub(crate) async fn fit(instance: &Instance, parameters: &mut Parameters, version: PgVersion) -> Vec<String> {
    let mut complaints = Vec::new();
    let (mut listed, mut unjudged) = (None, Vec::new());
    let mut fitted = Parameters::with_capacity(parameters.len());
    for (name, value) in std::mem::take(parameters) {
        if let Err(reason) = check_name(&name) {
            complaints.push(format!("Removing unexpected parameter={} from the config: {reason}", name.escape_debug()));
            continue;
        }
        if name.contains('.') || is_recovery(&name) {
            fitted.insert(name, value);
            continue;
        }
        let version = exact(instance, &name, version).await;
        let is_narrower = version.at_least(190_000) && NARROWER_THAN_TYPE.contains(&name.to_lowercase().as_str());
        let verdict = if catalogue::covers(version) && !is_narrower {
            catalogue::judge(&name, &value, version)
        } else {
            Verdict::Unknown
        };
        match verdict {
            Verdict::Keep => {
                fitted.insert(name, value);
            }
            Verdict::Change(value, complaint) => {
                complaints.push(complaint);
                fitted.insert(name, value);
            }
            Verdict::Remove(complaint) => complaints.push(complaint),
            Verdict::Unknown => {
                if listed.is_none() {
                    listed = Some(names_of_program(instance).await);
                }
                let known = listed.as_ref().and_then(Option::as_ref).is_none_or(|l| l.contains(&name.to_lowercase()));
                if known || is_plain(&name) && accepts(instance, &[(name.clone(), value.clone())]).await == Some(true) {
                    // Any text is a valid command, and a secret in it must not appear in the list of processes.
                    if known && is_plain(&name) && !name.to_lowercase().ends_with("_command") {
                        unjudged.push((name.clone(), value.clone()));
                    }
                    fitted.insert(name, value);
                } else {
                    complaints.push(format!("Removing unexpected parameter={name} value={value} from the config"));
                }
            }
        }
    }
    for (name, value) in rejected(instance, unjudged, version).await {
        complaints.push(format!("Removing parameter={name} from the config due to the invalid value={value}"));
        fitted.shift_remove(&name);
    }
    *parameters = fitted;
    complaints
}

/// The full version, if it matters for this parameter and the binaries are of this major version.
async fn exact(instance: &Instance, name: &str, version: PgVersion) -> PgVersion {
    if !catalogue::came_with_a_minor(name) {
        return version;
    }
    instance.program_version().await.filter(|program| program.major() == version).unwrap_or(version)
}

/// On the command line a dash counts as an underscore, and `=` ends the name.
fn is_plain(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// The settings whose values the binary rejects. If there are none, it runs only once.
async fn rejected(instance: &Instance, settings: Vec<(String, String)>, version: PgVersion) -> Vec<(String, String)> {
    let mut rejected = Vec::new();
    if settings.is_empty() || accepts(instance, &settings).await != Some(false) {
        return rejected;
    }
    // It also fails for other reasons, and an upgrade asks about another version.
    let is_this_version = instance.program_version().await.map(PgVersion::major) == Some(version.major());
    if !is_this_version || accepts(instance, &[]).await != Some(true) {
        return rejected;
    }
    for setting in settings {
        if accepts(instance, std::slice::from_ref(&setting)).await == Some(false) {
            rejected.push(setting);
        }
    }
    rejected
}

/// Whether the binary accepts these settings; `None` if it gives no answer. Its list omits developer options and others
/// that are not in the sample file.
async fn accepts(instance: &Instance, settings: &[(String, String)]) -> Option<bool> {
    let mut command = tokio::process::Command::new(instance.bin("postgres"));
    command.args(["-C", "port", "--config-file=/dev/null"]);
    for (name, value) in settings {
        command.args(["-c", &format!("{name}={value}")]);
    }
    Some(sys::output(command.arg("-D").arg(instance.data_dir()), TIMEOUT).await.ok()?.status.code()? == 0)
}

/// The names that the binary lists, in lower case.
async fn names_of_program(instance: &Instance) -> Option<HashSet<String>> {
    let program = instance.bin("postgres");
    let mut command = tokio::process::Command::new(&program);
    command.arg("--describe-config");
    let output = match sys::output(&mut command, TIMEOUT).await {
        Ok(output) if output.status.success() => output,
        Ok(output) => {
            warn!("could not list parameters: {} --describe-config: {}", program.display(), output.status);
            return None;
        }
        Err(reason) => {
            warn!("could not list parameters: {} --describe-config: {reason}", program.display());
            return None;
        }
    };
    let text = String::from_utf8_lossy(&output.stdout);
    Some(text.lines().filter_map(|line| line.split('\t').next()).map(str::to_lowercase).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::postgres::test_settings::settings;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;
    use std::sync::Arc;

    /// Lists two names and accepts one more.
    const PROGRAM: &str = r#"case "$*" in
        --describe-config) printf 'own_of_build\tuser\tx\nwork_mem\tuser\n';;
        *" -c unlisted=on "*) echo 5432;;
        *) exit 1;;
    esac"#;

    fn instance(dir: &Path, script: &str) -> Instance {
        let mut settings = settings(dir);
        settings.postgresql.bin_dir = Some(dir.to_owned());
        let program = dir.join("postgres");
        std::fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        Instance::new(Arc::new(settings), Clock::system())
    }

    async fn fitted(instance: &Instance, given: &[(&str, &str)], version: u32) -> (Vec<String>, Vec<String>) {
        let mut parameters = given.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
        let complaints = fit(instance, &mut parameters, PgVersion(version)).await;
        (parameters.iter().map(|(name, value)| format!("{name}={value}")).collect(), complaints)
    }

    #[tokio::test]
    async fn what_the_server_does_not_take_is_removed_or_brought_within_bounds() {
        let dir = tempfile::tempdir().unwrap();
        let instance = instance(dir.path(), PROGRAM);
        let given = [
            ("Work_Mem", "1"),
            ("max_connections", "999999999"),
            ("fsync", "maybe"),
            ("wal_sync_method", "FSYNC"),
            ("own_of_build", "x"),
            ("nonsense", "1"),
            ("my.ext", "anything"),
            ("restore_command", "cp"),
            ("force_parallel_mode", "on"),
        ];
        let (parameters, complaints) = fitted(&instance, &given, 160_000).await;
        let kept = [
            "Work_Mem=64",
            "max_connections=262143",
            "wal_sync_method=FSYNC",
            "own_of_build=x",
            "my.ext=anything",
            "restore_command=cp",
        ];
        assert_eq!(parameters, kept);
        assert_eq!(
            complaints,
            [
                "Value=1 of parameter=Work_Mem is too low, increasing to 64kB",
                "Value=999999999 of parameter=max_connections is too big, decreasing to 262143",
                "Removing bool parameter=fsync from the config due to the invalid value=maybe",
                "Removing unexpected parameter=nonsense value=1 from the config",
                "Removing unexpected parameter=force_parallel_mode value=on from the config",
            ]
        );
    }

    #[tokio::test]
    async fn a_name_that_would_spoil_the_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let given = [("my.x = 1\nwork_mem", "1GB"), ("my.bad name", "1"), ("a.b.c", "1"), ("a b", "1"), ("my.x", "1")];
        let (parameters, complaints) = fitted(&instance(dir.path(), "exit 1"), &given, 160_000).await;
        assert_eq!((parameters, complaints.len()), (vec!["my.x=1".to_owned()], 4));
    }

    #[tokio::test]
    async fn without_a_list_of_the_program_unknown_names_stay() {
        let dir = tempfile::tempdir().unwrap();
        let instance = instance(dir.path(), "exit 1");
        let (parameters, complaints) = fitted(&instance, &[("nonsense", "1")], 160_000).await;
        assert_eq!((parameters, complaints), (vec!["nonsense=1".to_owned()], vec![]));
    }

    #[tokio::test]
    async fn what_came_with_a_minor_release_depends_on_the_program() {
        for (program, kept) in [("16.3", false), ("16.4", true), ("17.0", false)] {
            let dir = tempfile::tempdir().unwrap();
            let script = format!("[ \"$1\" = --version ] && echo 'postgres (PostgreSQL) {program}'; [ \"$1\" != -C ]");
            let instance = instance(dir.path(), &script);
            let (parameters, _) = fitted(&instance, &[("restrict_nonsystem_relation_kind", "view")], 160_000).await;
            assert_eq!(!parameters.is_empty(), kept, "{program}");
        }
    }

    #[tokio::test]
    async fn a_future_version_judges_the_values_itself() {
        let dir = tempfile::tempdir().unwrap();
        let script = r#"case "$*" in
            --version) echo 'postgres (PostgreSQL) 99.1';;
            --describe-config) printf 'fsync\nwork_mem\narchive_command\n';;
            *=64mb*|*secret*) exit 1;;
        esac"#;
        let instance = instance(dir.path(), script);
        let given = [("fsync", "on"), ("work_mem", "64mb"), ("archive_command", "secret")];
        let (parameters, complaints) = fitted(&instance, &given, 990_000).await;
        assert_eq!(parameters, ["fsync=on", "archive_command=secret"]);
        assert_eq!(complaints, ["Removing parameter=work_mem from the config due to the invalid value=64mb"]);
    }

    #[tokio::test]
    async fn the_program_decides_what_the_catalogue_cannot_know() {
        let dir = tempfile::tempdir().unwrap();
        let instance = instance(dir.path(), PROGRAM);
        assert_eq!(fitted(&instance, &[("unlisted", "on")], 150_000).await, (vec!["unlisted=on".to_owned()], vec![]));
        let (parameters, complaints) = fitted(&instance, &[("work_mem", "1"), ("array_nulls", "on")], 990_000).await;
        assert_eq!(parameters, ["work_mem=1"]);
        assert_eq!(complaints, ["Removing unexpected parameter=array_nulls value=on from the config"]);
    }
}
