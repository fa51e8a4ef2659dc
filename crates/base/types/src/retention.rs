//! Retention by age, for backups and for the snapshots of a schedule. Times are in seconds since 1970.
//!
//! The metadata servers apply this while they commit a snapshot, so its results must never change.

use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::fmt;
use core::str::FromStr;
use serde::{Deserialize, Serialize};

/// A policy such as `24h,14d,12mo`, which keeps the newest entry of each of the last 24 hours, 14 days and 12 months. A number
/// without a unit keeps that many of the newest entries.
///
/// Periods follow the calendar in UTC, and weeks start on Monday. Only those that have an entry count. After an outage or a jump of
/// the clock, one new entry therefore makes no more entries expire than usual.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// In the order of [`Unit::ALL`].
    counts: [u32; 6],
}

#[derive(Debug, PartialEq, Eq)]
pub struct InvalidRetention(String);

impl fmt::Display for InvalidRetention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "invalid retention `{}`; give positive counts with different units (h, d, w, mo, y), such as 24h,14d,12mo. A count \
             without a unit keeps that many of the newest",
            self.0
        )
    }
}

impl core::error::Error for InvalidRetention {}

#[derive(Clone, Copy)]
enum Unit {
    Entry,
    Hour,
    Day,
    Week,
    Month,
    Year,
}

impl Unit {
    const ALL: [Unit; 6] = [Unit::Entry, Unit::Hour, Unit::Day, Unit::Week, Unit::Month, Unit::Year];

    fn suffix(self) -> &'static str {
        match self {
            Unit::Entry => "",
            Unit::Hour => "h",
            Unit::Day => "d",
            Unit::Week => "w",
            Unit::Month => "mo",
            Unit::Year => "y",
        }
    }

    /// Numbers the periods. `ordinal` is the number of the entry.
    fn period(self, time: u64, ordinal: usize) -> u64 {
        let day = time / 86_400;
        match self {
            Unit::Entry => ordinal as u64,
            Unit::Hour => time / 3600,
            Unit::Day => day,
            // 1 January 1970 was a Thursday.
            Unit::Week => (day + 3) / 7,
            Unit::Month => month_of(day),
            Unit::Year => month_of(day) / 12,
        }
    }
}

/// Returns the number of months from January of the year 0 to a day since 1970.
///
/// The calendar repeats after 400 years, and years that start in March end with their leap day.
fn month_of(day: u64) -> u64 {
    const DAYS_FROM_MARCH_OF_YEAR_0: u64 = 719_468;
    const DAYS_IN_400_YEARS: u64 = 146_097;
    let day = day + DAYS_FROM_MARCH_OF_YEAR_0;
    let (cycle, day) = (day / DAYS_IN_400_YEARS, day % DAYS_IN_400_YEARS);
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day_of_year = day - (365 * year + year / 4 - year / 100);
    (cycle * 400 + year) * 12 + (5 * day_of_year + 2) / 153 + 2
}

impl Retention {
    /// Keeps this many of the newest entries.
    pub fn newest(count: u32) -> Retention {
        Retention { counts: [count, 0, 0, 0, 0, 0] }
    }

    /// Returns the count of a policy that has no rule by age.
    pub fn as_count(&self) -> Option<u32> {
        (*self == Retention::newest(self.counts[0])).then_some(self.counts[0])
    }

    /// No more entries than this are kept. Only a policy that has been decoded from invalid bytes returns 0.
    pub fn kept_max(&self) -> u32 {
        self.counts.into_iter().fold(0, u32::saturating_add)
    }

    /// Returns the positions of the expired entries in `times`, which must all belong to one series, such as one volume's
    /// backups. The newest entry never expires. An entry that is dated after `now` is kept, and does not make others expire.
    pub fn expired(&self, times: &[u64], now: u64) -> Vec<usize> {
        let mut is_kept = Vec::from_iter(times.iter().map(|time| *time > now));
        let mut newest_first = Vec::from_iter((0..times.len()).filter(|&position| !is_kept[position]));
        newest_first.sort_by_key(|&position| Reverse((times[position], position)));
        for (unit, count) in Unit::ALL.into_iter().zip(self.counts) {
            let period = |position: usize| unit.period(times[position], position);
            for group in newest_first.chunk_by(|&a, &b| period(a) == period(b)).take(count as usize) {
                is_kept[group[0]] = true;
            }
        }
        (0..times.len()).filter(|&position| !is_kept[position]).collect()
    }
}

impl FromStr for Retention {
    type Err = InvalidRetention;

    fn from_str(text: &str) -> Result<Retention, InvalidRetention> {
        let mut counts = [0; 6];
        for rule in text.split(',').map(str::trim) {
            let parse = |(index, unit): (usize, Unit)| Some((index, rule.strip_suffix(unit.suffix())?.parse().ok()?));
            match Unit::ALL.into_iter().enumerate().find_map(parse) {
                Some((index, count @ 1..)) if counts[index] == 0 => counts[index] = count,
                _ => return Err(InvalidRetention(text.into())),
            }
        }
        Ok(Retention { counts })
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules = Unit::ALL.into_iter().zip(self.counts).filter(|(_, count)| *count > 0);
        f.pad(&Vec::from_iter(rules.map(|(unit, count)| alloc::format!("{count}{}", unit.suffix()))).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    const DAY: u64 = 86_400;
    const JANUARY_2024: u64 = 19_723 * DAY;
    /// A Monday.
    const JANUARY_6_2025: u64 = 20_094 * DAY;

    fn expired(policy: &str, times: &[u64], now: u64) -> Vec<usize> {
        policy.parse::<Retention>().unwrap().expired(times, now)
    }

    #[test]
    fn policies_are_parsed_strictly() {
        assert_eq!("12mo, 24h,1y,3,14d,2w".parse::<Retention>().unwrap().to_string(), "3,24h,14d,2w,12mo,1y");
        assert_eq!(
            ["24", "24h", "2,1d"].map(|text| text.parse::<Retention>().unwrap().as_count()),
            [Some(24), None, None]
        );
        for text in ["", "0", "h", "0d", "-1d", "12m", "1d,", "1d,2d", "1,2", "99999999999h"] {
            assert!(text.parse::<Retention>().is_err(), "{text}");
        }
    }

    #[test]
    fn months_follow_the_calendar() {
        let mut day = 0;
        for month in 1970 * 12..2500 * 12 {
            let (year, index) = (month / 12, (month % 12) as usize);
            let leap_day = u64::from(year % 4 == 0 && year % 100 != 0 || year % 400 == 0);
            let length = [31, 28 + leap_day, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31][index];
            assert_eq!([month_of(day), month_of(day + length - 1)], [month; 2]);
            day += length;
        }
    }

    #[test]
    fn hourly_entries_thin_out() {
        let mut times = Vec::new();
        // The last day is 20 March 2025.
        for now in (JANUARY_2024..JANUARY_2024 + 445 * DAY).step_by(3600) {
            times.push(now);
            for position in expired("24h,14d,12mo", &times, now).into_iter().rev() {
                times.remove(position);
            }
        }
        assert_eq!(times.len(), 24 + 13 + 11);
        assert_eq!(times[0], JANUARY_2024 + 121 * DAY - 3600, "the oldest is from the last hour of April");
    }

    #[test]
    fn weeks_start_on_monday() {
        assert_eq!(expired("2w", &[0, 1, 7, 8].map(|days| JANUARY_6_2025 - days * DAY), JANUARY_6_2025), [2, 3]);
    }

    #[test]
    fn a_plain_count_keeps_the_newest() {
        assert_eq!(expired("2", &[5, 5, 5, 1], 9), [0, 3]);
        assert_eq!(expired("2,2d", &[1, 2, DAY, DAY + 1, DAY + 2], 9 * DAY), [0, 2]);
    }

    #[test]
    fn outages_and_future_dates_expire_nothing() {
        assert!(expired("2d", &[0, DAY, u64::MAX], 999 * DAY).is_empty());
        assert!(expired("2d", &[], 0).is_empty());
        assert_eq!(expired("3d", &[0, DAY, 2 * DAY, 800 * DAY], 800 * DAY), [0]);
    }
}
