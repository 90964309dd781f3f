//! A recovery time as people write it.

use super::target::Target;
use crate::cluster::ScheduleTime;
use jiff::tz::TimeZone;
use jiff::{Span, ZonedDateTime};

impl Target {
    /// Parses `latest`, `now`, `10 minutes ago`, `14:02`, `yesterday 14:02`, and a date with a time. The zone of `now`
    /// applies unless the text ends with an offset or the name of a zone.
    pub fn parse_time(text: &str, now: &ZonedDateTime) -> Result<Self, String> {
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
        if text == "latest" {
            return Ok(Self::Latest);
        }
        let unknown = || {
            format!(
                "\"{text}\" is not a time; write it like '2027-01-05 14:02', '14:02 +01', '10 minutes ago' or latest"
            )
        };
        let time = match text.strip_suffix(" ago") {
            Some(length) => {
                let one = ["an ", "a "].iter().find_map(|it| length.strip_prefix(it)).map(|unit| format!("1 {unit}"));
                let span = one.as_deref().unwrap_or(length).parse::<Span>();
                span.and_then(|span| now.checked_sub(span)).map_err(|_| unknown())?.timestamp()
            }
            None if text == "now" => now.timestamp(),
            None => {
                let (written, zone) = with_date(&text, now).ok_or_else(unknown)?;
                let zone = written.offset.map_or(zone, TimeZone::fixed);
                let twice =
                    |_| format!("{text} is ambiguous because of daylight saving time; add an offset, such as +02");
                zone.to_ambiguous_timestamp(written.civil).unambiguous().map_err(twice)?
            }
        };
        if time > now.timestamp() {
            let shown = |time: &ZonedDateTime| time.strftime("%Y-%m-%d %H:%M:%S %Z").to_string();
            return Err(format!(
                "{} is in the future; it is {}",
                shown(&time.to_zoned_datetime(now.time_zone().clone())),
                shown(now)
            ));
        }
        Ok(Self::Time(time))
    }
}

fn with_date(text: &str, now: &ZonedDateTime) -> Option<(ScheduleTime, TimeZone)> {
    let named = text.rsplit_once(' ').and_then(|(start, name)| match name {
        // PostgreSQL's log has the abbreviation.
        _ if name.eq_ignore_ascii_case(&now.strftime("%Z").to_string()) => Some((start, TimeZone::fixed(now.offset()))),
        _ if name.contains('/') => Some((start, TimeZone::get(name).ok()?)),
        _ => None,
    });
    let (text, zone) = named.unwrap_or((text, now.time_zone().clone()));
    let today = now.with_time_zone(zone.clone()).date();
    let (date, time) = match text.split_once(' ') {
        Some(("yesterday", time)) => (today.yesterday().ok()?.to_string(), time),
        Some(("today", time)) => (today.to_string(), time),
        _ if text.find(':').is_some_and(|at| at <= 2) => (today.to_string(), text),
        Some((date, time)) if !date.contains('t') => (date.to_owned(), time),
        _ => return Some((ScheduleTime::parse(&text.to_uppercase())?, zone)),
    };
    let padding = if time.find(':') == Some(1) { "0" } else { "" };
    Some((ScheduleTime::parse(&format!("{date} {padding}{}", time.to_uppercase()))?, zone))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_write_them() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = "2027-01-05T14:00:00Z".parse::<jiff::Timestamp>().unwrap().to_zoned_datetime(zone);
        for (text, expected) in [
            ("2027-01-05 14:02", "05T13:02:00"),
            ("2027-01-05 13:02:03.5+00", "05T13:02:03.5"),
            ("2027-01-05T13:02:00Z", "05T13:02:00"),
            ("2027-01-05  14:02:00 CET", "05T13:02:00"),
            ("13:02 utc", "05T13:02:00"),
            ("Yesterday 9:30", "04T08:30:00"),
            ("10 Minutes ago", "05T13:50:00"),
            ("an hour ago", "05T13:00:00"),
        ] {
            let time = format!("2027-01-{expected}Z").parse().unwrap();
            assert_eq!(Target::parse_time(text, &now), Ok(Target::Time(time)), "{text}");
        }
        for (text, reason) in [("15:01", "future"), ("2026-10-25 02:30", "ambiguous"), ("05/01/2027", "not a time")] {
            assert!(Target::parse_time(text, &now).unwrap_err().contains(reason), "{text}");
        }
    }
}
