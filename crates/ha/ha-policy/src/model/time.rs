//! Durations, points in time and the ISO 8601 calendar. Times without a zone are UTC.

use jiff::SignedDuration;
use jiff::civil::{Date, date};
use serde::{Deserialize, Serialize};
use std::fmt;

const DAY: i64 = 86_400;
const EPOCH: Date = date(1970, 1, 1);
/// The calendar repeats after 400 years, weekdays included. `jiff` covers only the years up to 9999, whereas a rule's duration
/// may lead anywhere, so dates are computed within the first cycle after [`EPOCH`].
const CYCLE_YEARS: i64 = 400;
const CYCLE_DAYS: i64 = 146_097;

/// A duration in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Millis(pub u64);

impl Millis {
    pub const ZERO: Millis = Millis(0);

    pub const fn from_secs(seconds: u64) -> Millis {
        Millis(seconds.saturating_mul(1000))
    }

    /// Parses `30` (seconds), `30s`, `30000ms`, `1min`, `2 h` or an ISO 8601 duration such as `PT30S`.
    ///
    /// A fraction is dropped before the unit is applied, as Pacemaker does, so `1.5min` is one minute.
    pub fn parse(text: &str) -> Option<Millis> {
        let text = text.trim();
        if let Some(period) = text.strip_prefix('P') {
            return parse_period(period);
        }
        let (number, rest) = split_digits(text.strip_prefix('+').unwrap_or(text));
        let number: u64 = number.parse().ok()?;
        let unit = rest.strip_prefix('.').map_or(rest, |fraction| split_digits(fraction).1).trim_start();
        let factor = match unit.to_ascii_lowercase().as_str() {
            "us" | "usec" => return Some(Millis(number / 1000)),
            "ms" | "msec" => 1,
            "" | "s" | "sec" | "secs" | "second" | "seconds" => 1000,
            "m" | "min" | "mins" | "minute" | "minutes" => 60_000,
            "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000,
            _ => return None,
        };
        number.checked_mul(factor).map(Millis)
    }
}

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_multiple_of(1000) { write!(f, "{}s", self.0 / 1000) } else { write!(f, "{}ms", self.0) }
    }
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

/// A month counts as 30 days and a year as 365.
fn parse_period(mut text: &str) -> Option<Millis> {
    let (mut total, mut in_time) = (None, false);
    while !text.is_empty() {
        if let Some(rest) = text.strip_prefix('T') {
            (text, in_time) = (rest, true);
        }
        let (number, rest) = split_digits(text);
        let seconds = match rest.bytes().next()? {
            b'Y' => 365 * DAY,
            b'M' if !in_time => 30 * DAY,
            b'W' => 7 * DAY,
            b'D' => DAY,
            b'H' => 3600,
            b'M' => 60,
            b'S' => 1,
            _ => return None,
        };
        let part = number.parse::<u64>().ok()?.checked_mul(seconds as u64 * 1000)?;
        total = Some(part.checked_add(total.unwrap_or(0))?);
        text = &rest[1..];
    }
    total.map(Millis)
}

/// Seconds since 1970-01-01 00:00:00 UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Timestamp(pub i64);

/// The calendar fields of a [`Timestamp`] in UTC. Months, days and weeks count from 1, and Monday is weekday 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Civil {
    pub year: i64,
    pub month: i64,
    pub monthday: i64,
    pub hour: i64,
    pub minute: i64,
    pub second: i64,
    pub yearday: i64,
    pub weekyear: i64,
    pub week: i64,
    pub weekday: i64,
}

/// A duration whose length depends on where in the calendar it starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CalendarDuration {
    pub years: i32,
    pub months: i32,
    pub weeks: i32,
    pub days: i32,
    pub hours: i32,
    pub minutes: i32,
    pub seconds: i32,
}

impl Timestamp {
    /// Parses a calendar date (`2030-01-20`), ordinal date (`2030-020`) or week date (`2030-W03-7`), optionally
    /// followed by `T` or a space, a time of day, and `Z` or an offset.
    pub fn parse(text: &str) -> Option<Timestamp> {
        let text = text.trim();
        if text == "epoch" {
            return Some(Timestamp(0));
        }
        let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, "00"));
        let (clock, zone) = time.split_at(time.find(['Z', '+', '-']).unwrap_or(time.len()));
        let offset = match zone.split_at_checked(1) {
            None | Some(("Z", "")) => 0,
            Some(("+", offset)) => parse_clock(offset)?,
            Some(("-", offset)) => -parse_clock(offset)?,
            _ => return None,
        };
        let time = Timestamp(parse_date(date)? * DAY + parse_clock(clock.trim())? - offset);
        (1..=9999).contains(&time.civil().year).then_some(time)
    }

    pub fn civil(self) -> Civil {
        let (days, second) = (self.0.div_euclid(DAY), self.0.rem_euclid(DAY));
        let (date, years) = date_in_cycle(days);
        let week = date.iso_week_date();
        Civil {
            year: years + i64::from(date.year()),
            month: date.month().into(),
            monthday: date.day().into(),
            hour: second / 3600,
            minute: second / 60 % 60,
            second: second % 60,
            yearday: date.day_of_year().into(),
            weekyear: years + i64::from(week.year()),
            week: week.week().into(),
            weekday: weekday(days),
        }
    }

    /// Adds the years and months first. A day that the resulting month lacks becomes its last day.
    pub fn plus(self, duration: &CalendarDuration) -> Timestamp {
        let Civil { year, month, monthday, .. } = self.civil();
        let (year, month) = (year + i64::from(duration.years), month + i64::from(duration.months));
        let day = (first_day(year, month) + monthday).min(first_day(year, month + 1)) - 1;
        let day = day + 7 * i64::from(duration.weeks) + i64::from(duration.days);
        let time = 3600 * i64::from(duration.hours) + 60 * i64::from(duration.minutes) + i64::from(duration.seconds);
        Timestamp(day.saturating_mul(DAY).saturating_add(self.0.rem_euclid(DAY) + time))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Civil { year, month, monthday, hour, minute, second, .. } = self.civil();
        write!(f, "{year:04}-{month:02}-{monthday:02} {hour:02}:{minute:02}:{second:02}Z")
    }
}

/// The day number of the first day of a month. Months outside 1 to 12 carry over into the year.
fn first_day(year: i64, month: i64) -> i64 {
    let (years, month) = (year - i64::from(EPOCH.year()) + (month - 1).div_euclid(12), (month - 1).rem_euclid(12) + 1);
    let first = date(EPOCH.year() + years.rem_euclid(CYCLE_YEARS) as i16, month as i8, 1);
    years.div_euclid(CYCLE_YEARS) * CYCLE_DAYS + first.duration_since(EPOCH).as_secs() / DAY
}

/// Returns the date that corresponds to a day number in the first cycle, and the years to add to it.
fn date_in_cycle(days: i64) -> (Date, i64) {
    let date = EPOCH.saturating_add(SignedDuration::from_secs(days.rem_euclid(CYCLE_DAYS) * DAY));
    (date, days.div_euclid(CYCLE_DAYS) * CYCLE_YEARS)
}

fn weekday(days: i64) -> i64 {
    date_in_cycle(days).0.weekday().to_monday_one_offset().into()
}

fn field(text: &str, low: i64, high: i64) -> Option<i64> {
    let value = text.parse::<u16>().ok().filter(|_| !text.starts_with('+'))?.into();
    (low..=high).contains(&value).then_some(value)
}

fn parse_date(text: &str) -> Option<i64> {
    let (year, rest) = text.split_once('-').or_else(|| text.split_at_checked(4))?;
    let year = field(year, 1, 9999)?;
    if let Some(rest) = rest.strip_prefix('W') {
        let (week, day) = rest.split_once('-').or_else(|| rest.split_at_checked(2))?;
        let january_4 = first_day(year, 1) + 3;
        return Some(january_4 - weekday(january_4) + 7 * (field(week, 1, 53)? - 1) + field(day, 1, 7)?);
    }
    let (start, end, day) = match rest.split_once('-').or_else(|| rest.split_at_checked(2).filter(|_| rest.len() == 4))
    {
        Some((month, day)) => field(month, 1, 12).map(|m| (first_day(year, m), first_day(year, m + 1), day))?,
        None => (first_day(year, 1), first_day(year + 1, 1), rest),
    };
    Some(start + field(day, 1, end - start)? - 1)
}

/// Parses `HH`, `HH:MM` or `HH:MM:SS`, with or without the colons, into seconds.
fn parse_clock(text: &str) -> Option<i64> {
    let mut rest = text.split_once('.').map_or(text, |(whole, _)| whole);
    let mut total = 0;
    for (unit, high) in [(3600, 24), (60, 59), (1, 60)] {
        let (digits, tail) = rest.split_at(split_digits(rest).0.len().min(2));
        total += unit * field(digits, 0, high)?;
        if tail.is_empty() {
            return (total <= DAY).then_some(total);
        }
        rest = tail.strip_prefix(':').unwrap_or(tail);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_in_every_spelling() {
        for text in ["60", "60s", "1min", "1 m", "60000ms", "60000000us", "PT1M", "P0DT60S", " 60SEC ", "1.5min"] {
            assert_eq!(Millis::parse(text), Some(Millis(60_000)), "{text}");
        }
        for text in ["", "s", "-1", "1 parsec", "P", "PT", "P1", "99999999999999999999h", "P1é"] {
            assert_eq!(Millis::parse(text), None, "{text}");
        }
    }

    #[test]
    fn dates_in_every_spelling() {
        for text in [
            "2005-01-20 12:30:00",
            "2005-020T12:30",
            "2005-W03-4T12:30:00Z",
            "20050120T123000",
            "2005-01-20 14:30:00 +02:00",
            "2005-01-20T07:30-0500",
        ] {
            assert_eq!(Timestamp::parse(text), Some(Timestamp(1_106_224_200)), "{text}");
        }
        for text in ["", "2005", "2005-02-29", "2005-13-01", "2005-366", "2005-01-01 25:00", "20é5", "2005-01-01 1:2x"]
        {
            assert_eq!(Timestamp::parse(text), None, "{text}");
        }
    }

    #[test]
    fn every_day_is_printed_as_it_is_parsed() {
        for day in (-40_000..60_000).step_by(7) {
            let time = Timestamp(day * DAY + 3723);
            assert_eq!(Timestamp::parse(&time.to_string()), Some(time));
            let Civil { weekyear, week, weekday, .. } = time.civil();
            assert_eq!(Timestamp::parse(&format!("{weekyear}-W{week:02}-{weekday} 01:02:03")), Some(time));
        }
    }

    #[test]
    fn times_beyond_the_year_9999_keep_their_calendar() {
        let start = Timestamp::parse("2024-02-29 10:00").unwrap();
        let later = start.plus(&CalendarDuration { years: 40_000, ..CalendarDuration::default() });
        assert_eq!(later.civil(), Civil { year: 42_024, weekyear: 42_024, ..start.civil() });
        assert_eq!(Timestamp(i64::MAX).to_string(), "292277026596-12-04 15:30:07Z");
    }

    #[test]
    fn adding_a_month_stays_within_the_next_month() {
        let start = Timestamp::parse("2024-01-31 10:00").unwrap();
        let later = start.plus(&CalendarDuration { months: 1, hours: 2, ..CalendarDuration::default() });
        assert_eq!(later.to_string(), "2024-02-29 12:00:00Z");
    }
}
