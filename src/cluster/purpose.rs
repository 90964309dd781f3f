//! What an enrolled server is for: its role, its delay and its own parameters. They are part of its entry in the
//! `membership` key, from which its tags, its vote and its place in failsafe mode are derived.

use super::Cluster;
use crate::config::parameters::{check_name, is_controlled, is_recovery};
use crate::types::quantity::parse_seconds;
use crate::types::secrets;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The limit of `recovery_min_apply_delay`, in whole days.
const MAX_DELAY: u64 = 24 * 86_400;
/// These keep the key small on every DCS.
const MAX_PARAMETERS: usize = 16;
const MAX_LENGTH: usize = 200;
/// The agent sets these on each member.
const RESERVED: [&str; 5] = ["ssl", "ssl_ca_file", "ssl_cert_file", "ssl_key_file", "synchronous_standby_names"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    /// May lead, confirms commits, and gets balanced reads
    #[default]
    Standby,
    /// Does none of that, so the others do not depend on it
    Reporting,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Purpose {
    pub role: MemberRole,
    /// Seconds by which a reporting member delays its replay.
    pub delay: u64,
    /// PostgreSQL parameters, by their names in lower case.
    pub parameters: BTreeMap<String, String>,
}

/// What is not given stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PurposeChange {
    pub role: Option<MemberRole>,
    pub delay: Option<u64>,
    /// `None` removes a parameter.
    pub parameters: BTreeMap<String, Option<String>>,
}

impl MemberRole {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Standby => "standby",
            Self::Reporting => "reporting",
        }
    }
}

/// Parses a delay into seconds.
///
/// # Errors
/// What is expected instead.
pub fn parse_delay(text: &str) -> Result<u64, &'static str> {
    parse_seconds(text)
        .filter(|seconds| *seconds <= MAX_DELAY)
        .ok_or("the delay must be from 0 to 24d, such as 30min or 1h")
}

impl Purpose {
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The purpose after a change. The role `standby` ends a delay.
    #[must_use]
    pub fn with(&self, change: &PurposeChange) -> Self {
        let role = change.role.unwrap_or(self.role);
        let kept_delay = if role == MemberRole::Reporting { self.delay } else { 0 };
        let mut parameters = self.parameters.clone();
        for (name, value) in &change.parameters {
            match value {
                Some(value) => parameters.insert(name.to_ascii_lowercase(), value.clone()),
                None => parameters.remove(&name.to_ascii_lowercase()),
            };
        }
        Self { role, delay: change.delay.unwrap_or(kept_delay), parameters }
    }

    /// Like [`Self::with`], for a request. A name that an earlier version has stored does not prevent other changes.
    ///
    /// # Errors
    /// Why the change is refused, with the remedy.
    pub fn changed(&self, change: &PurposeChange) -> Result<Self, String> {
        change.parameters.iter().filter(|(_, value)| value.is_some()).try_for_each(|(name, _)| check_name(name))?;
        let changed = self.with(change);
        changed.check().map(|()| changed)
    }

    /// # Errors
    /// Why no member can have this purpose, with the remedy.
    pub fn check(&self) -> Result<(), String> {
        if self.delay > 0 && self.role != MemberRole::Reporting {
            return Err("only a reporting member can be delayed; add --role reporting".to_owned());
        }
        parse_delay(&self.delay.to_string())?;
        if self.parameters.len() > MAX_PARAMETERS {
            return Err(format!("a member can have {MAX_PARAMETERS} parameters; put further ones into its own file"));
        }
        self.parameters.iter().try_for_each(|(name, value)| check_parameter(name, value))
    }
}

fn check_parameter(name: &str, value: &str) -> Result<(), String> {
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._".contains(&byte));
    if !is_name || !(1..=MAX_LENGTH).contains(&name.len()) {
        return Err("the name of a parameter has only letters, digits, dots and underscores".to_owned());
    }
    let reason = match name {
        "recovery_min_apply_delay" => "is set with --delay",
        _ if is_controlled(name) => "is the same on all members; set it with patronictl edit-config",
        _ if is_recovery(name) || RESERVED.contains(&name) => "is set by the agent",
        // GET /operation needs no login.
        _ if secrets::shown(name, value) != value => "can hold a secret; put it into the member's own file",
        _ if value.len() > MAX_LENGTH || value.contains(char::is_control) => {
            "has a long value or several lines; put it into the member's own file"
        }
        _ => return Ok(()),
    };
    Err(format!("{name} {reason}"))
}

impl Cluster {
    /// Whether this member has the role `reporting`, whether or not it is running.
    #[must_use]
    pub fn is_reporting(&self, name: &str) -> bool {
        self.enrolled().and_then(|membership| membership.members.get(name)).is_some_and(|it| it.is_reporting())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_can_be_given_in_minutes() {
        for (text, seconds) in
            [("30m", Some(1800)), ("30min", Some(1800)), ("2000ms", Some(2)), ("m", None), ("-1m", None)]
        {
            assert_eq!(parse_delay(text).ok(), seconds, "{text}");
        }
    }

    #[test]
    fn a_change_keeps_what_it_does_not_name() {
        let set = |name: &str, value: Option<&str>| PurposeChange {
            parameters: [(name.to_owned(), value.map(str::to_owned))].into(),
            ..PurposeChange::default()
        };
        let delayed =
            PurposeChange { role: Some(MemberRole::Reporting), delay: Some(60), ..set("Work_Mem", Some("1GB")) };
        let delayed = Purpose::default().with(&delayed);
        assert_eq!((delayed.check(), delayed.with(&set("jit", None))), (Ok(()), delayed.clone()));
        let standby = PurposeChange { role: Some(MemberRole::Standby), ..set("work_mem", None) };
        assert!(delayed.with(&standby).is_default());
        for (change, reason) in [
            (PurposeChange { delay: Some(1), ..standby }, "--role reporting"),
            (PurposeChange { delay: Some(u64::MAX), ..PurposeChange::default() }, "24d"),
            (set("max_connections", Some("50")), "edit-config"),
            (set("recovery_min_apply_delay", Some("0")), "--delay"),
            (set("SSL", Some("off")), "by the agent"),
            (set("archive_command", Some("x")), "secret"),
            (set("a = 1\nb", Some("x")), "only letters"),
            (set("pg_stat_statements.track.utility", Some("off")), "at most one dot"),
            (set("search_path", Some("a\nb")), "several lines"),
        ] {
            assert!(delayed.changed(&change).unwrap_err().contains(reason), "{change:?}");
        }
        let stored = delayed.with(&set("a.b.c", Some("1")));
        assert!(stored.changed(&set("jit", Some("off"))).is_ok());
        assert_eq!(stored.changed(&set("a.b.c", None)), Ok(delayed));
    }
}
