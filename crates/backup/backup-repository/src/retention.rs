//! Retention by age. This module performs no I/O and reads no clock.

use jiff::Timestamp;
use jiff::tz::Offset;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// A policy such as `24h,14d,12mo`, which keeps the newest backup of each of the last 24 hours, 14 days and 12 months.
///
/// Periods follow the calendar in UTC, and weeks start on Monday. They are counted back from the newest backup, so nothing
/// expires while backups fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Never empty, and no count is zero. The newest backup is therefore always kept.
    counts: BTreeMap<Unit, u32>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid retention `{0}`; give positive counts with different units (h, d, w, mo, y), such as 24h,14d,12mo")]
pub struct InvalidRetention(String);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Unit {
    Hour,
    Day,
    Week,
    Month,
    Year,
}

impl Unit {
    const ALL: [Self; 5] = [Self::Hour, Self::Day, Self::Week, Self::Month, Self::Year];

    fn suffix(self) -> &'static str {
        match self {
            Self::Hour => "h",
            Self::Day => "d",
            Self::Week => "w",
            Self::Month => "mo",
            Self::Year => "y",
        }
    }

    /// Consecutive periods have consecutive numbers.
    fn period(self, time: Timestamp) -> i64 {
        let (hour, date) = (time.as_second().div_euclid(3600), Offset::UTC.to_datetime(time));
        match self {
            Self::Hour => hour,
            Self::Day => hour.div_euclid(24),
            // 1 January 1970 was a Thursday.
            Self::Week => (hour.div_euclid(24) + 3).div_euclid(7),
            Self::Month => i64::from(date.year()) * 12 + i64::from(date.month()),
            Self::Year => date.year().into(),
        }
    }
}

impl Retention {
    /// Returns the positions of the expired backups in `times`, which must all belong to one series, such as one volume's.
    /// A backup dated after `now` is kept, and does not make others expire.
    pub fn expired(&self, times: &[Timestamp], now: Timestamp) -> Vec<usize> {
        let mut is_kept = Vec::from_iter(times.iter().map(|time| *time > now));
        let mut newest_first = Vec::from_iter((0..times.len()).filter(|&position| !is_kept[position]));
        newest_first.sort_by_key(|&position| Reverse((times[position], position)));
        for (unit, &count) in &self.counts {
            let period = |position: usize| unit.period(times[position]);
            for group in newest_first.chunk_by(|&a, &b| period(a) == period(b)) {
                is_kept[group[0]] |= period(newest_first[0]) - period(group[0]) < i64::from(count);
            }
        }
        (0..times.len()).filter(|&position| !is_kept[position]).collect()
    }
}

impl FromStr for Retention {
    type Err = InvalidRetention;

    fn from_str(text: &str) -> Result<Self, InvalidRetention> {
        let mut counts = BTreeMap::new();
        for rule in text.split(',').map(str::trim) {
            match Unit::ALL.iter().find_map(|&unit| Some((unit, rule.strip_suffix(unit.suffix())?.parse().ok()?))) {
                Some((unit, count @ 1..)) if !counts.contains_key(&unit) => counts.insert(unit, count),
                _ => return Err(InvalidRetention(text.into())),
            };
        }
        Ok(Self { counts })
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&Vec::from_iter(self.counts.iter().map(|(unit, count)| format!("{count}{}", unit.suffix()))).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn midnight(date: &str) -> Timestamp {
        format!("{date}T00:00Z").parse().unwrap()
    }

    fn expired(policy: &str, dates: &[&str], today: &str) -> Vec<usize> {
        policy
            .parse::<Retention>()
            .unwrap()
            .expired(&Vec::from_iter(dates.iter().copied().map(midnight)), midnight(today))
    }

    #[test]
    fn policies_are_parsed_strictly() {
        assert_eq!("12mo, 24h,1y,14d,2w".parse::<Retention>().unwrap().to_string(), "24h,14d,2w,12mo,1y");
        for text in ["", "24", "h", "0d", "-1d", "12m", "1d,", "1d,2d", "99999999999h"] {
            assert!(text.parse::<Retention>().is_err(), "{text}");
        }
    }

    #[test]
    fn hourly_backups_thin_out() {
        let policy: Retention = "24h,14d,12mo".parse().unwrap();
        let mut times = Vec::new();
        for second in (midnight("2024-01-01").as_second()..midnight("2025-03-21").as_second()).step_by(3600) {
            let now = Timestamp::from_second(second).unwrap();
            times.push(now);
            for position in policy.expired(&times, now).into_iter().rev() {
                times.remove(position);
            }
        }
        assert_eq!(times.len(), 24 + 13 + 11);
        assert_eq!(times[0].to_string(), "2024-04-30T23:00:00Z");
    }

    #[test]
    fn weeks_start_on_monday() {
        assert_eq!(expired("2w", &["2025-01-06", "2025-01-05", "2024-12-30", "2024-12-29"], "2025-01-06"), [2, 3]);
    }

    #[test]
    fn outages_and_future_dates_expire_nothing() {
        assert!(expired("2d", &["2025-01-01", "2025-01-02", "2099-01-01"], "2030-01-01").is_empty());
        assert!(expired("2d", &[], "2030-01-01").is_empty());
    }
}
