//! Makes the words of a message agree with a number. `cargo xtask tidy` finds messages that do not use this module.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt::Display;

/// Returns the number and the noun, such as "1 chunk", "2 chunks" or "2 directories". The noun is given in the singular.
pub fn count(number: impl Display, noun: &str) -> String {
    let many = match noun.strip_suffix('y') {
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) => format!("{stem}ies"),
        _ => format!("{noun}s"),
    };
    phrase(number, noun, &many)
}

/// Returns the number and the words that fit it, such as "1 chunk is" or "2 chunks are".
pub fn phrase(number: impl Display, one: &str, many: &str) -> String {
    format!("{number} {}", select(&number, one, many))
}

/// Returns `one` for the number 1, and `many` otherwise.
pub fn select<'a>(number: impl Display, one: &'a str, many: &'a str) -> &'a str {
    if number.to_string() == "1" { one } else { many }
}

/// Returns words such as "all 3 chunks". The number 1 is left out.
pub fn all(number: impl Display, many: &str) -> String {
    let number = format!("{number}");
    if number == "1" { format!("all {many}") } else { format!("all {number} {many}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_number_1_takes_the_singular() {
        assert_eq!([0, 1, 11].map(|number| count(number, "chunk")), ["0 chunks", "1 chunk", "11 chunks"]);
        assert_eq!([1, 2].map(|number| phrase(number, "file is", "files are")), ["1 file is", "2 files are"]);
        assert_eq!([1, 2].map(|number| all(number, "chunks")), ["all chunks", "all 2 chunks"]);
    }

    #[test]
    fn a_final_y_changes_only_after_a_consonant() {
        assert_eq!(["directory", "key", "day"].map(|noun| count(2, noun)), ["2 directories", "2 keys", "2 days"]);
    }
}
