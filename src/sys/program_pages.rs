//! Takes the code that only the start has needed out of the resident set.
//!
//! Reading the configuration, setting up TLS and a bootstrap touch most of the program once. The pages stay in the page cache, where the
//! kernel may reclaim them like those of any file. What is used again is mapped again by a minor fault.

use rustix::mm::{Advice, madvise};
use std::ops::Range;

/// The read-only mappings of the program and of the libraries that it is linked with.
pub struct ProgramPages(Vec<Range<usize>>);

impl ProgramPages {
    /// To be called before any thread may load a library: the mappings that are there by then are never replaced.
    #[must_use]
    pub fn find() -> Self {
        Self(unchanged_file_mappings(&std::fs::read_to_string("/proc/self/smaps").unwrap_or_default()))
    }

    /// Unmaps their pages, except where a debugger has set a breakpoint since.
    #[allow(unsafe_code)]
    pub fn release(self) {
        for range in Self::find().0.into_iter().filter(|range| self.0.contains(range)) {
            let start = std::ptr::without_provenance_mut(range.start);
            // SAFETY: the range maps a file read-only and has no private page, so each byte reads the same afterwards.
            if let Err(error) = unsafe { madvise(start, range.len(), Advice::LinuxDontNeed) } {
                tracing::debug!("pages of the program stay mapped: {error}");
            }
        }
    }
}

/// Relocated data is read-only too, but lies in anonymous pages that must be kept.
fn unchanged_file_mappings(smaps: &str) -> Vec<Range<usize>> {
    let (mut found, mut candidate) = (Vec::new(), None);
    let address = |text| usize::from_str_radix(text, 16).ok();
    for line in smaps.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [range, "r--p" | "r-xp", _, _, _, path, ..] if path.starts_with('/') => {
                candidate = range.split_once('-').and_then(|(start, end)| Some(address(start)?..address(end)?));
            }
            ["Anonymous:" | "Swap:", size, _] if size != "0" => candidate = None,
            ["VmFlags:", ..] => found.extend(candidate.take()),
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_file_has_as_well_is_released() {
        for (head, anonymous, swap, released) in [
            ("r-xp 0 fe:00 7 /usr/bin/patroni", 0, 0, true),
            ("r--p 0 fe:00 7 /usr/bin/patroni (deleted)", 0, 0, true),
            ("r--p 0 fe:00 7 /usr/bin/patroni", 4, 0, false),
            ("r--p 0 fe:00 7 /usr/bin/patroni", 0, 4, false),
            ("rw-p 0 fe:00 7 /usr/bin/patroni", 0, 0, false),
            ("r-xp 0 00:00 0 [vdso]", 0, 0, false),
        ] {
            let smaps = format!("1000-3000 {head}\nAnonymous: {anonymous} kB\nSwap: {swap} kB\nVmFlags: rd\n");
            assert_eq!(unchanged_file_mappings(&smaps).pop(), released.then_some(0x1000..0x3000), "{smaps}");
        }
    }
}
