//! The sequence of leaders, and the notes about each. An incident is the change from one term to the next.

use super::note::{ANY_TIMELINE, Fact, Note, Resumed, subject};
use super::strays::notes_of_strays;
use crate::types::{Timeline, Wall};
use jiff::SignedDuration;

/// How late a member can still see the previous leader in the DCS, with the offset of its clock.
const MAX_DELAY: SignedDuration = SignedDuration::from_secs(5);

/// The time in which one server leads, and the outage that follows it.
pub(super) struct Term<'n> {
    pub leader: &'n str,
    pub timeline: Timeline,
    /// Later than `timeline` if notes show another timeline but no promotion, as for a standby leader.
    pub last_timeline: Timeline,
    /// When it began at the latest.
    pub since: Wall,
    /// The leader's report of its start, or else the earliest note that shows that it has led.
    pub start: &'n Note,
    /// Sorted, with `start`.
    pub notes: Vec<&'n Note>,
}

impl<'n> Term<'n> {
    fn new(leader: &'n str, timeline: Timeline, start: &'n Note) -> Self {
        Self { leader, timeline, last_timeline: timeline, since: start.at, start, notes: vec![start] }
    }

    pub fn resumed(&self) -> Option<&'n Resumed> {
        match &self.start.fact {
            Fact::Resumed(resumed) => Some(resumed),
            _ => None,
        }
    }

    /// When it began, unless that is only bounded.
    pub fn began_at(&self) -> Option<Wall> {
        is_timed_start(self.start).then_some(self.since)
    }

    /// The first note about its end.
    pub fn end(&self) -> Option<&'n Note> {
        self.notes.iter().copied().find(|note| matches!(note.fact, Fact::Stopped { .. } | Fact::Vacancy(_)))
    }

    pub fn own_notes(&self) -> impl Iterator<Item = &'n Note> {
        self.notes.iter().copied().filter(|note| note.member == self.leader)
    }

    /// Whether the leader has noted that it leads.
    pub fn is_announced(&self) -> bool {
        self.own_notes().any(|note| matches!(note.fact, Fact::Resumed(_) | Fact::Observed { .. }))
    }

    pub fn is_standby(&self) -> bool {
        let is_observed = matches!(self.start.fact, Fact::Observed { timeline: ANY_TIMELINE, .. });
        self.resumed().map_or(is_observed, |resumed| resumed.is_standby)
    }

    /// Whether the note that would begin `other` is about this term.
    fn matches(&self, other: &Self) -> bool {
        let has_timeline = match self.is_standby() {
            true => !other.is_promotion(),
            false => other.timeline == ANY_TIMELINE || (self.timeline..=self.last_timeline).contains(&other.timeline),
        };
        self.leader == other.leader && has_timeline
    }

    /// Whether its first note can only be about a primary.
    fn is_promotion(&self) -> bool {
        match self.start.fact {
            Fact::Ended { .. } | Fact::Promoted { .. } | Fact::Reserved { .. } => true,
            Fact::Observed { .. } => self.start.member == self.leader && !self.is_standby(),
            _ => false,
        }
    }

    /// Removes the notes that a later one revokes.
    fn drop_revoked(&mut self, until: Wall) {
        self.notes.sort();
        let last = |is_kind: fn(&Fact) -> bool, until| {
            self.notes.iter().copied().rfind(|note| note.at < until && is_kind(&note.fact))
        };
        let unblocked = last(|fact| matches!(fact, Fact::Unblocked { .. }), Wall::MAX);
        let stopped_at = last(|fact| matches!(fact, Fact::Stopped { .. }), until).map_or(until, |note| note.at);
        // The primary has taken its lock again without stopping.
        let observed = last(|fact| matches!(fact, Fact::Observed { .. }), stopped_at);
        self.notes.retain(|note| match note.fact {
            Fact::Blocked { .. } => unblocked.is_none_or(|end| end.at <= note.at && !ends_outage(end, note)),
            Fact::Vacancy(_) => observed.is_none_or(|observed| observed.at < note.at),
            _ => true,
        });
    }
}

fn ends_outage(unblocked: &Note, blocked: &Note) -> bool {
    matches!(unblocked.fact, Fact::Unblocked { since, .. } if since == blocked.at)
}

fn is_timed_start(note: &Note) -> bool {
    match note.fact {
        Fact::Resumed(_) | Fact::Observed { .. } => true,
        Fact::Promoted { is_timed, .. } | Fact::Reserved { is_timed, .. } => is_timed,
        _ => false,
    }
}

/// Whether this member has written a note since it last joined with another agent.
pub(super) fn takes_notes(member: &str, notes: &[Note]) -> bool {
    let joins = |note: &Note| matches!(&note.fact, Fact::Member { name, reserves_timelines: false } if name == member);
    notes.iter().rev().take_while(|note| !joins(note)).any(|note| note.member == member)
}

/// The terms of these sorted notes, oldest first.
pub(super) fn terms(notes: &[Note]) -> Vec<Term<'_>> {
    let mut sequence = Sequence { terms: Vec::new() };
    let strays = notes_of_strays(notes);
    let of_leaders = notes.iter().filter(|note| !strays.contains(note));
    // What a leader has noted about itself is more reliable than what others have seen.
    let mut about: Vec<_> = of_leaders.filter_map(|note| Some((note, subject(note)?))).collect();
    about.sort_by_key(|(note, (leader, _))| match note.fact {
        Fact::Resumed(_) => 0,
        _ if is_own(note, leader) => 1,
        Fact::Reserved { .. } => 3,
        _ => 2,
    });
    for (note, (leader, timeline)) in about {
        sequence.add(Term::new(leader, timeline, note));
    }
    // A new leader is visible in the DCS before it can commit, so its own note is awaited.
    sequence.terms.pop_if(|it| it.end().is_none() && it.own_notes().next().is_none() && takes_notes(it.leader, notes));
    for note in notes.iter().filter(|note| matches!(note.fact, Fact::Requested { .. } | Fact::Gap(_))) {
        sequence.add_by_time(note);
    }
    let mut until = Wall::MAX;
    for term in sequence.terms.iter_mut().rev() {
        term.drop_revoked(until);
        term.since = term.since.min(until);
        until = term.since;
    }
    sequence.terms
}

fn is_own(note: &Note, leader: &str) -> bool {
    note.member == leader && !matches!(note.fact, Fact::Promoted { .. })
}

struct Sequence<'n> {
    terms: Vec<Term<'n>>,
}

impl<'n> Sequence<'n> {
    /// Adds a note, which is given as the term that it would begin.
    fn add(&mut self, new: Term<'n>) {
        if new.resumed().is_some() {
            return self.terms.push(new);
        }
        let note = new.start;
        let begun =
            self.terms.iter().rposition(|term| (term.since, term.start) <= (note.at, note)).map_or(0, |n| n + 1);
        match self.find(&new, begun).and_then(|index| self.terms.get_mut(index)) {
            Some(term) => {
                // A reservation precedes the promotion by an unknown time.
                let is_vague = matches!(note.fact, Fact::Reserved { .. }) && term.began_at().is_some();
                if term.resumed().is_none() && note.at < term.since && !is_vague {
                    (term.since, term.start) = (note.at, note);
                }
                term.notes.push(note);
            }
            None => self.insert(new, begun),
        }
    }

    /// Adds a note that names no leader to the term whose end it is about.
    fn add_by_time(&mut self, note: &'n Note) {
        let has_begun = |(index, term): (usize, &Term<'n>)| match term.began_at() {
            Some(at) => at < note.at,
            None => index == 0 || term.since < note.at || !matches!(note.fact, Fact::Requested { .. }),
        };
        let begun = self.terms.iter().enumerate().take_while(|it| has_begun(*it)).count();
        self.terms.iter_mut().take(begun).next_back().into_iter().for_each(|term| term.notes.push(note));
    }

    /// The known term that the note is about. `begun` terms had begun when it was written.
    fn find(&self, new: &Term<'n>, begun: usize) -> Option<usize> {
        let (note, (before, after)) = (new.start, self.terms.split_at(begun));
        let current = before.last().filter(|term| term.matches(new)).map(|_| begun - 1);
        // A host that returns writes its notes long afterwards.
        let is_not_older = |term: &Term<'n>| term.is_standby() || term.last_timeline >= new.timeline;
        let mut recent = before.iter().enumerate().rev().take_while(|(_, term)| is_not_older(term));
        let earlier = recent.find(|(_, term)| term.matches(new)).map(|(index, _)| index);
        // Clocks differ, and a leader notes its start only when it can commit.
        let untimed = after.iter().take_while(|term| term.began_at().is_none()).count();
        let is_next = |term: &Term<'n>| term.matches(new) && (begun > 0 || term.resumed().is_none());
        let next = after.iter().take(untimed + 1).position(is_next).map(|index| begun + index);
        let is_outdated = before.last().is_some_and(|term| {
            note.at.duration_since(term.since) < MAX_DELAY || !new.is_standby() && new.timeline < term.timeline
        });
        match note.fact {
            Fact::Observed { .. } if is_own(note, new.leader) => current,
            _ if is_own(note, new.leader) => earlier,
            Fact::Observed { .. } => current.or(next).or(earlier.filter(|_| is_outdated)),
            Fact::Promoted { .. } => current.or(next).or(earlier).or_else(|| self.find_by_skipped_timeline(new, begun)),
            _ => earlier.or(next),
        }
    }

    /// `history` has only the parent of the last timeline, so a note from it is too low if a number was skipped.
    fn find_by_skipped_timeline(&self, new: &Term<'n>, begun: usize) -> Option<usize> {
        let mut adjacent = self.terms.iter().enumerate().take(begun + 1).skip(begun.saturating_sub(1));
        adjacent.find_map(|(index, term)| {
            let parent = term.resumed().and_then(|resumed| resumed.promoted_from);
            let has_skipped = parent.map_or(index < begun, |(parent, _)| parent < new.timeline);
            (term.leader == new.leader && new.timeline < term.timeline && has_skipped).then_some(index)
        })
    }

    /// Adds a term whose leader has not reported its start.
    fn insert(&mut self, mut new: Term<'n>, begun: usize) {
        let note = new.start;
        let index = match is_timed_start(note) || new.timeline == ANY_TIMELINE {
            true => begun,
            false => self.terms.iter().take(begun).rposition(|term| term.timeline <= new.timeline).map_or(0, |n| n + 1),
        };
        // Terms that are known from later notes can still be older.
        let is_older = |term: &&Term<'n>| term.began_at().is_none() && term.timeline < new.timeline;
        let index = index + self.terms.iter().skip(index).take_while(is_older).count();
        let (before, after) = self.terms.split_at_mut(index);
        let is_later = before.last().is_some_and(|previous| previous.last_timeline < new.timeline);
        let is_twin = before.last().is_some_and(|it| it.timeline == new.timeline && it.leader != new.leader);
        match note.fact {
            Fact::Redundant | Fact::Unmanaged { .. } => return,
            // It was promoted by hand, to the number that the leader has too.
            Fact::Stopped { .. } if is_twin && new.timeline != ANY_TIMELINE => return,
            Fact::Reserved { .. } => return self.add_by_time(note),
            // A copy of a stopped primary has such a note too, but on the timeline of that primary.
            Fact::Ended { .. } if !is_later && index > 0 => return,
            _ => {}
        }
        let goes_on = |term: &Term<'n>| {
            let has_ended = term.end().is_some_and(|end| end.at <= note.at);
            !term.is_standby() && (term.timeline == ANY_TIMELINE || !new.is_promotion() && !has_ended)
        };
        if let Some(term) = before.last_mut().filter(|term| term.leader == new.leader && goes_on(term)) {
            if term.timeline == ANY_TIMELINE {
                term.timeline = new.timeline;
            }
            term.last_timeline = term.last_timeline.max(new.timeline);
            return term.notes.push(note);
        }
        new.since = after.first().map_or(new.since, |next| next.since.min(new.since));
        self.terms.insert(index, new);
    }
}
