//! After a gap, the DCS cannot prove that no other member has led, because it can have been restored from a backup.
//! The new leader therefore asks each member for a confirmation. No I/O.

use super::draft::Draft;
use super::note::{Fact, Note, until};
use super::terms::{MAX_DELAY, subject};
use crate::ha::{Command, Job, View};
use crate::types::{Timeline, Wall};
use std::collections::BTreeSet;

/// What this member's server can have done without a note.
#[derive(Debug, Default)]
pub(super) struct Confirmer {
    has_started: bool,
    /// The newest timeline that it can have begun. `None` if the data directory does not show that.
    timeline: Option<Timeline>,
    /// When `timeline` was reset. It says nothing about the time before.
    reset_at: Option<Wall>,
    is_promoting: bool,
}

impl Confirmer {
    /// `has_resumed`: this member notes in this cycle that it leads. `notes` are the earlier ones.
    pub fn cycle(&mut self, view: &View, has_lease: bool, has_resumed: bool, notes: &[Note]) -> Vec<(Wall, Fact)> {
        let facts = &view.server.facts;
        let on_disk = facts.newest_timeline.filter(|timeline| timeline.0 > 0 && !facts.backup_label);
        if !std::mem::replace(&mut self.has_started, true) {
            // A primary's directory that no note explains can be that of an unknown leader, even on an old timeline.
            self.timeline = on_disk.filter(|timeline| facts.recovery_files || has_led(&view.me.name, *timeline, notes));
        }
        if self.is_promoting && !has_lease && view.server.job.is_none() {
            (self.timeline, self.is_promoting) = (self.timeline.zip(on_disk).map(|(old, new)| old.max(new)), false);
        }
        self.is_promoting |= view.done.iter().any(|(it, _)| matches!(it, Command::StartJob(Job::Promote { .. })));
        self.is_promoting &= !has_resumed;
        // A former primary first notes the end of its WAL.
        let Some(status) = view.status.as_ref().filter(|it| !self.is_promoting && (it.in_recovery || has_lease)) else {
            return Vec::new();
        };
        // A copy, a rewind or an upgrade has brought the directory onto the history of the cluster.
        if (status.is_streaming() || !status.in_recovery)
            && on_disk.is_some_and(|new| self.timeline.is_none_or(|old| new < old))
        {
            (self.timeline, self.reset_at) = (on_disk, Some(view.wall));
        }
        let confirm = |resumed_at: Wall| {
            let is_known = self.reset_at.is_none_or(|at| resumed_at.duration_since(at) > MAX_DELAY);
            (view.wall.max(resumed_at), Fact::Confirmed { resumed_at, timeline: self.timeline.filter(|_| is_known) })
        };
        let me = view.me.name.as_str();
        let is_open =
            |note: &&Note| confirmations(me, note.at, notes).next().is_none() && asked(note, notes).contains(me);
        let inquiries = notes.iter().filter(|note| matches!(note.fact, Fact::Inquiry { .. }) && note.member != me);
        inquiries.filter(is_open).map(|note| confirm(note.at)).collect()
    }
}

fn has_led(member: &str, timeline: Timeline, notes: &[Note]) -> bool {
    let is_about_term =
        |note: &&Note| matches!(note.fact, Fact::Resumed(_) | Fact::Observed { .. } | Fact::Stopped { .. });
    notes.iter().filter(is_about_term).any(|note| subject(note) == Some((member, timeline)))
}

/// The inquiry for a start of this member that follows a gap. `new` are the other notes of the cycle.
pub(super) fn inquiry(view: &View, notes: &[Note], new: &[Note]) -> Option<Note> {
    let start = new.iter().find(|note| matches!(note.fact, Fact::Resumed(_)))?;
    let is_start = |note: &&Note| match &note.fact {
        Fact::Observed { leader, .. } => *leader == note.member,
        fact => matches!(fact, Fact::Resumed(_)),
    };
    let previous = notes.iter().rfind(is_start).map(|note| note.at);
    notes.iter().chain(new).find(|note| matches!(note.fact, Fact::Gap(_)) && Some(note.at) > previous)?;
    let present = view.cluster.iter().flat_map(|cluster| &cluster.members).map(|member| member.name.as_str());
    let members = known_members(notes).chain(present).map(str::to_owned).collect();
    Some(Note { at: start.at, member: start.member.clone(), fact: Fact::Inquiry { members } })
}

/// Present and former members. An inquiry does not count, so that a former member is forgotten with its other notes.
fn known_members(notes: &[Note]) -> impl Iterator<Item = &str> {
    let named =
        notes.iter().filter_map(|note| if let Fact::Member { name, .. } = &note.fact { Some(name) } else { None });
    named.chain(notes.iter().map(|note| &note.member)).map(String::as_str)
}

/// The members that the inquiry and its additions list.
fn listed<'n>(inquiry: &'n Note, notes: &'n [Note]) -> impl Iterator<Item = &'n str> {
    let members = if let Fact::Inquiry { members } = &inquiry.fact { Some(members) } else { None };
    let added = notes.iter().filter_map(|note| match &note.fact {
        Fact::Asked { resumed_at, name } if *resumed_at == inquiry.at => Some(name),
        _ => None,
    });
    members.into_iter().flatten().chain(added).map(String::as_str)
}

/// Adds the members that only late notes name to each inquiry, because those notes can be dropped before the incident is.
pub(super) fn additions(now: Wall, notes: &[Note]) -> Vec<(Wall, Fact)> {
    let (mut known, mut added) = (BTreeSet::new(), Vec::new());
    for same_time in notes.chunk_by(|a, b| a.at == b.at) {
        known.extend(known_members(same_time));
        for inquiry in same_time.iter().filter(|note| matches!(note.fact, Fact::Inquiry { .. })) {
            let is_missing = |name: &&str| *name != inquiry.member && listed(inquiry, notes).all(|it| it != *name);
            let add = |name: &str| (now.max(inquiry.at), Fact::Asked { resumed_at: inquiry.at, name: name.to_owned() });
            added.extend(known.iter().copied().filter(is_missing).map(add));
        }
    }
    added
}

/// Notes that arrive later can name more members than the inquiry does.
fn asked<'n>(inquiry: &'n Note, notes: &'n [Note]) -> BTreeSet<&'n str> {
    let all = listed(inquiry, notes).chain(known_members(until(inquiry.at, notes)));
    all.filter(|name| *name != inquiry.member).collect()
}

fn confirmations(member: &str, start: Wall, notes: &[Note]) -> impl Iterator<Item = Option<Timeline>> {
    notes.iter().filter_map(move |note| match note.fact {
        Fact::Confirmed { resumed_at, timeline } if resumed_at == start && note.member == member => Some(timeline),
        _ => None,
    })
}

impl<'n> Draft<'_, 'n> {
    /// The new leader's inquiry. An older agent makes none.
    pub fn inquiry(&self) -> Option<&'n Note> {
        let start = self.new?.start;
        let mut same_time = until(start.at, self.all).iter().rev().take_while(|note| note.at == start.at);
        same_time.find(|note| note.member == start.member && matches!(note.fact, Fact::Inquiry { .. }))
    }

    /// The members that can have led during a gap without a note.
    pub fn unconfirmed(&self) -> Vec<&'n str> {
        let after_gap = self.resumed().is_some() && self.gaps().next().is_some();
        let Some((old, new)) = self.old.zip(self.new).filter(|_| after_gap) else { return Vec::new() };
        let has_confirmed = |member: &str| {
            let mut all = confirmations(member, new.start.at, self.all).peekable();
            all.peek().is_some() && all.all(|timeline| timeline.is_some_and(|timeline| timeline <= old.timeline))
        };
        asked(self.inquiry().unwrap_or(new.start), self.all).into_iter().filter(|name| !has_confirmed(name)).collect()
    }
}
