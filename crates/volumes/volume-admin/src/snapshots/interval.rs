//! The intervals of snapshot schedules as text.

pub use wire::file_snapshots::interval_text;

/// The longest interval, in seconds.
pub const INTERVAL_MAX: u64 = 366 * 86_400;

/// Parses an interval such as `15m` to seconds.
pub fn parse_interval(text: &str) -> Result<u64, String> {
    let interval = input::duration::with_unit(text)?;
    (interval.subsec_nanos() == 0)
        .then_some(interval.as_secs())
        .filter(|s| (1..=INTERVAL_MAX).contains(s))
        .ok_or("expected an interval of at most a year, such as 15m, 1h, 1d or 1w".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_has_whole_seconds_and_at_most_a_year() {
        for (text, seconds) in [("1s", 1), ("15m", 900), ("1w", 604_800), ("366d", INTERVAL_MAX)] {
            assert_eq!(parse_interval(text), Ok(seconds));
            assert_eq!(parse_interval(&interval_text(seconds)), Ok(seconds));
        }
        for text in ["", "15", "0s", "1500ms", "366d1s", "1M"] {
            assert!(parse_interval(text).is_err(), "{text}");
        }
    }
}
