//! pg_hba.conf, pg_ident.conf and pg_hosts.conf.

use super::parameters::{self, Parameters};
use crate::postgres::PgError;
use crate::postgres::connection::local;
use crate::postgres::files::{self, Step};
use crate::postgres::instance::Instance;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use tracing::warn;

/// Timeout for resolving the local host name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the parameter points to a file other than `own` in the configuration directory.
fn points_elsewhere(instance: &Instance, parameter: &str, own: &str) -> bool {
    let settings = instance.settings();
    let config_dir = instance.config_dir();
    parameters::get(&settings.postgresql.parameters, parameter)
        .is_some_and(|p| config_dir.join(p) != config_dir.join(own))
}

/// Which of the files the agent manages.
#[must_use]
pub fn own_files(instance: &Instance) -> Vec<&'static str> {
    let files = [("hba_file", "pg_hba.conf"), ("ident_file", "pg_ident.conf")];
    let has_hosts = instance.major_version().is_some_and(|version| version.at_least(190_000));
    files
        .into_iter()
        .chain(has_hosts.then_some(("hosts_file", "pg_hosts.conf")))
        .filter(|(parameter, own)| !points_elsewhere(instance, parameter, own))
        .map(|(_, own)| own)
        .collect()
}

/// The steps that write each file whose lines are configured. During a custom bootstrap the passwords are unknown, so
/// pg_hba.conf trusts the local host.
pub(crate) async fn steps(instance: &Instance, custom_bootstrap: bool, parameters: &Parameters) -> Vec<Step> {
    let settings = instance.settings();
    let file = |name: &str, lines: &[String]| {
        let path = instance.config_dir().join(name);
        let mode = files::config_file_mode(&instance.data_dir(), &path);
        Step::Write { path, content: render(lines).into_bytes(), mode }
    };
    let given = |lines: &Option<Vec<String>>| lines.clone().filter(|l| !l.is_empty());
    let own = own_files(instance);
    let mut steps = Vec::new();
    if custom_bootstrap {
        steps.push(file("pg_hba.conf", &trusted(instance, parameters).await));
    } else if let Some(lines) = given(&settings.postgresql.pg_hba).filter(|_| own.contains(&"pg_hba.conf")) {
        steps.push(file("pg_hba.conf", &lines));
    }
    for (name, lines) in
        [("pg_ident.conf", &settings.postgresql.pg_ident), ("pg_hosts.conf", &settings.postgresql.pg_hosts)]
    {
        steps.extend(given(lines).filter(|_| own.contains(&name)).map(|lines| file(name, &lines)));
    }
    steps
}

fn render(lines: &[String]) -> String {
    let lines: String = lines.iter().map(|line| format!("{line}\n")).collect();
    format!("{}{lines}", super::conf_file::HEADER)
}

/// Trusts the socket and the local host's addresses: the replication user for replication, and the superuser for all
/// databases.
async fn trusted(instance: &Instance, parameters: &Parameters) -> Vec<String> {
    let replication = instance.replication_user().username.unwrap_or_else(|| "all".to_owned());
    let superuser = instance.superuser().username.unwrap_or_else(|| "all".to_owned());
    let lines = |kind: &str, address: &str| {
        [
            format!("{kind}\treplication\t{}\t{address}\ttrust", quoted(&replication)),
            format!("{kind}\tall\t{}\t{address}\ttrust", quoted(&superuser)),
        ]
    };
    let mut found: Vec<String> = lines("local", "").into();
    let host = local::replication_conninfo(instance).get("host").filter(|h| !h.starts_with('/')).cloned();
    let port = parameters::get(parameters, "port").and_then(|p| p.parse().ok()).unwrap_or(5432);
    for address in addresses(host, port).await {
        let bits = if address.is_ipv4() { 32 } else { 128 };
        found.extend(lines("host", &format!("{address}/{bits}")));
    }
    found
}

/// Quotes a user name for pg_hba.conf if it contains special characters such as `+`, commas or spaces.
fn quoted(user: &str) -> String {
    let plain =
        !user.is_empty() && user.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'-' || b == b'.');
    if plain { user.to_owned() } else { format!("\"{user}\"") }
}

async fn addresses(host: Option<String>, port: u16) -> BTreeSet<IpAddr> {
    let Some(host) = host else { return BTreeSet::new() };
    let looked_up = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((host.as_str(), port))).await;
    match looked_up {
        Ok(Ok(found)) => found.map(|address| address.ip()).collect(),
        Ok(Err(reason)) => {
            warn!("could not resolve {host}: {reason}");
            BTreeSet::new()
        }
        Err(_) => {
            warn!("could not resolve {host} within {LOOKUP_TIMEOUT:?}");
            BTreeSet::new()
        }
    }
}

/// Appends `bootstrap.pg_hba` to the file that initdb or a custom method wrote, unless `postgresql.pg_hba` replaces the
/// file or `hba_file` points elsewhere.
///
/// # Errors
/// [`PgError::File`]. The file is then unchanged.
pub async fn append(instance: &Instance, lines: &[String]) -> Result<(), PgError> {
    let replaced = instance.settings().postgresql.pg_hba.as_ref().is_some_and(|l| !l.is_empty());
    if replaced || !own_files(instance).contains(&"pg_hba.conf") {
        return Ok(());
    }
    let path: PathBuf = instance.config_dir().join("pg_hba.conf");
    let mut content = match std::fs::read(&path) {
        Ok(content) => content,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(PgError::File(format!("could not read {}: {error}", path.display()))),
    };
    content.extend(format!("\n{}\n", lines.join("\n")).bytes());
    let mode = files::config_file_mode(&instance.data_dir(), &path);
    files::carry_out(vec![Step::Write { path, content, mode }]).await.map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::config::Settings;
    use crate::postgres::test_settings::settings;
    use std::path::Path;
    use std::sync::Arc;

    fn instance(dir: &Path, change: impl FnOnce(&mut Settings)) -> Instance {
        let mut settings = settings(dir);
        change(&mut settings);
        Instance::new(Arc::new(settings), Clock::system())
    }

    async fn written(instance: &Instance, custom_bootstrap: bool) -> Vec<(String, String)> {
        let steps = steps(instance, custom_bootstrap, &Parameters::new()).await;
        let file = |step: Step| match step {
            Step::Write { path, content, .. } => {
                (path.file_name().unwrap().to_str().unwrap().to_owned(), String::from_utf8(content).unwrap())
            }
            other => panic!("{other:?}"),
        };
        steps.into_iter().map(file).collect()
    }

    #[tokio::test]
    async fn pg_hosts_is_written_from_19_on() {
        let dir = tempfile::tempdir().unwrap();
        let instance = instance(dir.path(), |s| s.postgresql.pg_hosts = Some(vec!["a b c".to_owned()]));
        std::fs::write(instance.data_dir().join("PG_VERSION"), "18").unwrap();
        assert!(written(&instance, false).await.is_empty());
        std::fs::write(instance.data_dir().join("PG_VERSION"), "19").unwrap();
        assert_eq!(written(&instance, false).await, [("pg_hosts.conf".to_owned(), render(&["a b c".to_owned()]))]);
    }

    #[tokio::test]
    async fn lists_replace_the_files() {
        let dir = tempfile::tempdir().unwrap();
        assert!(written(&instance(dir.path(), |_| {}), false).await.is_empty());
        let both = |s: &mut Settings| {
            s.postgresql.pg_hba = Some(vec!["local all all trust".to_owned(), "host all all all md5".to_owned()]);
            s.postgresql.pg_ident = Some(vec!["m a b".to_owned()]);
        };
        let found = written(&instance(dir.path(), both), false).await;
        let header = "# Do not edit this file manually!\n# It will be overwritten by Patroni!\n";
        assert_eq!(
            found[0],
            ("pg_hba.conf".to_owned(), format!("{header}local all all trust\nhost all all all md5\n"))
        );
        assert_eq!(found[1], ("pg_ident.conf".to_owned(), format!("{header}m a b\n")));
    }

    #[tokio::test]
    async fn files_elsewhere_are_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let elsewhere = |place: &'static str| {
            instance(dir.path(), move |s| {
                s.postgresql.pg_hba = Some(vec!["x".to_owned()]);
                s.postgresql.parameters.insert("hba_file".to_owned(), place.to_owned());
            })
        };
        assert!(written(&elsewhere("/etc/hba"), false).await.is_empty());
        append(&elsewhere("/etc/hba"), &["y".to_owned()]).await.unwrap();
        assert!(!dir.path().join("pg_hba.conf").exists());
        assert_eq!(written(&elsewhere("pg_hba.conf"), false).await.len(), 1);
    }

    #[tokio::test]
    async fn a_custom_bootstrap_trusts_this_machine() {
        let dir = tempfile::tempdir().unwrap();
        let instance = instance(dir.path(), |s| {
            s.postgresql.pg_hba = Some(vec!["x".to_owned()]);
            s.postgresql.listen_addresses = "127.0.0.2".to_owned();
            s.postgresql.superuser.username = Some("all".to_owned());
            s.postgresql.replication.username = Some("my user".to_owned());
        });
        let (_, content) = written(&instance, true).await.remove(0);
        let lines: Vec<&str> = content.lines().skip(2).collect();
        assert_eq!(
            lines,
            [
                "local\treplication\t\"my user\"\t\ttrust",
                "local\tall\tall\t\ttrust",
                "host\treplication\t\"my user\"\t127.0.0.2/32\ttrust",
                "host\tall\tall\t127.0.0.2/32\ttrust",
            ]
        );
    }

    #[tokio::test]
    async fn bootstrap_lines_are_appended() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("pg_hba.conf"), "first\n").unwrap();
        append(&instance(dir.path(), |_| {}), &["a".to_owned(), "b".to_owned()]).await.unwrap();
        let content = std::fs::read_to_string(dir.path().join("pg_hba.conf")).unwrap();
        assert_eq!(content, "first\n\na\nb\n");
    }
}
