//! Finds the end of a stopped server's WAL with pg_waldump (pg_xlogdump before 10).

use super::controldata::ControlFile;
use crate::cluster::ControlState;
use crate::postgres::instance::Instance;
use crate::postgres::{PgError, ShutdownPoint};
use crate::sys;
use crate::types::{Lsn, Timeline};
use regex_lite::Regex;
use std::sync::LazyLock;
use std::time::Duration;
use tracing::error;

/// pg_waldump reads only one or two records.
const TIMEOUT: Duration = Duration::from_secs(10);
const PAGE_SIZE: u64 = 8192;

/// A record as pg_waldump prints it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Record {
    manager: String,
    length: u64,
    lsn: Lsn,
    previous: Lsn,
    description: String,
}

static RECORD: LazyLock<Option<Regex>> = LazyLock::new(|| {
    Regex::new(
        r"^rmgr:\s+(.+?)\s+len \(rec/tot\):\s+\d+/\s+(\d+), tx:\s+\d+, lsn: ([0-9A-Fa-f]+/[0-9A-Fa-f]+), prev ([0-9A-Fa-f]+/[0-9A-Fa-f]+), .*?desc: (.+)",
    )
    .ok()
});

impl Record {
    fn parse(line: &str) -> Option<Self> {
        let found = RECORD.as_ref()?.captures(line)?;
        Some(Self {
            manager: found.get(1)?.as_str().to_owned(),
            length: found.get(2)?.as_str().parse().ok()?,
            lsn: found.get(3)?.as_str().parse().ok()?,
            previous: found.get(4)?.as_str().parse().ok()?,
            description: found.get(5)?.as_str().trim().to_owned(),
        })
    }

    fn is_shutdown_checkpoint(&self) -> bool {
        let text = self.description.to_lowercase();
        self.manager == "XLOG" && text.starts_with("checkpoint") && text.ends_with("shutdown")
    }

    fn is_switch(&self) -> bool {
        ["xlog switch", "SWITCH"].contains(&self.description.as_str())
    }
}

/// Where the WAL of a cleanly stopped primary ends. With archiving on, WAL is switched before the shutdown checkpoint
/// is written, and a standby that has the switch record has all data. `None` unless the cluster state is "shut down".
pub async fn shutdown_point(instance: &Instance, control: &ControlFile) -> Option<ShutdownPoint> {
    let control = control.read().await?;
    if control.state != ControlState::ShutDown || control.checkpoint_lsn == Lsn(0) {
        return None;
    }
    let checkpoint = control.checkpoint_lsn;
    let switch = match record(instance, control.timeline, checkpoint).await {
        Some(last) if last.is_shutdown_checkpoint() => record(instance, control.timeline, last.previous).await,
        _ => None,
    };
    let release = switch.filter(Record::is_switch).map_or(checkpoint, |record| record.lsn);
    Some(ShutdownPoint { checkpoint, release })
}

/// The record that starts exactly at `lsn`.
async fn record(instance: &Instance, timeline: Timeline, lsn: Lsn) -> Option<Record> {
    let (out, err) = run(instance, timeline, lsn, 1).await.map_err(|e| error!("{e}")).ok()?;
    let record = Record::parse(out.lines().next()?).filter(|r| r.lsn == lsn);
    record.filter(|_| err.trim().is_empty())
}

/// The end of the last WAL record, which starts at `lsn`. It is parsed from the error about the missing next record.
///
/// # Errors
/// [`PgError::Program`] if pg_waldump cannot be run or its output is unexpected.
pub async fn record_end(instance: &Instance, timeline: Timeline, lsn: Lsn) -> Result<Lsn, PgError> {
    let (out, err) = run(instance, timeline, lsn, 2).await?;
    parse_end(lsn, &out, &err).ok_or_else(|| {
        error!("Failed to parse {} output", name(instance));
        error!(" stdout={}", out.trim_end());
        error!(" stderr={}", err.trim_end());
        PgError::Program(format!("Failed to parse {} output", name(instance)))
    })
}

fn parse_end(lsn: Lsn, out: &str, err: &str) -> Option<Lsn> {
    let (out, err) = (out.trim_end(), err.trim_end());
    let one_line = |text: &str| text.lines().count() == 1;
    let record = Record::parse(out).filter(|record| record.lsn == lsn && one_line(out) && one_line(err))?;
    // If the record fills its page, the error is about the next page or file, and has no LSN.
    if (lsn.0 % PAGE_SIZE).checked_add(record.length)?.div_ceil(8) == PAGE_SIZE / 8 {
        return lsn.0.checked_next_multiple_of(PAGE_SIZE).map(Lsn);
    }
    // "... error in WAL record at 0/182E220: invalid record length at 0/182E298: expected at least 24, got 0" (16 and
    // later), ": wanted 24, got 0" (until 15), nothing more until 9.5. From 19 on positions have leading zeros.
    let (record, tail) = err.split_once("error in WAL record at ")?.1.split_once(": invalid record length at ")?;
    tail.split(':').next()?.parse().ok().filter(|_| record.parse().ok() == Some(lsn))
}

#[must_use]
pub fn name(instance: &Instance) -> &'static str {
    if instance.major_version().is_some_and(|v| !v.at_least(100_000)) { "pg_xlogdump" } else { "pg_waldump" }
}

/// Returns standard output and standard error. The exit code is ignored, because pg_waldump treats a missing next
/// record as an error.
async fn run(instance: &Instance, timeline: Timeline, lsn: Lsn, limit: u32) -> Result<(String, String), PgError> {
    let name = name(instance);
    let mut command = tokio::process::Command::new(instance.bin(name));
    command.args(["-t", &timeline.to_string(), "-s", &lsn.to_string(), "-n", &limit.to_string()]);
    command.arg("-p").arg(instance.wal_dir());
    command.env("LANG", "C").env("LC_ALL", "C").env("PGDATA", instance.data_dir());
    let output = sys::output(&mut command, TIMEOUT).await;
    let output = output
        .map_err(|e| PgError::Program(format!("Failed to execute `{name} -t {timeline} -s {lsn} -n {limit}`: {e}")))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok((text(&output.stdout), text(&output.stderr)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECKPOINT: &str = "rmgr: XLOG        len (rec/tot):    114/   114, tx:          0, lsn: 0/03000028, \
        prev 0/02000110, desc: CHECKPOINT_SHUTDOWN redo 0/3000028; tli 1; prev tli 1; fpw true; xid 0:736; oid 24576; \
        multi 1; offset 0; oldest xid 727 in DB 1; oldest running xid 0; shutdown";
    const SWITCH: &str = "rmgr: XLOG        len (rec/tot):     24/    24, tx:          0, lsn: 0/02000110, \
        prev 0/020000D8, desc: SWITCH ";

    #[test]
    fn records_are_read() {
        let checkpoint = Record::parse(CHECKPOINT).unwrap();
        assert_eq!((checkpoint.lsn, checkpoint.previous), (Lsn(0x300_0028), Lsn(0x200_0110)));
        assert!(checkpoint.is_shutdown_checkpoint() && !checkpoint.is_switch());
        let switch = Record::parse(SWITCH).unwrap();
        assert!(switch.is_switch() && !switch.is_shutdown_checkpoint());
        let online = CHECKPOINT.replace("_SHUTDOWN", "_ONLINE").replace("; shutdown", "; online");
        assert!(!Record::parse(&online).unwrap().is_shutdown_checkpoint());
        assert_eq!(Record::parse("pg_waldump: fatal: could not find a valid record"), None);
    }

    #[test]
    fn the_end_of_the_last_record_is_read_from_the_error() {
        let lsn = Lsn(0x300_0028);
        for ending in [": expected at least 24, got 0", ": wanted 24, got 0", ""] {
            let err = format!(
                "pg_waldump: fatal: error in WAL record at 0/3000028: invalid record length at 0/30000A0{ending}\n"
            );
            assert_eq!(parse_end(lsn, CHECKPOINT, &err), Some(Lsn(0x300_00A0)));
        }
        let padded =
            "error in WAL record at 0/03000028: invalid record length at 0/030000A0: expected at least 24, got 0";
        assert_eq!(parse_end(lsn, CHECKPOINT, padded), Some(Lsn(0x300_00A0)));
        assert_eq!(parse_end(lsn, CHECKPOINT, &padded.replace("0/03000028", "0/03000020")), None);
        assert_eq!(parse_end(lsn, CHECKPOINT, ""), None);
        assert_eq!(parse_end(lsn, SWITCH, "error in WAL record at 0/3000028: invalid record length at 0/1"), None);
        assert_eq!(parse_end(lsn, "", "x"), None);
    }

    #[test]
    fn a_last_record_that_fills_its_page_ends_at_the_next_page() {
        let at = |lsn: &str| CHECKPOINT.replace("lsn: 0/03000028", &format!("lsn: {lsn}"));
        let err = "pg_waldump: error: error in WAL record at 0/1501F88: invalid magic number 0000 in log segment \
                   000000010000000000000001, offset 5251072";
        assert_eq!(parse_end(Lsn(0x150_1F88), &at("0/01501F88"), err), Some(Lsn(0x150_2000)));
        assert_eq!(parse_end(Lsn(0x150_1F80), &at("0/01501F80"), err), None, "a part of another record follows");
    }
}
