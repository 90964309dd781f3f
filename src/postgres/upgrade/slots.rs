//! From PostgreSQL 17 on, `pg_upgrade` keeps logical slots, and refuses any whose consumer has not confirmed all WAL. The
//! stop of the primary waits only for a limited time, so each consumer is timed with a marker beforehand.

use super::Work;
use super::sql::{self, column};
use crate::cluster::operation::{LOGICAL_STALL_TIMEOUT, TaskReport};
use crate::postgres::PgError;
use crate::postgres::connection::local;
use crate::postgres::connection::session::{Row, Session};
use crate::postgres::process::program::pause;
use crate::postgres::slots::list;
use crate::types::{Lsn, Mono};
use std::collections::BTreeMap;
use std::time::Duration;

/// The markers for each slot just before the stop. A consumer with a timer needs its full period only for the second one.
pub(super) const FINAL_MARKERS: u32 = 2;
/// A stop without any progress is escalated after this time.
const MAX_WAIT: Duration = Duration::from_mins(5);
const POLL: Duration = Duration::from_millis(100);
/// This record is no change that a consumer would have to read.
const NEW_WAL: &str = "SELECT pg_catalog.pg_log_standby_snapshot()";
const SAMPLES: &str = "SELECT slot_name, confirmed_flush_lsn, sent_lsn, write_lsn, reply_time, \
        pid IS NOT NULL AND (reply_time IS NOT NULL OR flush_lsn IS NULL OR setting::int NOT BETWEEN 1 AND 120000) \
    FROM pg_catalog.pg_replication_slots LEFT JOIN pg_catalog.pg_stat_replication ON pid = active_pid, \
        pg_catalog.pg_settings WHERE name = 'wal_sender_timeout' AND slot_type = 'logical'";
/// pg_recvlogical confirms every 10 s by default, and at once when a stopping server asks it.
const PROMPT: Duration = Duration::from_secs(12);
/// A reply within this time can have been sent before the marker arrived.
const TRANSIT: Duration = Duration::from_secs(1);
/// A consumer that needs just as long as the stop waits, as one that confirms once a minute does, can lose that race.
const MARGIN: Duration = Duration::from_secs(2);
const REMEDY: &str = "Let it confirm keepalives or heartbeats, or drop the slot";
const REMEDY_IF_SLOW: &str = "Stop the writes until it has confirmed all changes";

/// The state of a slot and its WAL sender.
#[derive(Clone, Debug, Default, PartialEq)]
struct Sample {
    pub confirmed: Lsn,
    pub sent: Lsn,
    /// What the consumer has reported as received.
    pub received: Lsn,
    /// Empty if the consumer sends no time.
    pub reply_time: String,
    /// Its replies would show. Some consumers send no time; they count as asked if the server asks within the test, at half
    /// of `wal_sender_timeout`.
    pub may_be_unasked: bool,
}

#[derive(Debug, PartialEq)]
enum Finding {
    Warning(String),
    Obstacle(String),
}

/// One marker for one slot.
struct Trial {
    marker: Lsn,
    began: Mono,
    first: Sample,
    last: Sample,
    /// The stop waits for as long as the consumer reads a backlog, so that time does not count.
    sent_at: Option<Mono>,
    /// It has replied to the marker without confirming it, so being asked by the stopping server will not hurry it.
    has_withheld: bool,
}

impl Trial {
    pub fn new(marker: Lsn, first: Sample, now: Mono) -> Self {
        Self { marker, began: now, last: first.clone(), first, sent_at: None, has_withheld: false }
    }

    pub fn observe(&mut self, sample: Sample, now: Mono) {
        if sample.sent >= self.marker {
            let has_arrived = now.since(*self.sent_at.get_or_insert(now)) > TRANSIT;
            let has_replied = sample.reply_time != self.last.reply_time || sample.confirmed != self.last.confirmed;
            let knows_marker = sample.received >= self.marker || (has_arrived && has_replied);
            self.has_withheld |= knows_marker && sample.confirmed < self.marker;
        }
        self.last = sample;
    }

    pub fn is_confirmed(&self) -> bool {
        self.last.confirmed >= self.marker
    }

    /// `limit` is the time for which the stop would wait.
    pub fn is_over(&self, limit: Duration, now: Mono) -> bool {
        // Debezium confirms once a minute by default.
        self.is_confirmed() || now.since(self.began) >= limit.max(Duration::from_mins(1)) + Duration::from_secs(10)
    }

    pub fn finding(&self, slot: &str, limit: Duration, now: Mono) -> Option<Finding> {
        let consumer = format!("the consumer of the logical slot {slot}");
        let waited = now.since(self.began);
        let delay = self.sent_at.map_or(Duration::ZERO, |sent_at| now.since(sent_at));
        let advances = self.last.confirmed > self.first.confirmed;
        if self.has_withheld && delay + MARGIN > limit && advances {
            let (bound, seconds) = (if self.is_confirmed() { "" } else { "more than " }, delay.as_secs());
            return Some(Finding::Obstacle(format!(
                "{consumer} takes {bound}{seconds} s to confirm new WAL, but the stop of the primary waits only {} s. Let \
                 it confirm sooner, or raise primary_stop_client_timeout, which adds that time to the downtime",
                limit.as_secs()
            )));
        }
        if self.is_confirmed() {
            return (waited > PROMPT).then(|| {
                Finding::Warning(format!(
                    "{consumer} confirms late. The stop of the primary waits for it, and the upgrade is reverted if it \
                     stalls for longer than primary_stop_client_timeout"
                ))
            });
        }
        let text = format!("{consumer} has not confirmed new WAL within {} s", waited.as_secs());
        let is_unasked =
            self.last.may_be_unasked && self.last.reply_time == self.first.reply_time && !self.has_withheld;
        Some(if advances {
            Finding::Warning(format!(
                "{text}, but advances. The upgrade is reverted unless it catches up. {REMEDY_IF_SLOW}"
            ))
        } else if is_unasked {
            Finding::Warning(format!(
                "{text}, and has sent nothing, which wal_sender_timeout allows. The upgrade is reverted unless it \
                 confirms when the stopping primary asks it"
            ))
        } else {
            Finding::Obstacle(format!("{text} and stands still, so pg_upgrade would refuse the slot. {REMEDY}"))
        })
    }
}

async fn samples(session: &Session) -> Result<BTreeMap<String, Sample>, PgError> {
    let sample = |row: &Row| {
        let [confirmed, sent, received] = [1, 2, 3].map(|column| row.parse(column).unwrap_or_default());
        let reply_time = row.text(4).unwrap_or_default().to_owned();
        Some((row.text(0)?.to_owned(), Sample { confirmed, sent, received, reply_time, may_be_unasked: row.flag(5) }))
    };
    Ok(session.query_within(SAMPLES, sql::QUERY_TIMEOUT).await?.iter().filter_map(sample).collect())
}

/// Writes markers for each slot, one after the other, and watches whether its consumer confirms them in time.
pub(super) async fn test(work: &Work<'_>, markers: u32) -> Result<TaskReport, PgError> {
    let session = sql::connect(&local::conninfo(work.instance)).await?;
    let (mut report, clock) = (TaskReport::default(), work.instance.clock());
    let unread = list::load(&session).await?.into_iter().filter(|slot| slot.logical.is_some() && !slot.active);
    report.obstacles.extend(unread.map(|slot| {
        let name = slot.name;
        format!("the logical slot {name} has no client that reads it to the end; connect its client, or drop it")
    }));
    if !report.obstacles.is_empty() {
        return Ok(report);
    }
    let begin = async |sample: Sample| {
        let marker = column(&session, NEW_WAL).await?.concat();
        let marker = marker.parse().map_err(|_| PgError::Sql(format!("{marker} is no LSN")))?;
        Ok::<_, PgError>(Trial::new(marker, sample, clock.mono()))
    };
    let mut trials = Vec::new();
    for (slot, sample) in samples(&session).await? {
        trials.push((slot, markers, begin(sample).await?));
    }
    let limit = match work.instance.settings().global.primary_stop_client_timeout {
        None => LOGICAL_STALL_TIMEOUT,
        Some(Duration::ZERO) => MAX_WAIT,
        Some(configured) => configured.min(MAX_WAIT),
    };
    while let Some((first, ..)) = trials.first() {
        work.activity.update(|| format!("waiting for the consumer of slot {first} to confirm new WAL"));
        pause(POLL, work.cancel).await?;
        let (mut current, now) = (samples(&session).await?, clock.mono());
        for (slot, left, mut trial) in std::mem::take(&mut trials) {
            // The slot has been dropped.
            let Some(sample) = current.remove(&slot) else { continue };
            trial.observe(sample.clone(), now);
            if !trial.is_over(limit, now) {
                trials.push((slot, left, trial));
                continue;
            }
            match trial.finding(&slot, limit, now) {
                Some(Finding::Obstacle(text)) => report.obstacles.push(text),
                _ if trial.is_confirmed() && left > 1 => trials.push((slot, left - 1, begin(sample).await?)),
                Some(Finding::Warning(text)) => report.warnings.push(text),
                None => {}
            }
        }
    }
    Ok(report)
}

/// Adds what to do if `pg_upgrade` has refused a slot.
pub(super) fn with_remedy(error: PgError) -> PgError {
    match error {
        PgError::Program(text) if text.contains("invalid logical slots") => PgError::Program(format!(
            "{text}. Its consumer did not confirm the last WAL when the primary stopped. {REMEDY_IF_SLOW}, \
             and try again. If it confirms only changes, turn on its heartbeats or drop the slot"
        )),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `consumer` gives the confirmed, sent and received positions at each second. The marker is at 100.
    fn finding(limit: u64, consumer: impl Fn(u64) -> [u64; 3]) -> String {
        let (limit, at) = (Duration::from_secs(limit), |second| Mono::default() + Duration::from_secs(second));
        let sample = |second| {
            let [confirmed, sent, received] = consumer(second).map(Lsn);
            Sample { confirmed, sent, received, reply_time: String::new(), may_be_unasked: true }
        };
        let mut trial = Trial::new(Lsn(100), sample(0), at(0));
        let end = (0..).find(|second| {
            trial.observe(sample(*second), at(*second));
            trial.is_over(limit, at(*second))
        });
        format!("{:?}", trial.finding("s", limit, at(end.unwrap())))
    }

    #[test]
    fn only_a_consumer_that_the_stop_would_not_wait_for_is_an_obstacle() {
        let late = |delay: u64| move |second: u64| [if second < delay { 1 } else { 100 }, 100, 100];
        let when_asked = |second| if second < 45 { [1, 100, 1] } else { [100; 3] };
        let with_backlog = |second: u64| [second.min(49) + 51 * u64::from(second >= 55), second * 2, second * 2];
        for (found, kind, text) in [
            (finding(30, late(5)), "None", ""),
            (finding(30, late(20)), "Some(Warning", "confirms late"),
            (
                finding(30, late(60)),
                "Some(Obstacle",
                "takes 60 s to confirm new WAL, but the stop of the primary waits only 30",
            ),
            (finding(60, late(59)), "Some(Obstacle", "waits only 60"),
            (finding(120, late(100)), "Some(Warning", "confirms late"),
            (finding(30, |second| [second, 100, 100]), "Some(Obstacle", "more than 70 s"),
            (finding(30, late(999)), "Some(Obstacle", "stands still"),
            (finding(30, when_asked), "Some(Warning", "confirms late"),
            (finding(30, |_| [1, 100, 1]), "Some(Warning", "has sent nothing"),
            (finding(30, with_backlog), "Some(Warning", "confirms late"),
            (finding(30, |second| [second; 3]), "Some(Warning", "but advances"),
        ] {
            assert!(found.starts_with(kind) && found.contains(text), "{found} is not {kind}: {text}");
        }
    }
}
