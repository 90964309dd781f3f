//! `patroni init --from-backup`. The data directory is complete before the agent first starts, so no failure can leave
//! an empty cluster.

use super::args::BackupArguments;
use super::machine::Machine;
use super::say;
use crate::clock::Clock;
use crate::cluster::backup::Target;
use crate::config::backup::{Policy, ScratchParameters, Secrets, add_options, detached, names};
use crate::config::patch;
use crate::config::settings::PgUser;
use crate::membership::{REPLICATION_USER, REWIND_USER, State};
use crate::postgres::PgError;
use crate::postgres::backup::copy::{Request, Roles, major_for};
use crate::postgres::backup::{Installation, Repository, config_file, interruptible, kept};
use crate::postgres::process::task_activity::Activity;
use crate::types::Timeline;
use anyhow::{Error, Result, bail};
use serde_json::{Map, Value, json};
use std::path::Path;
use std::time::Duration;

const DOCTOR_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Source {
    policy: Policy,
    secrets: Secrets,
    target: Target,
    timeline: Option<Timeline>,
    kept: Option<String>,
    /// The names of all kept backups of the stanza.
    all_kept: Vec<String>,
    backup: Option<String>,
    overrides: ScratchParameters,
    pub major: u32,
}

impl Source {
    /// Reads the repository. `None` without `--from-backup`.
    pub fn examine(args: &BackupArguments, machine: &Machine<'_>) -> Result<Option<Self>> {
        let Some(repo) = &args.from_backup else { return Ok(None) };
        let now = Clock::system().wall().to_zoned_datetime(jiff::tz::TimeZone::system());
        let target = Target::parse_time(args.to.as_deref().unwrap_or("latest"), &now).map_err(Error::msg)?;
        let secrets = Secrets::collect(args.secrets_file.as_deref()).map_err(Error::msg)?;
        let section =
            json!({"repo": repo, "stanza": args.stanza, "encrypt": secrets.0.contains_key(Secrets::PASSPHRASE)});
        let mut section = section.as_object().cloned().unwrap_or_default();
        add_options(&mut section, &args.option).map_err(Error::msg)?;
        let policy = Policy::parse(&section, "any");
        if !policy.problems.is_empty() {
            bail!(policy.problems.join("; "));
        }
        policy.check_secrets(&secrets).map_err(Error::msg)?;
        let (kept, label) = names::kept_or_label(args.backup.as_deref());
        let mut source = Self {
            policy,
            secrets,
            target,
            timeline: args.timeline.map(Timeline),
            kept: None,
            all_kept: Vec::new(),
            backup: label.map(str::to_owned),
            overrides: ScratchParameters::of_arguments(&args.scratch_parameter).map_err(Error::msg)?,
            major: 0,
        };
        let stanzas = source.with_repository(machine, async |repository| repository.stanzas().await)?;
        // After an earlier restore, the stanza with the cluster's name is not the one with its newest data.
        source.policy.stanza = match (stanzas.as_slice(), &args.stanza) {
            ([], _) => bail!("{repo} has no backups; if it is a directory, check that it is mounted"),
            ([only], None) if only.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) => only.clone(),
            (all, Some(name)) if all.contains(name) => name.clone(),
            (all, _) => bail!("{repo} has the stanzas {}; choose one with --stanza", all.join(", ")),
        };
        // The storage keys may not allow this, and it is only for a hint.
        source.all_kept = source.with_repository(machine, async |it| kept::names(it).await).unwrap_or_default();
        source.kept = kept.map(str::to_owned);
        source.major = source.with_repository(machine, async |repository| {
            let major = major_for(repository, &source.target, label).await?;
            repository.require_support(major).await.map(|()| major)
        })?;
        say(format!("Restoring {} to {}", source.policy.place(), source.target));
        Ok(Some(source))
    }

    /// Runs as the agent's user, with a configuration file that is removed afterwards.
    fn with_repository<T: Send>(
        &self,
        machine: &Machine<'_>,
        work: impl AsyncFnOnce(&Repository) -> Result<T, PgError> + Send,
    ) -> Result<T> {
        machine.as_user(|| {
            let temporary = crate::sys::temporary::private_directory()?;
            let dir = temporary.path();
            let result = interruptible(async |cancel| {
                let path = dir.join("pgbackrest.conf");
                config_file::write_private(path.clone(), config_file::render(&self.policy, &self.secrets, dir, dir))
                    .await?;
                let repository = Repository::new(Path::new("pgbackrest"), path, &self.policy, &cancel);
                work(&self.kept.as_ref().map(|name| repository.of_kept(name)).unwrap_or(repository)).await
            });
            temporary.close().map_err(Error::from).and(result.map_err(Error::from))
        })
    }

    /// Fills the data directory, and returns the dynamic configuration for it.
    pub fn restore(&self, machine: &Machine<'_>, state: &State, local: &Value, defaults: &Value) -> Result<Value> {
        let path = |key: &str| Path::new(local.get(key).and_then(Value::as_str).unwrap_or_default());
        let user = |name: &str| PgUser { username: Some(name.to_owned()), ..PgUser::default() };
        let superuser_password = state.secrets.superuser_password.clone();
        let roles = Roles { superuser_password, replication: user(REPLICATION_USER), rewind: Some(user(REWIND_USER)) };
        let (bin_dir, postgres) = (path("bin_dir").to_owned(), path("bin_dir").join("postgres"));
        let installation = Installation {
            bin_dir,
            postgres,
            superuser: machine.user.clone(),
            parameters: [].into(),
            overrides: self.overrides.clone(),
        };
        let restored = self.with_repository(machine, async |repository| {
            let activity = &Activity::printed(|line| say(format!("  {line}")));
            let request = Request {
                repository,
                target: &self.target,
                timeline: self.timeline,
                backup: self.backup.as_deref(),
                dir: path("data_dir"),
                activity,
            };
            request.new_cluster(installation, &roles, false, std::future::ready(Ok(()))).await
        })?;
        say(format!("Restored to {}", restored.plan.description));
        restored.warnings.iter().for_each(|warning| say(format!("WARNING: {warning}")));
        say("The roles have their passwords from that time, and the configuration is that of the backup; review both.");
        if !self.all_kept.is_empty() {
            say(format!(
                "These kept backups stay in the stanza {0}: {1}. With backups enabled in the same repository, restore one with:\n  \
                 sudo patronictl restore --stanza {0} --backup NAME --copy DIRECTORY",
                self.policy.stanza,
                self.all_kept.join(", ")
            ));
        }
        Ok(Value::Object(adapt(restored.dynamic, defaults)))
    }
}

/// The backup's configuration takes precedence over the defaults of `init`.
fn adapt(saved: Map<String, Value>, defaults: &Value) -> Map<String, Value> {
    let mut dynamic = defaults.as_object().cloned().unwrap_or_default();
    patch(&mut dynamic, &detached(saved));
    dynamic
}

/// The last lines of `patroni init`.
pub fn hint(args: &BackupArguments, scope: &str) -> String {
    let Some(repo) = &args.from_backup else {
        return "The cluster has no backups yet. Install pgbackrest on all hosts, and run:\n  \
            sudo patronictl backup enable --repo s3://BUCKET/PATH    # or a shared directory"
            .to_owned();
    };
    let stanza = format!("{}-{}", scope.replace('.', "_"), Clock::system().wall().strftime("%Y%m%d%H%M"));
    let file = args.secrets_file.as_ref().map(|file| file.to_string_lossy());
    let mut words = vec!["--repo", repo, "--stanza", &stanza];
    words.extend(args.option.iter().flat_map(|option| ["-o", option]));
    words.extend(file.iter().flat_map(|file| ["--secrets-file", file]));
    let words = shlex::try_join(words).unwrap_or_default();
    format!(
        "This cluster has no backups of its own yet. It needs a new stanza:\n  sudo patronictl backup enable {words}"
    )
}

/// The configuration of the backup can need more than this host has, such as a standby in strict mode.
pub async fn report_findings(config: &Path) {
    let beside = std::env::current_exe().map(|own| own.with_file_name("patronictl")).ok().filter(|it| it.exists());
    let mut command = tokio::process::Command::new(beside.unwrap_or_else(|| "patronictl".into()));
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    let output = crate::sys::output(command.arg("-c").arg(config).args(["doctor", "-f", "json"]), DOCTOR_TIMEOUT).await;
    let report = output.ok().and_then(|output| serde_json::from_slice(&output.stdout).ok());
    critical_lines(&report.unwrap_or_default()).into_iter().for_each(say);
}

fn critical_lines(report: &Value) -> Vec<String> {
    let Some(checks) = report["checks"].as_array().filter(|_| report["checks"][0]["check"] != "examination") else {
        return vec!["The cluster could not be checked; run `patronictl doctor`.".to_owned()];
    };
    let line = |finding: &Value| {
        let [check, text, advice] = ["check", "text", "advice"].map(|key| finding[key].as_str().unwrap_or_default());
        format!("CRITICAL {check}: {text}\n  {advice}")
    };
    checks.iter().filter(|finding| finding["grade"] == "critical").map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn critical_findings_and_a_failed_check_are_reported() {
        let finding =
            |severity: &str| json!({"check": "commits", "grade": severity, "text": "They hang.", "advice": "Join."});
        let report = json!({"checks": [finding("critical"), finding("warning")]});
        assert_eq!(critical_lines(&report), ["CRITICAL commits: They hang.\n  Join."]);
        for report in [Value::Null, crate::diagnosis::doctor::no_report(None, "no DCS")] {
            assert!(critical_lines(&report).concat().contains("could not be checked"));
        }
    }
}
