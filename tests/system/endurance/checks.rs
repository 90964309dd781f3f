//! The checks of docs/internals/endurance.md, except that of the outage.

use super::cluster::{APPLICATION, Cluster, REJECTED, STRANGER};
use super::history::now;
use regex_lite::Regex;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The times in seconds within which a cluster must heal, and report a fault or its end.
pub const HEALING: u64 = 90;
const REPORTING: u64 = 150;
/// The figures of `usage`, with the growth that is allowed beyond twice the first value.
const USAGE: [(&str, u64); 4] = [("kB of memory", 30_000), ("descriptors", 50), ("kB of files", 30_000), ("files", 50)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    Safety = 1,
    Outage,
    Healing,
    Reports,
    Remains,
}

#[derive(Debug)]
pub struct Failure(pub Check, pub String);

impl Check {
    pub fn of<T>(self, result: Result<T, String>) -> Result<T, Failure> {
        result.map_err(|reason| Failure(self, reason))
    }
}

/// Repeats an attempt until it succeeds, and otherwise returns its last error.
pub fn within<T>(seconds: u64, mut attempt: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    let end = Instant::now() + Duration::from_secs(seconds);
    let mut pause = Duration::from_secs(1);
    loop {
        let result = attempt();
        if result.is_ok() || Instant::now() > end {
            return result;
        }
        std::thread::sleep(pause);
        pause = pause.mul_f32(1.2).min(Duration::from_secs(5));
    }
}

impl Cluster {
    fn findings(&self, operator: &str) -> Result<Vec<Value>, String> {
        let report = self.json(operator, "patronictl doctor -f json")?;
        Ok(report["checks"].as_array().unwrap().iter().filter(|it| it["grade"] != "ok").cloned().collect())
    }

    /// The labels of each alert.
    fn alerts(&self) -> Result<Vec<Value>, String> {
        let response = self.json(APPLICATION, "alerts")?;
        let labels = response["data"]["alerts"].as_array().into_iter().flatten().map(|alert| alert["labels"].clone());
        Ok(labels.filter(|labels| labels["severity"] != "info").collect())
    }

    /// Fails unless a finding and an alert match the pattern.
    pub fn reports(&self, operator: &str, pattern: &str) -> Result<(), String> {
        let require = |kind: &str, reports: Vec<Value>| {
            let text = Value::from(reports).to_string();
            let is_reported = Regex::new(pattern).unwrap().is_match(&text.to_lowercase());
            is_reported.then_some(()).ok_or(format!("no {kind} matches `{pattern}`: {text}"))
        };
        require("alert", self.alerts()?)?;
        require("finding of doctor", self.findings(operator)?)
    }

    pub fn wait_for_report(&self, operator: &str, pattern: &str) -> Result<(), Failure> {
        // Archiving cannot fail before a segment is complete. The primary may have changed or stopped.
        self.servers.iter().for_each(|host| drop(self.run(host, "PGCONNECT_TIMEOUT=5 switch_wal")));
        Check::Reports.of(within(REPORTING, || self.reports(operator, pattern)))
    }

    fn is_quiet(&self, operator: &str) -> Result<(), String> {
        let mut reports = [self.findings(operator)?, self.alerts()?].concat();
        // The warnings that a topology explains.
        if self.setup.has("strict") && self.servers.len() == 2 {
            reports.retain(|it| !it.to_string().contains("no spare standby"));
        }
        // A new authority would let `patroni connect` tell that host by its certificate, so it comes afterwards.
        if !self.run(APPLICATION, "stray_host")?.trim().is_empty() {
            reports.retain(|it| !it.to_string().contains("on the disk of a removed host"));
        }
        if self.servers.iter().any(|host| self.run(host, "is_old_agent").is_ok()) {
            reports.retain(|it| it["check"] != "agent versions" && it["check"] != "agent builds");
        }
        reports.is_empty().then_some(()).ok_or(format!("a healed cluster reports {}", Value::from(reports)))
    }

    /// Waits for a condition. If necessary, runs the commands that `doctor` prints, and waits again.
    fn with_advice(&mut self, operator: &str, test: impl Fn(&mut Self) -> Result<(), String>) -> Result<(), String> {
        let Err(reason) = within(HEALING, || test(self)) else { return Ok(()) };
        let findings = self.findings(operator)?;
        let advice = findings.iter().filter_map(|finding| finding["advice"].as_str()?.split('`').nth(1));
        // The removal of a host would hide that it has not recovered.
        let commands: BTreeSet<_> =
            advice.filter(|it| it.starts_with("patronictl ") && !it.contains("remove")).collect();
        if commands.is_empty() {
            return Err(reason);
        }
        for command in commands {
            let result = self.run(operator, &format!("without_prompts {}", command.replace("CLUSTER", "prod")));
            println!("       doctor advises `{command}`: {}", result.err().unwrap_or("done".to_owned()));
        }
        within(HEALING / 2, || test(self))
    }

    /// Waits until all members and clients work, and no problem is reported.
    pub fn check_healed(&mut self, operator: &str) -> Result<(), Failure> {
        let since = now();
        Check::Healing.of(self.with_advice(operator, |cluster| {
            cluster.read_roles(operator)?;
            cluster.run(operator, "publish")?;
            cluster.history.read();
            match cluster.clients().iter().find(|(number, _)| !cluster.history.has_written_since(*number, since)) {
                Some((number, it)) => Err(format!("{it:?} cannot write: {:?}", cluster.history.errors(*number).last())),
                None => Ok(()),
            }
        }))?;
        Check::Reports.of(self.with_advice(operator, |cluster| cluster.is_quiet(operator)))
    }

    /// The part of the first check that needs no healthy cluster.
    pub fn check_access(&mut self) -> Result<(), Failure> {
        self.history.read();
        Check::Safety.of(self.history.check_one_primary())?;
        let log = std::fs::read_to_string(self.testbed.log_dir(REJECTED).join("application.log")).unwrap();
        match log.lines().find(|line| !line.starts_with("refused ")).or(log.is_empty().then_some("no attempt")) {
            Some(line) => Err(Failure(Check::Safety, format!("the rejected host: {line}"))),
            None => Ok(()),
        }
    }

    /// A clone or a removed member that keeps running gets neither rows nor readers.
    pub fn check_stray(&self) -> Result<(), String> {
        let host = self.run(APPLICATION, "stray_host")?;
        if !host.trim().is_empty() {
            self.run(host.trim(), "has_no_new_rows")?;
            within(10, || self.run(APPLICATION, "has_no_readers"))?;
        }
        Ok(())
    }

    /// Compares the acknowledged rows with those that a script prints on the primary.
    pub fn check_rows(&self, script: &str) -> Result<(), String> {
        self.history.check_rows(&self.run(self.servers[0], script)?, Duration::MAX)
    }

    /// Restores each repository alone on a new host. It must have every row up to the time that `backup list` offers.
    pub fn check_restores(&mut self) -> Result<(), String> {
        let (primary, recent) = (self.servers[0], now() - Duration::from_secs(5));
        self.run(primary, "switch_wal")?;
        self.run(STRANGER, "install_release current")?;
        for (name, pointer) in [("first", "/windows"), ("offsite", "/repositories/offsite/windows")] {
            let offered = within(REPORTING, || {
                let listed = self.json(primary, "ctl backup list -f json")?;
                let end = listed.pointer(pointer).and_then(|it| it.as_array()?.last()?["to"].as_str()?.parse().ok());
                let end = end.map(|time: jiff::Timestamp| time.as_duration().unsigned_abs());
                end.filter(|end| *end >= recent).ok_or(format!("the repository {name} has no recent rows: {listed}"))
            })?;
            let rows = self.run(STRANGER, &format!("restored_rows {name}"))?;
            self.history.read();
            self.history.check_rows(&rows, offered).map_err(|reason| format!("in the repository {name}, {reason}"))?;
        }
        Ok(())
    }

    /// `may_be_ahead`: the primary has failed, and rows that the subscriber lacks are copied to it.
    pub fn check_subscriber(&self, may_be_ahead: bool) -> Result<(), String> {
        self.run(self.servers[0], "mark_for_subscriber")?;
        self.run(APPLICATION, &format!("compare_subscriber {may_be_ahead}")).map(drop)
    }

    pub fn check_logs(&self) -> Result<(), String> {
        let secrets = std::fs::read_to_string(self.testbed.shared().join("secrets")).unwrap();
        let forbidden: BTreeSet<&str> = secrets.lines().chain(["panicked", "violates an invariant"]).collect();
        let logs = self.merged_logs();
        let Some(word) = forbidden.into_iter().find(|word| logs.contains(word)) else { return Ok(()) };
        Err(format!("a log has a secret or a panic: {}", logs.lines().find(|line| line.contains(word)).unwrap()))
    }

    pub fn check_usage(&mut self) -> Result<(), String> {
        for &host in &self.servers {
            let usage: Vec<u64> = self.run(host, "usage")?.split_whitespace().map(|it| it.parse().unwrap()).collect();
            let first = self.usage.entry(host).or_insert(usage.clone());
            for (((unit, growth), first), now) in USAGE.iter().zip(first.iter()).zip(usage) {
                if now > 2 * first + growth {
                    return Err(format!("the agent of {host} has grown from {first} to {now} {unit}"));
                }
            }
        }
        Ok(())
    }
}
