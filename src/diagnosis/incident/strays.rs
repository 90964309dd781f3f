//! A standby that is promoted by hand beside the primary notes its stop as a leader does, but it has not led.

use super::note::{Fact, Note, subject};

/// Those of the sorted notes that describe the stop of such a server.
pub(super) fn notes_of_strays(notes: &[Note]) -> Vec<&Note> {
    let mut found = Vec::new();
    for (index, stop) in notes.iter().enumerate().filter(|(_, note)| matches!(note.fact, Fact::Stopped { .. })) {
        let (before, after) = notes.split_at(index);
        if has_other_led_throughout(stop, before, after) {
            let own = after.iter().filter(|note| subject(note) == subject(stop));
            found.extend(own.take_while(|note| is_about_stop(note)));
        }
    }
    found
}

fn has_other_led_throughout(stop: &Note, before: &[Note], after: &[Note]) -> bool {
    let Some(seen) = after.iter().find(|note| note.member == stop.member && is_start(note)) else { return false };
    let Some(leader) = subject(seen).filter(|(name, _)| *name != stop.member) else { return false };
    // Any other note about the stopped server shows that it had the lock.
    let is_relevant = |note: &&Note| match subject(note) == Some(leader) {
        true => is_start(note) || matches!(note.fact, Fact::Stopped { .. } | Fact::Vacancy(_)),
        false => subject(note) == subject(stop) && !is_about_stop(note),
    };
    let is_leading = |note: &Note| subject(note) == Some(leader) && is_start(note);
    let is_later_end = |note: &Note| match &note.fact {
        _ if subject(note) != Some(leader) => false,
        // A lost leader stays in the DCS until its lease expires.
        Fact::Vacancy(vacancy) => vacancy.earliest.unwrap_or(note.at) > stop.at,
        _ => note.at > seen.at,
    };
    before.iter().rfind(|note| is_start(note) || is_relevant(note)).is_some_and(is_leading)
        && after.iter().filter(is_relevant).find(|note| !is_leading(note)).is_none_or(is_later_end)
}

fn is_start(note: &Note) -> bool {
    matches!(note.fact, Fact::Resumed(_) | Fact::Observed { .. })
}

fn is_about_stop(note: &Note) -> bool {
    matches!(note.fact, Fact::Stopped { .. } | Fact::Unmanaged { .. } | Fact::Ended { .. })
}
