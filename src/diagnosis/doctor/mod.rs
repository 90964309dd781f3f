//! The checks of `patronictl doctor`, based on the DCS and the members' responses. No I/O.

mod absent;
mod adoption;
mod archive;
mod backups;
mod check;
mod dcs;
mod defaults;
mod hba;
mod host;
mod leases;
mod logical_slots;
mod machines;
mod members;
mod membership;
mod service;
mod settings;
mod sites;
mod slots;
pub mod stale_indexes;
mod startup;
mod subscriptions;
mod vip;

pub(super) use absent::absent;
pub use adoption::{CLIENT_CA_REMEDY, until_restart, wal_limit_for};
pub use check::Check;
pub use dcs::DcsReport;
pub use host::takeover_warnings;
pub(super) use leases::least_ttl;
pub use service::Commits;

use super::response::{Response, by_date, exact};
use crate::cluster::{Cluster, Member};
use crate::config::DynamicConfig;
use crate::ha::forecast::Succession;
use crate::ha::site_loss::SiteLoss;
use crate::reports::{Checkup, MemberStatus};
use crate::types::Wall;
use indexmap::{IndexMap, IndexSet};
use serde::Serialize;
use serde_json::{Value, json};
use std::time::Duration;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Ok,
    /// The check could not be performed.
    Unknown,
    /// Needs attention.
    Warning,
    /// Availability or data are at risk.
    Critical,
}

impl Severity {
    /// The exit code, following the convention of monitoring plugins.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Warning => 1,
            Self::Critical => 2,
            Self::Unknown => 3,
        }
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Warning => "WARNING",
            Self::Critical => "CRITICAL",
            Self::Unknown => "UNKNOWN",
        }
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Finding {
    pub check: Check,
    /// `None`: the finding concerns the entire cluster.
    pub member: Option<String>,
    #[serde(rename = "grade")]
    pub severity: Severity,
    pub text: String,
    /// What to do; empty if the severity is `Ok`.
    pub advice: String,
    /// The slot, disk, certificate or parameter, if the check can have several critical findings for one member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
}

#[derive(Debug, Default)]
pub struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, severity: Severity, check: Check, member: Option<&str>, text: impl Into<String>, advice: &str) {
        // Both can quote names that users of the database have chosen, and a line break would forge a finding.
        let text = text.into().replace(char::is_control, " ");
        let advice = advice.replace(char::is_control, " ");
        self.0.push(Finding { check, member: member.map(str::to_owned), severity, text, advice, subject: None });
    }

    /// Sets the subject of the findings that `check` adds.
    fn about(&mut self, subject: &str, check: impl FnOnce(&mut Self)) {
        let before = self.0.len();
        check(self);
        self.0.iter_mut().skip(before).for_each(|finding| finding.subject = Some(subject.to_owned()));
    }

    fn warning(&mut self, check: Check, member: Option<&str>, text: impl Into<String>, advice: &str) {
        self.add(Severity::Warning, check, member, text, advice);
    }

    fn critical(&mut self, check: Check, member: Option<&str>, text: impl Into<String>, advice: &str) {
        self.add(Severity::Critical, check, member, text, advice);
    }

    fn ok(&mut self, check: Check, member: Option<&str>, text: impl Into<String>) {
        self.add(Severity::Ok, check, member, text, "");
    }
}

pub struct MemberReport<'a> {
    pub member: &'a Member,
    /// The response to GET /patroni, or the error message.
    pub status: Result<MemberStatus, String>,
    /// The response to GET /doctor; `None` if the agent does not support it.
    pub checkup: Option<Checkup>,
    /// The certificate that its REST API presents; `None` without TLS.
    pub shown: Option<crate::reports::CertificateFile>,
    /// The lower and upper bound of its clock offset from ours, in seconds.
    pub clock: Option<(f64, f64)>,
}

impl<'a> MemberReport<'a> {
    /// Parses the member's responses to GET /patroni and GET /doctor.
    #[must_use]
    pub fn new(member: &'a Member, status: &Response, doctor: Option<&Response>) -> Self {
        let checkup: Option<Checkup> = doctor.and_then(Response::read);
        Self {
            member,
            status: match &status.result {
                Ok(_) => status.read().ok_or_else(|| "the response is not a valid status".to_owned()),
                Err(reason) => Err(reason.clone()),
            },
            clock: doctor
                .zip(checkup.as_ref())
                .map(|(response, c)| exact(response, c.time))
                .or_else(|| by_date(status)),
            shown: checkup.as_ref().and_then(|checkup| checkup.server.shown_certificate.clone()),
            checkup,
        }
    }

    pub(super) fn name(&self) -> &str {
        self.member.name.as_str()
    }

    fn runs_python(&self) -> bool {
        self.member.runs_python()
    }

    pub(super) fn state(&self) -> Option<&str> {
        self.status.as_ref().ok()?.state.as_deref()
    }

    fn server_version(&self) -> Option<String> {
        Some(super::units::server_version(self.status.as_ref().ok()?.server_version??.0.into()))
    }

    /// The `application_name` of each replication connection to its server.
    fn replication_clients(&self) -> impl Iterator<Item = &str> {
        let rows = self.status.iter().flat_map(|status| status.replication.iter().flatten());
        rows.filter_map(|row| row.application_name.as_deref())
    }

    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.checkup.as_ref()?.server.settings.get(name).map(String::as_str)
    }
}

/// The input of the checks.
pub struct ClusterReport<'a> {
    /// The cluster's name, for the commands in the advice.
    pub name: &'a str,
    pub cluster: &'a Cluster,
    /// The settings from the dynamic configuration.
    pub global: DynamicConfig,
    /// Errors in the dynamic configuration.
    pub complaints: Vec<String>,
    pub members: Vec<MemberReport<'a>>,
    /// The minimum number of members, if given.
    pub expected: Option<usize>,
    pub succession: Succession,
    /// What the loss of each site would do.
    pub sites: Vec<SiteLoss>,
    /// How long the local read of the DCS took.
    pub store: Duration,
    /// The state of the DCS itself.
    pub dcs: DcsReport,
    /// Certificates of `patronictl` itself.
    pub own_certificates: Vec<crate::reports::CertificateFile>,
    pub now: Wall,
}

/// All findings, the worst first.
#[must_use]
pub fn examine(report: &ClusterReport<'_>) -> Vec<Finding> {
    let mut findings = Findings::default();
    service::examine(report, &mut findings);
    members::examine(report, &mut findings);
    absent::examine(report, &mut findings);
    machines::examine(report, &mut findings);
    slots::examine(report, &mut findings);
    subscriptions::examine(report, &mut findings);
    stale_indexes::examine(report, &mut findings);
    host::examine(report, &mut findings);
    startup::examine(report, &mut findings);
    adoption::examine(report, &mut findings);
    archive::examine(report, &mut findings);
    backups::examine(report, &mut findings);
    dcs::examine(&report.dcs, &mut findings);
    membership::examine(report, &mut findings);
    hba::examine(report, &mut findings);
    leases::examine(report, &mut findings);
    sites::examine(report, &mut findings);
    vip::examine(report, &mut findings);
    settings::examine(report, &mut findings);
    let mut all = findings.0;
    all.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    all
}

#[must_use]
pub fn worst<'f>(findings: impl IntoIterator<Item = &'f Finding>) -> Severity {
    findings.into_iter().map(|f| f.severity).max().unwrap_or(Severity::Unknown)
}

/// Replaces each long series of findings with the same severity, check and advice by its first few and a count.
#[must_use]
pub fn grouped(findings: &[Finding]) -> Vec<Finding> {
    const LONG: usize = 12;
    const EXAMPLES: usize = 3;
    let mut series: IndexMap<_, Vec<&Finding>> = IndexMap::new();
    for finding in findings {
        series.entry((finding.severity.code(), finding.check, &finding.advice)).or_default().push(finding);
    }
    let (mut out, mut seen) = (Vec::new(), IndexSet::new());
    for finding in findings {
        let key = (finding.severity.code(), finding.check, &finding.advice);
        let Some(like) = series.get(&key).filter(|like| like.len() > LONG) else {
            out.push(finding.clone());
            continue;
        };
        if seen.insert(key) {
            let (examples, rest) = like.split_at(EXAMPLES);
            let members: IndexSet<&str> = rest.iter().filter_map(|it| it.member.as_deref()).collect();
            let on = match members.len() {
                0 => String::new(),
                1..=4 => format!(" on {}", members.into_iter().collect::<Vec<_>>().join(", ")),
                count => format!(" on {count} members"),
            };
            let text = format!("{} more like these{on}; `patronictl doctor -f json` lists all", rest.len());
            out.extend(examples.iter().map(|it| Finding { advice: String::new(), ..(*it).clone() }));
            out.push(Finding { member: None, text, ..finding.clone() });
        }
    }
    out
}

/// Which checks the text report lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listed {
    All,
    /// The checks that have passed are only counted.
    Problems,
}

/// The text report. Its first line is a summary for monitoring. Each part has a heading, which may be empty.
#[must_use]
pub fn text(cluster: &str, parts: &[(String, Vec<Finding>)], listed: Listed) -> String {
    let all = || parts.iter().flat_map(|(_, findings)| findings);
    let count = |severity| all().filter(|f| f.severity == severity).count();
    let mut out = format!(
        "{}: cluster {cluster}: {} checks, {} critical, {} warning, {} unknown\n",
        worst(all()).name(),
        all().count(),
        count(Severity::Critical),
        count(Severity::Warning),
        count(Severity::Unknown)
    );
    for (heading, findings) in parts {
        let mut findings = grouped(findings);
        findings.retain(|it| listed == Listed::All || it.severity != Severity::Ok || it.text == service::ASYNCHRONOUS);
        if !findings.is_empty() {
            out += heading;
        }
        for Finding { check, member, severity, text, advice, .. } in &findings {
            let subject = member.as_ref().map_or_else(|| check.to_string(), |name| format!("{check} of {name}"));
            let advice = if advice.is_empty() { String::new() } else { format!("\n{:9} {advice}", "") };
            out += &format!("{:<9} {subject}: {text}{advice}\n", severity.name());
        }
    }
    let passed = count(Severity::Ok);
    if listed == Listed::Problems && passed > 0 {
        out += &format!("{:<9} {passed} of {} checks passed; --all lists them\n", Severity::Ok.name(), all().count());
    }
    out
}

/// The JSON report.
#[must_use]
pub fn report(cluster: &str, findings: &[Finding]) -> Value {
    let severity = worst(findings);
    json!({"cluster": cluster, "grade": severity, "code": severity.code(), "checks": findings})
}

/// The findings for a cluster that could not be examined.
#[must_use]
pub fn unexamined(reason: &str) -> Vec<Finding> {
    let mut findings = Findings::default();
    findings.add(Severity::Unknown, Check::Examination, None, reason, "");
    findings.0
}

/// Its JSON report.
#[must_use]
pub fn no_report(cluster: Option<&str>, reason: &str) -> Value {
    let severity = Severity::Unknown;
    json!({"cluster": cluster, "grade": severity, "code": severity.code(), "checks": unexamined(reason)})
}

#[cfg(test)]
#[path = "../doctor_tests.rs"]
mod tests;
