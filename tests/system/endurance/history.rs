//! What `application.py` has printed, in the terms of the checker of `tests/system/faults`.

use super::events::Discards;
use crate::faults::checker::{self, Found};
use crate::faults::record::{Accepted, Done, Moment, Reign, Step};
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// The clients from this number on are probes, whose rows may be lost.
const PROBES: u32 = 100;

/// The wall clock, which restore targets and logs use too.
pub fn now() -> Moment {
    UNIX_EPOCH.elapsed().unwrap()
}

pub struct History {
    log: BufReader<File>,
    line: String,
    /// The writes since the last check, with their clients.
    recent: Vec<(u32, Done)>,
    errors: Vec<(u32, String)>,
    /// The rows that must exist, and those that must not.
    kept: Vec<Done>,
    discarded: Vec<Done>,
}

impl History {
    pub fn open(log: &Path) -> Self {
        let log = BufReader::new(File::options().create(true).append(true).read(true).open(log).unwrap());
        Self { log, line: String::new(), recent: vec![], errors: vec![], kept: vec![], discarded: vec![] }
    }

    pub fn read(&mut self) {
        while self.log.read_line(&mut self.line).unwrap() > 0 && self.line.ends_with('\n') {
            let line = std::mem::take(&mut self.line);
            let moment = |text: &str| Duration::from_secs_f64(text.parse().unwrap());
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["ok", client, number, sent, acknowledged, node, timeline] => {
                    let by = Reign { node: node.parse().unwrap(), timeline: timeline.parse().unwrap() };
                    let accepted = Accepted { by, sent: moment(sent), acknowledged: moment(acknowledged) };
                    let client = client.parse().unwrap();
                    let done = Done { step: Step::Insert { client, number: number.parse().unwrap() }, accepted };
                    self.recent.push((client, done));
                    self.kept.extend((client < PROBES).then_some(done));
                }
                ["error", client, _, ref message @ ..] => {
                    self.errors.push((client.parse().unwrap(), message.join(" ")))
                }
                _ => panic!("the application has failed: {line}"),
            }
        }
    }

    /// Begins the next step. The last writes stay, because they name the present primary.
    pub fn forget_recent(&mut self) {
        self.recent.drain(..self.recent.len().saturating_sub(10));
        self.errors.clear();
    }

    fn of(&self, client: u32) -> impl DoubleEndedIterator<Item = Done> {
        self.recent.iter().filter(move |(it, _)| *it == client).map(|(_, done)| *done)
    }

    pub fn has_written_since(&self, client: u32, moment: Moment) -> bool {
        self.of(client).next_back().is_some_and(|done| done.accepted.sent > moment)
    }

    pub fn outage(&self, client: u32, from: Moment, until: Moment) -> Duration {
        checker::outage(&self.of(client).collect::<Vec<_>>(), from, until)
    }

    pub fn errors(&self, client: u32) -> Vec<&str> {
        self.errors.iter().filter(|(it, _)| *it == client).map(|(_, message)| message.as_str()).collect()
    }

    fn accepted(&self) -> Vec<Accepted> {
        self.recent.iter().map(|(_, done)| done.accepted).collect()
    }

    /// A partition can delay an acknowledgement, so only writes count that were sent after the takeover.
    pub fn check_one_primary(&self) -> Result<(), String> {
        let overlap = checker::overlaps(&self.accepted()).into_iter().find(|overlap| overlap.sent_after > 0);
        overlap.map_or(Ok(()), |overlap| Err(format!("two primaries: {overlap:?}")))
    }

    pub fn discard(&mut self, discards: Discards, began: Moment) {
        let reigns = checker::takeovers(&self.accepted());
        let (first, last) = (reigns[0].1, reigns[reigns.len() - 1].1);
        let is_announced = |by| match discards {
            Discards::Later => by == first,
            Discards::Interim => by != first && by != last,
        };
        let gone = self.kept.extract_if(.., |it| it.accepted.acknowledged > began && is_announced(it.accepted.by));
        // A commit that was under way at the target time may or may not survive.
        self.discarded.extend(gone.filter(|it| it.accepted.sent > began));
    }

    /// `rows` is the output of `TABLE inserts`. It must have those that were read and acknowledged before `until`.
    pub fn check_rows(&self, rows: &str, until: Moment) -> Result<(), String> {
        let row = |(client, number): (&str, &str)| (client.parse().unwrap(), number.parse().unwrap());
        let inserts = rows.lines().filter_map(|line| line.split_once('|')).map(row).collect();
        let found = Found { inserts, ..Found::default() };
        let due: Vec<Done> = self.kept.iter().filter(|it| it.accepted.acknowledged < until).copied().collect();
        let lost = checker::lost(&due, &found);
        if let Some(first) = lost.first() {
            return Err(format!("{} acknowledged rows are lost, the first is {first:?}", lost.len()));
        }
        match self.discarded.len() - checker::lost(&self.discarded, &found).len() {
            0 => Ok(()),
            count => Err(format!("{count} rows exist that a restore or rollback was to discard")),
        }
    }
}
