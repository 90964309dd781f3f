//! `patronictl doctor`: checks of a cluster, from what the store and the members have told. No I/O here.

mod absent;
mod leases;
mod machines;
mod members;
mod settings;

use super::answer::{Answer, by_date, exact};
use crate::cluster::{Checkup, Cluster, Member};
use crate::config::Global;
use crate::dcs::StoreServer;
use crate::ha::forecast::Succession;
use crate::types::Wall;
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// How bad it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Grade {
    /// As it should be.
    Ok,
    /// It could not be found out.
    Unknown,
    /// It should be looked at.
    Warning,
    /// Service or data are in danger.
    Critical,
}

impl Grade {
    /// The exit code by the convention of monitoring plugins.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Warning => 1,
            Self::Critical => 2,
            Self::Unknown => 3,
        }
    }

    fn name(self) -> &'static str {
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
    /// Which check.
    pub check: &'static str,
    /// The member it is about; `None`: the cluster.
    pub member: Option<String>,
    /// How bad.
    pub grade: Grade,
    /// What was found.
    pub text: String,
    /// What to do next; empty when all is well.
    pub advice: String,
}

/// Collects findings.
#[derive(Debug, Default)]
pub struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, grade: Grade, check: &'static str, member: Option<&str>, text: impl Into<String>, advice: &str) {
        let (text, advice) = (text.into(), advice.to_owned());
        self.0.push(Finding { check, member: member.map(str::to_owned), grade, text, advice });
    }

    fn ok(&mut self, check: &'static str, member: Option<&str>, text: impl Into<String>) {
        self.add(Grade::Ok, check, member, text, "");
    }
}

/// What is known of one member.
pub struct MemberReport<'a> {
    /// As the store has it.
    pub member: &'a Member,
    /// Its status, or why it gave none.
    pub status: Result<Map<String, Value>, String>,
    /// What only its agent can see; `None`: it does not tell.
    pub checkup: Option<Checkup>,
    /// The certificate that its REST API shows; `None`: it speaks no TLS.
    pub shown: Option<crate::cluster::CertificateFile>,
    /// Its clock less ours in seconds: at least and at most.
    pub clock: Option<(f64, f64)>,
}

impl<'a> MemberReport<'a> {
    /// Reads the member's answers to GET /patroni and GET /doctor.
    #[must_use]
    pub fn new(member: &'a Member, status: &Answer, doctor: Option<&Answer>) -> Self {
        let checkup: Option<Checkup> = doctor.and_then(Answer::read);
        Self {
            member,
            status: match &status.result {
                Ok(_) => status.read().ok_or_else(|| "its answer is no status".to_owned()),
                Err(reason) => Err(reason.clone()),
            },
            clock: doctor.zip(checkup.as_ref()).map(|(answer, c)| exact(answer, c.time)).or_else(|| by_date(status)),
            checkup,
            shown: None,
        }
    }

    fn name(&self) -> &str {
        self.member.name.as_str()
    }

    /// A part of its status.
    fn told(&self, key: &str) -> Option<&Value> {
        self.status.as_ref().ok()?.get(key)
    }

    fn setting(&self, name: &str) -> Option<&str> {
        self.checkup.as_ref()?.server.settings.get(name).map(String::as_str)
    }
}

/// All that is examined.
pub struct ClusterReport<'a> {
    /// The store.
    pub cluster: &'a Cluster,
    /// Settings by the dynamic configuration, and what is wrong with it.
    pub global: Global,
    /// See [`ClusterReport::global`].
    pub complaints: Vec<String>,
    /// All members.
    pub members: Vec<MemberReport<'a>>,
    /// So many members there should be at least, if that was said.
    pub expected: Option<usize>,
    /// Who could take over.
    pub succession: Succession,
    /// How long our own read of the store took.
    pub store: Duration,
    /// The program that keeps the store, where it tells.
    pub store_server: Option<StoreServer>,
    /// Certificates of `patronictl` itself.
    pub own_certificates: Vec<crate::cluster::CertificateFile>,
    /// The present moment.
    pub now: Wall,
}

/// All findings, the worst first.
#[must_use]
pub fn examine(report: &ClusterReport<'_>) -> Vec<Finding> {
    let mut findings = Findings::default();
    members::examine(report, &mut findings);
    absent::examine(report, &mut findings);
    machines::examine(report, &mut findings);
    leases::examine(report, &mut findings);
    settings::examine(report, &mut findings);
    let mut all = findings.0;
    all.sort_by_key(|finding| std::cmp::Reverse(finding.grade));
    all
}

/// The worst grade.
#[must_use]
pub fn worst<'f>(findings: impl IntoIterator<Item = &'f Finding>) -> Grade {
    findings.into_iter().map(|f| f.grade).max().unwrap_or(Grade::Unknown)
}

/// For people and monitoring: the first line says it all. Each part has a line above its findings, or an empty text.
#[must_use]
pub fn text(cluster: &str, parts: &[(String, Vec<Finding>)]) -> String {
    let all = || parts.iter().flat_map(|(_, findings)| findings);
    let count = |grade| all().filter(|f| f.grade == grade).count();
    let mut out = format!(
        "{}: cluster {cluster}: {} checks, {} critical, {} warning, {} unknown\n",
        worst(all()).name(),
        all().count(),
        count(Grade::Critical),
        count(Grade::Warning),
        count(Grade::Unknown)
    );
    for (heading, findings) in parts {
        out += heading;
        for Finding { check, member, grade, text, advice } in findings {
            let subject = member.as_ref().map_or_else(|| (*check).to_owned(), |name| format!("{check} of {name}"));
            let advice = if advice.is_empty() { String::new() } else { format!("\n{:9} {advice}", "") };
            out += &format!("{:<9} {subject}: {text}{advice}\n", grade.name());
        }
    }
    out
}

/// For programs.
#[must_use]
pub fn report(cluster: &str, findings: &[Finding]) -> Value {
    let grade = worst(findings);
    json!({"cluster": cluster, "grade": grade, "code": grade.code(), "checks": findings})
}

/// The same when nothing could be examined.
#[must_use]
pub fn no_report(cluster: Option<&str>, reason: &str) -> Value {
    let mut findings = Findings::default();
    findings.add(Grade::Unknown, "examination", None, reason, "");
    json!({"cluster": cluster, "grade": Grade::Unknown, "code": Grade::Unknown.code(), "checks": findings.0})
}

#[cfg(test)]
#[path = "../doctor_tests.rs"]
mod tests;
