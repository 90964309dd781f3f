//! Cancels requests that wait in the proxy, which would otherwise run after the move.

use super::frames::{self, Fields, HEADER};

/// How many bytes of `waiting` to drop, and the responses to them. `None` if a request has arrived only in part: then
/// only the end of the session keeps it from running.
///
/// All requests are cancelled, because the first may be the BEGIN of the others.
#[must_use]
pub fn cancel(waiting: &[u8]) -> Option<(usize, Vec<u8>)> {
    let (mut rest, mut dropped, mut responses) = (Fields(waiting), 0, Vec::new());
    let (mut is_extended, mut executes) = (false, false);
    while !rest.0.is_empty() {
        let (tag, size) = frames::header(rest.0).ok()??;
        rest.bytes(HEADER + size).ok()?;
        match tag {
            b'P' | b'B' | b'D' | b'C' => is_extended = true,
            b'E' => (is_extended, executes) = (true, true),
            b'Q' | b'F' if is_extended => return None,
            b'Q' | b'F' | b'S' => {
                if is_extended || tag != b'S' {
                    responses.extend(frames::error("ERROR", "57014", "canceling statement due to user request"));
                }
                responses.extend(frames::message(b'Z', &[b"I"]));
                (dropped, is_extended, executes) = (waiting.len() - rest.0.len(), false, false);
            }
            _ => {}
        }
    }
    let loses_its_predecessor = is_extended && dropped > 0;
    (!executes && !loses_its_predecessor).then_some((dropped, responses))
}
