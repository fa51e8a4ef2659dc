//! Parses the values of `--keep`, `--keep-within` and `--read-back`.

use manage::backups::Retention;
use std::time::Duration;

/// Each unit of a policy, with the other names that it may have.
const UNITS: [(&str, &[&str]); 5] = [
    ("h", &["hr", "hrs", "hour", "hours"]),
    ("d", &["day", "days"]),
    ("w", &["week", "weeks"]),
    ("mo", &["month", "months"]),
    ("y", &["year", "years"]),
];

/// Accepts the units in the same forms as a duration does, such as `7D` or `7 days`.
pub fn parse_retention(text: &str) -> Result<Retention, String> {
    let normalize = |rule: &str| {
        let rule = rule.trim().to_ascii_lowercase();
        let (count, unit) = rule.split_at(rule.find(|c: char| !c.is_ascii_digit()).unwrap_or(rule.len()));
        let name = unit.trim_start();
        let known = UNITS.iter().find(|(short, names)| *short == name || names.contains(&name));
        format!("{count}{}", known.map_or(unit, |(short, _)| short))
    };
    let normalized = Vec::from_iter(text.split(',').map(normalize)).join(",");
    // The error quotes what the user has typed.
    normalized.parse::<Retention>().or_else(|_| text.parse::<Retention>()).map_err(|e| e.to_string())
}

/// Only 0 needs no unit.
pub fn parse_minimum_age(text: &str) -> Result<Duration, String> {
    if text.trim() == "0" { Ok(Duration::ZERO) } else { input::duration::with_unit(text) }
}

pub fn parse_share(text: &str) -> Result<u8, &'static str> {
    let percent = text.trim().trim_end_matches('%').parse().ok();
    percent.filter(|percent| *percent <= 100).ok_or("expected a whole percentage from 0 to 100, such as 10%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_accepts_the_spellings_of_a_duration() {
        for text in ["3,7d,12mo", "3, 7D, 12MO", "3,7days,12 Months"] {
            assert_eq!(parse_retention(text).unwrap().to_string(), "3,7d,12mo", "{text}");
        }
        for text in ["", "12M", "12m", "7 d d", "1 2", "1d,1 day", "0 days", "days"] {
            assert!(parse_retention(text).unwrap_err().contains(&format!("`{text}`")), "{text}");
        }
    }

    #[test]
    fn a_minimum_age_needs_a_unit_unless_it_is_zero() {
        assert_eq!(["0", "2h"].map(|text| parse_minimum_age(text).unwrap().as_secs()), [0, 7200]);
        assert!(parse_minimum_age("30").is_err());
    }
}
