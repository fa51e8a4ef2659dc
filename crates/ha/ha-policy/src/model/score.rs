//! Scores and their saturating arithmetic.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::iter::Sum;
use std::ops::{Add, AddAssign, Neg, Sub};

const LIMIT: i32 = 1_000_000;

/// A preference between `-INFINITY` (must not) and `INFINITY` (must), which stand for ∓1,000,000.
///
/// An infinite term decides a sum, and `-INFINITY` wins against `INFINITY`, so that a ban always beats a demand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "i32", into = "i32")]
pub struct Score(i32);

impl Score {
    pub const ZERO: Score = Score(0);
    pub const INFINITY: Score = Score(LIMIT);
    pub const NEG_INFINITY: Score = Score(-LIMIT);

    /// Saturates at the infinities.
    pub const fn new(value: i64) -> Score {
        if value >= LIMIT as i64 {
            Score::INFINITY
        } else if value <= -LIMIT as i64 {
            Score::NEG_INFINITY
        } else {
            Score(value as i32)
        }
    }

    pub const fn get(self) -> i32 {
        self.0
    }

    pub const fn is_finite(self) -> bool {
        self.0.abs() < LIMIT
    }

    pub const fn is_negative(self) -> bool {
        self.0 < 0
    }

    /// Parses an integer of any size, or `INFINITY` or `inf` with an optional sign, in any case.
    pub fn parse(text: &str) -> Option<Score> {
        let (sign, rest) = split_sign(text.trim());
        if rest.eq_ignore_ascii_case("infinity") || rest.eq_ignore_ascii_case("inf") {
            return Some(Score(sign * LIMIT));
        }
        (!rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_digit())).then(|| leading_number(sign, rest))
    }

    /// Reads a value that an agent may have written: text after a number is dropped, and text without one is 0.
    pub fn parse_lossy(text: &str) -> Score {
        Score::parse(text).unwrap_or_else(|| {
            let (sign, rest) = split_sign(text.trim());
            leading_number(sign, rest)
        })
    }
}

fn split_sign(text: &str) -> (i32, &str) {
    match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    }
}

fn leading_number(sign: i32, text: &str) -> Score {
    let digits = text.bytes().take_while(u8::is_ascii_digit);
    Score(sign * digits.fold(0, |sum, digit| (sum * 10 + i32::from(digit - b'0')).min(LIMIT)))
}

impl From<i32> for Score {
    fn from(value: i32) -> Score {
        Score::new(value.into())
    }
}

impl From<Score> for i32 {
    fn from(score: Score) -> i32 {
        score.0
    }
}

impl Add for Score {
    type Output = Score;

    #[inline]
    fn add(self, other: Score) -> Score {
        if self == Score::NEG_INFINITY || other == Score::NEG_INFINITY {
            Score::NEG_INFINITY
        } else if self == Score::INFINITY || other == Score::INFINITY {
            Score::INFINITY
        } else {
            Score((self.0 + other.0).clamp(-LIMIT, LIMIT))
        }
    }
}

impl AddAssign for Score {
    #[inline]
    fn add_assign(&mut self, other: Score) {
        *self = *self + other;
    }
}

impl Neg for Score {
    type Output = Score;

    fn neg(self) -> Score {
        Score(-self.0)
    }
}

impl Sub for Score {
    type Output = Score;

    fn sub(self, other: Score) -> Score {
        self + -other
    }
}

impl Sum for Score {
    fn sum<I: Iterator<Item = Score>>(scores: I) -> Score {
        scores.fold(Score::ZERO, Add::add)
    }
}

impl fmt::Display for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Score::INFINITY => f.pad("INFINITY"),
            Score::NEG_INFINITY => f.pad("-INFINITY"),
            Score(value) => value.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ban_beats_a_demand_and_sums_saturate() {
        assert_eq!(Score::INFINITY + Score::NEG_INFINITY, Score::NEG_INFINITY);
        assert_eq!(Score::INFINITY - Score::INFINITY, Score::NEG_INFINITY);
        assert_eq!(Score::INFINITY + Score::new(-999_999), Score::INFINITY);
        assert_eq!(Score::new(600_000) + Score::new(600_000), Score::INFINITY);
        assert_eq!([3, -5].map(Score::new).into_iter().sum::<Score>(), Score::new(-2));
    }

    #[test]
    fn parsing() {
        assert_eq!(Score::parse("+INFINITY"), Some(Score::INFINITY));
        assert_eq!(Score::parse(" -inf"), Some(Score::NEG_INFINITY));
        assert_eq!(Score::parse("-99999999999999999999999"), Some(Score::NEG_INFINITY));
        assert_eq!(["", "-", "1.5", "--1"].map(Score::parse), [None; 4]);
        assert_eq!(["-12.5", "x"].map(Score::parse_lossy), [Score::new(-12), Score::ZERO]);
    }
}
