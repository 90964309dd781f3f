//! The section `backup` of the dynamic configuration: the repository and the schedule.

use super::names;
use super::scratch::ScratchParameters;
use super::secrets::Secrets;
use crate::config::loose::{parse_bool, parse_int};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const DAY: Duration = Duration::from_hours(24);
const KEPT: &str = "repo1-retention-full";
const MAX_SECONDS: i64 = 36_500 * 86_400;
/// Options that the agent sets, or with which it could not rely on the repository.
const RESERVED: [&str; 12] = [
    "archive-check",
    "archive-push-queue-max",
    "backup-standby",
    "config",
    "db-exclude",
    "db-include",
    "expire-auto",
    "link-all",
    "repo1-cipher-type",
    "repo1-path",
    "repo1-type",
    "stanza",
];

#[derive(Clone, Debug, PartialEq)]
pub struct Policy {
    pub repo: String,
    pub stanza: String,
    pub encrypt: bool,
    pub every: Duration,
    pub full_every: Duration,
    /// The time after midnight UTC from which `every` counts. `None`: it counts from the last backup.
    pub at: Option<Duration>,
    pub retention: Duration,
    /// The section sets the retention, by its key or by pgBackRest's option.
    pub has_retention: bool,
    pub verify_every: Option<Duration>,
    pub options: BTreeMap<String, String>,
    pub replace_archive_command: bool,
    pub secrets_id: Option<String>,
    /// An error fails restores and verifications, but does not stop the backups.
    pub scratch_parameters: Result<ScratchParameters, String>,
    /// With any of these, archiving continues with the last valid options, and no backup is taken or expired.
    pub problems: Vec<String>,
}

/// The parts of `repo`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Location<'a> {
    /// pgBackRest's `repo1-type`.
    pub kind: &'static str,
    pub bucket: &'a str,
    /// Without the leading slash.
    pub path: &'a str,
}

/// Which full backups stay, with those that depend on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Those of these last days, and the one before them.
    Days(u64),
    Count(usize),
}

impl Policy {
    pub const DEFAULT_RETENTION: Duration = Duration::from_hours(14 * 24);

    /// `None`: backups are not enabled.
    #[must_use]
    pub fn of_dynamic(dynamic: &Map<String, Value>, scope: &str) -> Option<Self> {
        Self::of_repository(dynamic, None, scope)
    }

    /// The section of an enabled repository. `None` names the first, without which no other is enabled.
    #[must_use]
    pub fn section<'a>(dynamic: &'a Map<String, Value>, name: Option<&str>) -> Option<&'a Map<String, Value>> {
        let enabled = |it: &'a Value| it.as_object().filter(|it| it.get("repo").is_some_and(|repo| !repo.is_null()));
        let first = enabled(dynamic.get("backup")?)?;
        name.map_or(Some(first), |name| enabled(first.get("repositories")?.get(name)?))
    }

    /// The further repositories that are enabled, sorted by name.
    #[must_use]
    pub fn names(dynamic: &Map<String, Value>) -> BTreeSet<&str> {
        let all = Self::section(dynamic, None).and_then(|first| first.get("repositories")?.as_object());
        let is_enabled = |name: &&str| names::is_valid(name) && Self::section(dynamic, Some(name)).is_some();
        all.into_iter().flatten().map(|(name, _)| name.as_str()).filter(is_enabled).collect()
    }

    #[must_use]
    pub fn of_repository(dynamic: &Map<String, Value>, name: Option<&str>, scope: &str) -> Option<Self> {
        let mut policy = Self::parse(Self::section(dynamic, name)?, scope);
        let Some(name) = name else { return Some(policy) };
        let own_key = format!("backup.repositories.{name}.");
        policy.problems.iter_mut().for_each(|problem| *problem = problem.replacen("backup.", &own_key, 1));
        policy.scratch_parameters = ScratchParameters::of_section(Self::section(dynamic, None)?);
        let others = Self::names(dynamic).into_iter().filter(|other| *other != name).map(Some).chain([None]);
        let mut others = others.filter_map(|other| Self::section(dynamic, other)).map(|it| Self::parse(it, scope));
        if others.any(|other| other.is_same_place(&policy)) {
            policy.problems.push(format!("the repository {name} has the same location and stanza as another one"));
        }
        // The agent would copy the expired WAL again.
        if policy.options.contains_key("repo1-retention-archive") {
            policy.problems.push("the option repo1-retention-archive works only in the first repository".to_owned());
        }
        Some(policy)
    }

    #[must_use]
    pub fn parse(section: &Map<String, Value>, scope: &str) -> Self {
        let mut reader = Reader { section, problems: Vec::new() };
        let name = |value: &Value| scalar(value).filter(|text| !text.is_empty() && text.chars().all(is_in_name));
        let (of_name, of_interval) = ("letters, digits, hyphens and underscores", "1min or more, such as 12h or 7d");
        let or_never = |value: &Value| match parse_int(value, Some("s")) {
            Some(0) => Some(None),
            _ => interval(value).map(Some),
        };
        let retention = reader.read("retention", of_interval, interval);
        let mut policy = Self {
            repo: reader.read("repo", "a string", scalar).unwrap_or_default().trim_end_matches('/').to_owned(),
            stanza: reader.read("stanza", of_name, name).unwrap_or_else(|| scope.replace(|c| !is_in_name(c), "_")),
            encrypt: reader.read("encrypt", "a boolean", parse_bool).unwrap_or(true),
            every: reader.read("every", of_interval, interval).unwrap_or(DAY),
            full_every: reader.read("full_every", of_interval, interval).unwrap_or(DAY * 7),
            at: reader.read("at", "a time of day in quotes, such as '02:30'", time_of_day),
            retention: retention.unwrap_or(Self::DEFAULT_RETENTION),
            has_retention: retention.is_some(),
            verify_every: reader.read("verify_every", of_interval, or_never).flatten(),
            options: reader.options(),
            replace_archive_command: reader.read("replace_archive_command", "a boolean", parse_bool).unwrap_or(false),
            secrets_id: reader.read("secrets_id", of_name, name),
            scratch_parameters: ScratchParameters::of_section(section),
            problems: reader.problems,
        };
        policy.has_retention |= policy.options.contains_key(KEPT);
        if policy.location().is_none() {
            let text = "backup.repo must be an absolute path, or s3://, gs:// or azure://BUCKET/PATH without a login";
            policy.problems.push(text.to_owned());
        }
        policy
    }

    /// The retention that pgBackRest applies. `None`: its option is not a number.
    #[must_use]
    pub fn limit(&self) -> Option<Retention> {
        let is_time = self.options.get("repo1-retention-full-type").is_some_and(|unit| unit == "time");
        match self.options.get(KEPT) {
            None => Some(Retention::Days(self.retention.as_secs().div_ceil(DAY.as_secs()))),
            Some(days) if is_time => days.parse().ok().map(Retention::Days),
            Some(count) => count.parse().ok().map(Retention::Count),
        }
    }

    /// Refuses secrets that pgBackRest would show in an error.
    pub fn check_secrets(&self, secrets: &Secrets) -> Result<(), String> {
        if self.location().is_none_or(|location| location.kind != "gcs") {
            return Ok(());
        }
        let variable = std::env::var("PGBACKREST_REPO1_GCS_KEY_TYPE").ok();
        let key_type = variable.as_ref().or(self.options.get("repo1-gcs-key-type"));
        secrets.check_gcs_key(key_type.map_or("service", String::as_str))
    }

    /// Each group of a Citus cluster has its own WAL.
    pub fn add_group(&mut self, group: Option<u32>) {
        self.stanza.extend(group.map(|group| format!("-{group}")));
    }

    #[must_use]
    pub fn is_same_place(&self, other: &Self) -> bool {
        self.location() == other.location() && self.stanza == other.stanza
    }

    /// Names the repository and the stanza.
    #[must_use]
    pub fn place(&self) -> String {
        format!("{} (stanza {})", self.repo, self.stanza)
    }

    #[must_use]
    pub fn location(&self) -> Option<Location<'_>> {
        let (scheme, rest) = self.repo.split_once("://").unwrap_or(("file", &self.repo));
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        let kind = match scheme.to_lowercase().as_str() {
            "file" => "posix",
            "s3" => "s3",
            "gs" | "gcs" => "gcs",
            "azure" => "azure",
            _ => return None,
        };
        let is_valid = match kind {
            "posix" => bucket.is_empty() && !path.is_empty(),
            _ => !bucket.is_empty() && bucket.chars().all(|c| is_in_name(c) || c == '.') && !path.contains('?'),
        };
        is_valid.then_some(Location { kind, bucket, path })
    }
}

struct Reader<'a> {
    section: &'a Map<String, Value>,
    problems: Vec<String>,
}

impl Reader<'_> {
    fn read<T>(&mut self, key: &str, expected: &str, parse: impl Fn(&Value) -> Option<T>) -> Option<T> {
        let parsed = parse(self.section.get(key).filter(|value| !value.is_null())?);
        if parsed.is_none() {
            self.problems.push(format!("backup.{key} must be {expected}"));
        }
        parsed
    }

    fn options(&mut self) -> BTreeMap<String, String> {
        let mut options = BTreeMap::new();
        for (name, value) in self.read("options", "a mapping", |it| it.as_object().cloned()).unwrap_or_default() {
            // pgBackRest's documentation omits the index.
            let name = name.to_lowercase().replace('_', "-").replacen("repo-", "repo1-", 1);
            let is_of_other_repo = name.starts_with("repo") && !name.starts_with("repo1-");
            let problem = match scalar(&value) {
                _ if Secrets::is_secret(&name) => "is a secret; put it into a secrets file or the environment",
                _ if RESERVED.contains(&name.as_str()) || name.starts_with("pg") || is_of_other_repo => {
                    match is_of_other_repo {
                        true => "cannot be used; add a repository with patronictl backup enable --name NAME",
                        false => "cannot be used with the agent's backups",
                    }
                }
                Some(value) if name.chars().all(is_in_name) && !name.is_empty() && !value.is_empty() => {
                    options.insert(name, value);
                    continue;
                }
                _ => "must have a value of one line",
            };
            self.problems.push(format!("the pgBackRest option {} {problem}", name.escape_debug()));
        }
        options
    }
}

fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_')
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.trim().to_owned()).filter(|text| !text.contains(char::is_control)),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(flag) => Some(if *flag { "y" } else { "n" }.to_owned()),
        _ => None,
    }
}

/// A unit is required: `retention: 90` must not mean 90 seconds.
fn interval(value: &Value) -> Option<Duration> {
    let text = value.as_str()?.trim().to_lowercase();
    let days = jiff::SpanRelativeTo::days_are_24_hours();
    let seconds = text.parse::<jiff::Span>().ok()?.to_duration(days).ok()?.as_secs();
    (60..=MAX_SECONDS).contains(&seconds).then(|| Duration::from_secs(seconds.unsigned_abs()))
}

fn time_of_day(value: &Value) -> Option<Duration> {
    let (hours, minutes) = value.as_str()?.trim().split_once(':')?;
    let (hours, minutes): (u64, u64) = (hours.parse().ok()?, minutes.parse().ok()?);
    (hours < 24 && minutes < 60).then(|| Duration::from_mins(hours * 60 + minutes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn parsed(section: &Value) -> Policy {
        Policy::parse(section.as_object().unwrap(), "my.cluster")
    }

    #[test]
    fn a_valid_section_is_read() {
        let section = json!({"repo": "S3://bucket/a/b/", "every": "90min", "retention": "2 Weeks", "at": "2:30",
            "verify_every": 0, "options": {"repo-s3-region": "x", "repo1_bundle": false}});
        let policy = parsed(&section);
        assert_eq!(policy.problems, [""; 0]);
        assert_eq!(policy.location(), Some(Location { kind: "s3", bucket: "bucket", path: "a/b" }));
        assert_eq!((policy.every, policy.retention), (Duration::from_mins(90), DAY * 14));
        assert_eq!((policy.at, policy.stanza.as_str()), (Some(Duration::from_mins(150)), "my_cluster"));
        assert_eq!(json!(policy.options), json!({"repo1-bundle": "n", "repo1-s3-region": "x"}));
    }

    #[test]
    fn a_further_repository_needs_the_first_and_a_place_of_its_own() {
        let others =
            json!({"b": {"repo": "/b", "every": 5}, "a": {"repo": "file:///r/"}, "../c": {"repo": "/c"}, "d": {}});
        let mut dynamic = json!({"backup": {"repo": "/r", "repositories": others}});
        let of = |name| Policy::of_repository(dynamic.as_object().unwrap(), name, "s").unwrap().problems.concat();
        assert_eq!(Policy::names(dynamic.as_object().unwrap()), ["a", "b"].into());
        assert_eq!(of(None), "");
        assert!(of(Some("a")).contains("same location"));
        assert!(of(Some("b")).starts_with("backup.repositories.b.every must be"));
        dynamic["backup"]["repo"] = Value::Null;
        assert!(Policy::names(dynamic.as_object().unwrap()).is_empty());
    }

    #[test]
    fn invalid_values_are_named_without_their_content() {
        for section in [
            json!({"repo": "hunter2"}),
            json!({"repo": "s3://key:hunter2@bucket"}),
            json!({"repo": "/a", "retention": 90}),
            json!({"repo": "/a", "retention": "90"}),
            json!({"repo": "/a", "stanza": "a; hunter2"}),
            json!({"repo": "/a", "secrets_id": "../hunter2"}),
            json!({"repo": "/a", "options": {"repo-s3-key-secret": "hunter2"}}),
            json!({"repo": "/a", "options": {"process-max": "1\ncmd=hunter2"}}),
            json!({"repo": "/a", "options": {"pg1-path": "/hunter2"}}),
        ] {
            let problems = parsed(&section).problems;
            assert!(problems.len() == 1 && !problems[0].contains("hunter2"), "{section}: {problems:?}");
        }
    }

    #[test]
    fn a_google_key_is_refused_in_place_of_its_path() {
        for (section, key, is_accepted) in [
            (json!({"repo": "gs://b"}), "/etc/key.json", true),
            (json!({"repo": "gs://b"}), r#"{"private_key": "hunter2"}"#, false),
            (json!({"repo": "gs://b"}), "ewogIhunter2==", false),
            (json!({"repo": "gs://b", "options": {"repo1-gcs-key-type": "token"}}), "hunter2", true),
            (json!({"repo": "gs://b", "options": {"repo1-gcs-key-type": "auto"}}), "PRIVATE KEY hunter2", true),
            (json!({"repo": "gs://b"}), "../../bin/sh", true),
            (json!({"repo": "/a"}), "hunter2", true),
        ] {
            let result = parsed(&section).check_secrets(&Secrets([("repo1-gcs-key".into(), key.into())].into()));
            assert_eq!(result.is_ok(), is_accepted, "{section} {key}");
            assert!(!format!("{result:?}").contains("hunter2"));
        }
    }
}
