//! Durations such as `30s`, `500 ms`, `1.5h`, `10 minutes` or `1h30m`.

use crate::{scale, split_number};
use std::ops::RangeInclusive;
use std::time::Duration;

pub const MILLISECOND: Duration = Duration::from_millis(1);
pub const SECOND: Duration = Duration::from_secs(1);
pub const HOUR: Duration = Duration::from_secs(3600);
pub const DAY: Duration = Duration::from_secs(86_400);

/// The last name of each unit is the one for messages.
const UNITS: [(Duration, &[&str]); 6] = [
    (MILLISECOND, &["ms", "msec", "millisecond", "milliseconds"]),
    (SECOND, &["s", "sec", "secs", "second", "seconds"]),
    (Duration::from_secs(60), &["m", "min", "mins", "minute", "minutes"]),
    (HOUR, &["h", "hr", "hrs", "hour", "hours"]),
    (DAY, &["d", "day", "days"]),
    (Duration::from_secs(7 * 86_400), &["w", "week", "weeks"]),
];
const EXPECTED: &str = "expected a duration such as `30s`, `10m` or `1h30m`";

/// Returns the plural of a unit's name.
pub fn name_of(unit: Duration) -> &'static str {
    UNITS.iter().find(|(length, _)| *length == unit).and_then(|(_, names)| names.last()).unwrap_or(&"units")
}

fn times(number: &str, unit: Duration) -> Option<Duration> {
    scale(number, unit.as_nanos().try_into().ok()?).map(Duration::from_nanos)
}

/// Parses a duration in which every number has a unit.
pub fn with_unit(text: &str) -> Result<Duration, String> {
    let (mut rest, mut total) = (text.trim(), Duration::ZERO);
    loop {
        let (number, after) = split_number(rest);
        let after = after.trim_start();
        let (name, after) = after.split_at(after.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(after.len()));
        if name == "M" {
            return Err("`M` could mean minutes or months; write `m` for minutes, or `d` for days".into());
        }
        let unit = UNITS.iter().find(|(_, names)| names.iter().any(|known| known.eq_ignore_ascii_case(name)));
        total = unit.and_then(|(unit, _)| total.checked_add(times(number, *unit)?)).ok_or(EXPECTED)?;
        rest = after.trim_start();
        if rest.is_empty() {
            return Ok(total);
        }
    }
}

/// Parses a duration. A bare number counts in `bare_unit`.
pub fn parse(text: &str, bare_unit: Duration) -> Result<Duration, String> {
    let parsed = match split_number(text.trim()) {
        (number, "") => times(number, bare_unit).ok_or(EXPECTED.into()),
        _ => with_unit(text),
    };
    parsed.map_err(|why| if why == EXPECTED { format!("{why}, or a number of {}", name_of(bare_unit)) } else { why })
}

/// Parses a duration whose bare numbers are seconds.
pub fn seconds(text: &str) -> Result<Duration, String> {
    parse(text, SECOND)
}

/// Like [`parse`], for a duration with limits.
pub fn within(text: &str, bare_unit: Duration, limits: RangeInclusive<Duration>) -> Result<Duration, String> {
    let outside = || format!("expected a duration from {:?} to {:?}", limits.start(), limits.end());
    Some(parse(text, bare_unit)?).filter(|duration| limits.contains(duration)).ok_or_else(outside)
}

/// Like [`parse`], but returns a count of `unit`. It never rounds, because a count of 0 often has a meaning of its own.
pub fn whole(text: &str, unit: Duration) -> Result<u64, String> {
    let nanos = parse(text, unit)?.as_nanos();
    let count = u64::try_from(nanos / unit.as_nanos()).ok().filter(|_| nanos % unit.as_nanos() == 0);
    count.ok_or_else(|| format!("expected a whole number of {}", name_of(unit)))
}

/// Returns a count of seconds that is at least 1.
pub fn positive_seconds(text: &str) -> Result<u64, String> {
    Some(whole(text, SECOND)?).filter(|count| *count > 0).ok_or_else(|| "expected at least one second".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed() {
        for text in ["5400", "5400s", "90m", " 90 min ", "1.5h", "1.5H", "1h30m", "1 hour 30 minutes", "5400000ms"] {
            assert_eq!(seconds(text), Ok(Duration::from_secs(5400)), "{text}");
        }
        for wrong in ["", "s", "-3h", "1,5h", "1h30", "3 months", "1.2.3", "99999999w", "ä", "1ä"] {
            assert!(seconds(wrong).unwrap_err().ends_with("or a number of seconds"), "{wrong}");
        }
        assert!(seconds("1M").unwrap_err().contains("minutes or months") && with_unit("5").is_err());
    }

    #[test]
    fn counts_are_not_rounded() {
        assert_eq!(
            [whole("10m", MILLISECOND), whole("9000", MILLISECOND), whole("1w", HOUR)],
            [600_000, 9000, 168].map(Ok)
        );
        assert_eq!(whole("30m", HOUR), Err("expected a whole number of hours".into()));
    }
}
