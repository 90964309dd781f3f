//! Human-readable sizes, versions and durations.

use std::time::Duration;

/// A number of bytes with two or three digits and its unit.
#[must_use]
pub fn bytes(number: u64) -> String {
    const UNITS: [&str; 5] = ["kB", "MB", "GB", "TB", "PB"];
    if number < 1024 {
        return if number == 1 { "1 byte".to_owned() } else { format!("{number} bytes") };
    }
    let mut value = number as f64 / 1024.0;
    let mut units = UNITS.iter();
    let mut unit = units.next().copied().unwrap_or_default();
    while value >= 1023.5 {
        let Some(next) = units.next() else { break };
        value /= 1024.0;
        unit = next;
    }
    if value < 9.95 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

/// Formats a `server_version_num`: 150018 is 15.18.
#[must_use]
pub fn server_version(number: u64) -> String {
    if number < 100_000 {
        format!("{}.{}.{}", number / 10_000, number / 100 % 100, number % 100)
    } else {
        format!("{}.{}", number / 10_000, number % 100)
    }
}

/// A duration in its two largest units.
#[must_use]
pub fn span(length: Duration) -> String {
    let seconds = length.as_secs();
    let parts = [(seconds / 86_400, "d"), (seconds / 3600 % 24, "h"), (seconds / 60 % 60, "min"), (seconds % 60, "s")];
    let first = parts.iter().position(|(n, _)| *n > 0).unwrap_or(3);
    let shown = parts.iter().skip(first).take(2).filter(|(n, unit)| *n > 0 || *unit == "s" && first == 3);
    shown.map(|(n, unit)| format!("{n} {unit}")).collect::<Vec<_>>().join(" ")
}

/// Such as `base backup 1.0 MB of 2.0 MB (50%)`.
#[must_use]
pub fn progress(progress: &crate::reports::Progress) -> String {
    let done = format!("{} {}", progress.work.as_str(), bytes(progress.bytes));
    match (progress.total_bytes, progress.percent()) {
        (Some(total), Some(percent)) => format!("{done} of {} ({percent}%)", bytes(total)),
        _ => done,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_short() {
        for (number, text) in [
            (0, "0 bytes"),
            (1, "1 byte"),
            (1023, "1023 bytes"),
            (1024, "1.0 kB"),
            (1_048_575, "1.0 MB"),
            (16 << 20, "16 MB"),
            (1 << 30, "1.0 GB"),
            (u64::MAX, "16384 PB"),
        ] {
            assert_eq!(bytes(number), text);
        }
        for (seconds, text) in
            [(0, "0 s"), (59, "59 s"), (60, "1 min"), (3700, "1 h 1 min"), (90_000, "1 d 1 h"), (86_400, "1 d")]
        {
            assert_eq!(span(Duration::from_secs(seconds)), text);
        }
    }
}
