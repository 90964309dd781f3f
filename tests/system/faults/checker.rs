//! Pure functions that check a recorded history.

use super::record::{Accepted, Done, Moment, Reign, Step};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

/// An old primary that accepted writes after a new one had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overlap {
    pub old: Reign,
    pub new: Reign,
    /// Writes that were sent to the old primary after the new one acknowledged its first.
    pub sent_after: usize,
    /// Writes that were sent before that moment and acknowledged by the old primary after it.
    pub acknowledged_after: usize,
    /// From the new primary's first acknowledged write to the old primary's last.
    pub lasted: Duration,
}

/// Finds split brain: each pair of reigns in which the older continued after the newer began. A reign begins with its
/// first acknowledged write.
pub fn overlaps(accepted: &[Accepted]) -> Vec<Overlap> {
    let mut reigns: BTreeMap<Reign, Vec<&Accepted>> = BTreeMap::new();
    for write in accepted {
        reigns.entry(write.by).or_default().push(write);
    }
    let begin = |writes: &[&Accepted]| writes.iter().map(|w| w.acknowledged).min();
    let mut found = Vec::new();
    for (old, writes) in &reigns {
        for (new, others) in reigns.iter().filter(|(new, _)| *new != old) {
            let (Some(first), Some(second)) = (begin(writes), begin(others)) else { continue };
            // If two begin at the same moment, the one with the lower timeline is the older.
            if (first, old.timeline) >= (second, new.timeline) {
                continue;
            }
            let late: Vec<_> = writes.iter().filter(|w| w.acknowledged > second).collect();
            let Some(last) = late.iter().map(|w| w.acknowledged).max() else { continue };
            let sent_after = late.iter().filter(|w| w.sent > second).count();
            let acknowledged_after = late.len() - sent_after;
            found.push(Overlap { old: *old, new: *new, sent_after, acknowledged_after, lasted: last - second });
        }
    }
    found
}

/// Each reign with its first acknowledged write, in chronological order.
pub fn takeovers(accepted: &[Accepted]) -> Vec<(Moment, Reign)> {
    let mut first: BTreeMap<Reign, Moment> = BTreeMap::new();
    for write in accepted {
        let moment = first.entry(write.by).or_insert(write.acknowledged);
        *moment = write.acknowledged.min(*moment);
    }
    let mut takeovers: Vec<_> = first.into_iter().map(|(reign, moment)| (moment, reign)).collect();
    takeovers.sort_unstable();
    takeovers
}

/// The workload's data as found in a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// Rows of unique inserts.
    pub inserts: HashSet<(u32, i64)>,
    /// Each value that a register was set to, as recorded by the transactions.
    pub increments: HashSet<(i32, i64)>,
    /// The final values of the registers.
    pub registers: HashMap<i32, i64>,
}

/// Acknowledged steps that are missing, or that a lost update overwrote.
pub fn lost(done: &[Done], found: &Found) -> Vec<Done> {
    let mut seen: HashSet<Step> = HashSet::new();
    done.iter()
        .filter(|done| {
            let twice = !seen.insert(done.step);
            match done.step {
                Step::Insert { client, number } => twice || !found.inserts.contains(&(client, number)),
                Step::Increment { register, value } => {
                    let holds = found.registers.get(&register).is_some_and(|now| *now >= value);
                    twice || !holds || !found.increments.contains(&(register, value))
                }
            }
        })
        .copied()
        .collect()
}

/// The longest time in `from..until` without an acknowledged write of the workload.
pub fn outage(done: &[Done], from: Moment, until: Moment) -> Duration {
    let moments = done.iter().map(|d| d.accepted.acknowledged).filter(|m| (from..until).contains(m));
    let mut moments: Vec<Moment> = moments.chain([from, until]).collect();
    moments.sort_unstable();
    moments.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const A1: Reign = Reign { node: 0, timeline: 1 };
    const B2: Reign = Reign { node: 1, timeline: 2 };
    const C2: Reign = Reign { node: 2, timeline: 2 };

    fn write(by: Reign, sent: u64, acknowledged: u64) -> Accepted {
        Accepted { by, sent: Duration::from_millis(sent), acknowledged: Duration::from_millis(acknowledged) }
    }

    fn done(step: Step, at: u64) -> Done {
        Done { step, accepted: write(A1, at - 1, at) }
    }

    #[apply(system_test)]
    fn one_reign_after_the_other_is_as_it_should_be() {
        let record = [write(A1, 0, 5), write(A1, 10, 15), write(B2, 20, 25), write(B2, 30, 35), write(A1, 12, 14)];
        assert_eq!(overlaps(&record), []);
        // The same server may continue after a period without writes.
        assert_eq!(overlaps(&[write(A1, 0, 5), write(A1, 9000, 9005)]), []);
        assert_eq!(overlaps(&[]), []);
    }

    #[apply(system_test)]
    fn an_old_primary_that_keeps_writing_is_found() {
        let record = [write(A1, 0, 5), write(B2, 20, 25), write(A1, 26, 31), write(A1, 24, 27), write(A1, 40, 45)];
        let lasted = Duration::from_millis(20);
        assert_eq!(overlaps(&record), [Overlap { old: A1, new: B2, sent_after: 2, acknowledged_after: 1, lasted }]);
    }

    #[apply(system_test)]
    fn a_delayed_response_is_recognised() {
        let record = [write(A1, 0, 5), write(A1, 10, 30), write(B2, 20, 25)];
        let lasted = Duration::from_millis(5);
        assert_eq!(overlaps(&record), [Overlap { old: A1, new: B2, sent_after: 0, acknowledged_after: 1, lasted }]);
    }

    #[apply(system_test)]
    fn two_on_a_timeline_of_the_same_number_are_found() {
        let record = [write(B2, 0, 5), write(C2, 10, 15), write(B2, 20, 25)];
        assert_eq!(overlaps(&record).len(), 1);
        // Another member reuses the number of a lost timeline. That is not an overlap.
        assert_eq!(overlaps(&[write(B2, 0, 5), write(C2, 10, 15), write(C2, 20, 25)]), []);
    }

    #[apply(system_test)]
    fn a_return_to_an_old_reign_is_found_too() {
        assert_eq!(overlaps(&[write(A1, 0, 5), write(B2, 10, 15), write(A1, 20, 25)])[0].sent_after, 1);
    }

    #[apply(system_test)]
    fn a_lost_insert_is_found() {
        let record = [1, 2].map(|number| done(Step::Insert { client: 7, number }, 5));
        let found = Found { inserts: [(7, 1), (7, 9)].into(), ..Found::default() };
        assert_eq!(lost(&record, &found), [record[1]]);
        let found = Found { inserts: [(7, 1), (7, 2)].into(), ..Found::default() };
        assert_eq!(lost(&record, &found), []);
    }

    #[apply(system_test)]
    fn a_lost_increment_is_found() {
        let record = [1, 2].map(|value| done(Step::Increment { register: 3, value }, 5));
        let complete = Found { increments: [(3, 1), (3, 2)].into(), registers: [(3, 2)].into(), ..Found::default() };
        assert_eq!(lost(&record, &complete), []);
        let rolled_back = Found { registers: [(3, 1)].into(), ..complete.clone() };
        assert_eq!(lost(&record, &rolled_back), [record[1]]);
        let not_noted = Found { increments: [(3, 2)].into(), ..complete.clone() };
        assert_eq!(lost(&record, &not_noted), [record[0]]);
        // Two clients were acknowledged for the same value, so one update is lost.
        let twice = [record[0], record[1], record[1]];
        assert_eq!(lost(&twice, &complete), [record[1]]);
    }

    #[apply(system_test)]
    fn the_outage_is_the_longest_gap() {
        let at = |moments: &[u64]| -> Vec<Done> {
            moments.iter().map(|m| done(Step::Insert { client: 0, number: 0 }, *m)).collect()
        };
        let (from, until) = (Duration::from_millis(100), Duration::from_millis(1000));
        assert_eq!(outage(&at(&[50, 110, 120, 700, 990]), from, until), Duration::from_millis(580));
        assert_eq!(outage(&at(&[110, 400]), from, until), Duration::from_millis(600), "it lasts at the end");
        assert_eq!(outage(&at(&[50]), from, until), Duration::from_millis(900));
    }
}
