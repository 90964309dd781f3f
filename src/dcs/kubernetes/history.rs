//! Keeps `history` from filling the annotations of its object, which also hold the configuration.

use super::objects::Object;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

/// The API's limit for the names and values of all annotations of an object.
const ANNOTATIONS_LIMIT: usize = 256 * 1024;
/// Leaves space for other writers. About 1,400 timelines fit.
const HISTORY_LIMIT: usize = ANNOTATIONS_LIMIT / 2;
const HISTORY: &str = "history";

/// Adds a shortened history to a patch of the `present` object if the full one would be too long. Returns whether the
/// patch now carries part of the stored history, in which case it must be conditional on that version.
pub(super) fn free_space(patch: &mut Map<String, Value>, present: Option<&Object>) -> bool {
    let is_written = patch.contains_key(HISTORY);
    let stored = present.into_iter().flat_map(|object| &object.metadata.annotations);
    let kept = stored.filter(|(name, _)| !patch.contains_key(*name)).map(|(name, text)| (name, text.as_str()));
    let after: Vec<_> = patch.iter().filter_map(|(name, text)| Some((name, text.as_str()?))).chain(kept).collect();
    let Some((_, history)) = after.iter().find(|(name, _)| *name == HISTORY) else { return false };
    let others = after.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>() - history.len();
    let capacity = ANNOTATIONS_LIMIT.saturating_sub(others).min(HISTORY_LIMIT);
    let Some(shorter) = (history.len() > capacity).then(|| newest_lines(history, capacity)).flatten() else {
        return false;
    };
    patch.insert(HISTORY.to_owned(), shorter.into());
    !is_written
}

/// Drops the oldest lines, as `max_timelines_history` does. The last one always stays, because it determines the
/// cluster's timeline.
fn newest_lines(history: &str, capacity: usize) -> Option<String> {
    let lines: Vec<&RawValue> = serde_json::from_str(history).ok()?;
    // The opening bracket, and after each line a comma or the closing bracket.
    let mut size = 1;
    let fitting = lines.iter().rev().take_while(|line| {
        size += line.get().len() + 1;
        size <= capacity
    });
    let first = lines.len().saturating_sub(fitting.count().max(1));
    serde_json::to_string(lines.get(first..)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_lines_that_fit_are_kept() {
        for (capacity, expected) in
            [(13, "[[1],[2],[3]]"), (12, "[[2],[3]]"), (9, "[[2],[3]]"), (8, "[[3]]"), (0, "[[3]]")]
        {
            assert_eq!(newest_lines("[[1], [2], [3]]", capacity).as_deref(), Some(expected), "{capacity}");
        }
        assert_eq!(newest_lines("{", 0), None);
    }
}
