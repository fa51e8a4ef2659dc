//! The intervals of snapshot schedules as text.

const UNITS: [(char, u64); 5] = [('w', 604_800), ('d', 86_400), ('h', 3600), ('m', 60), ('s', 1)];
/// The longest interval, in seconds.
pub const INTERVAL_MAX: u64 = 366 * 86_400;

/// Parses an interval such as `15m` to seconds.
pub fn parse_interval(text: &str) -> Result<u64, String> {
    let interval = input::duration::with_unit(text)?;
    Some(interval.as_secs())
        .filter(|_| interval.subsec_nanos() == 0)
        .filter(|s| (1..=INTERVAL_MAX).contains(s))
        .ok_or("expected an interval of at most a year, such as 15m, 1h, 1d or 1w".into())
}

pub fn interval_text(seconds: u64) -> String {
    let (unit, size) = UNITS.into_iter().find(|(_, size)| seconds.is_multiple_of(*size)).unwrap_or(('s', 1));
    format!("{}{unit}", seconds / size)
}
