//! Makes words agree with a number.

/// Returns the number and the noun, such as "1 chunk" or "2 chunks".
pub fn count(n: u64, noun: &str) -> String {
    format!("{n} {noun}{}", if n == 1 { "" } else { "s" })
}

/// Returns `one` for a single item, and `many` otherwise.
pub fn select<'a>(items: usize, one: &'a str, many: &'a str) -> &'a str {
    if items == 1 { one } else { many }
}
