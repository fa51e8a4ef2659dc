//! Interprets the text values of attribute sets. Scores, durations and keywords have their own `parse` functions.

/// Parses `true`, `yes`, `y`, `on` and `1`, and their opposites, in any case.
pub fn parse_bool(text: &str) -> Option<bool> {
    let is_any = |words: [&str; 5]| words.iter().any(|word| text.trim().eq_ignore_ascii_case(word));
    if is_any(["true", "yes", "y", "on", "1"]) {
        Some(true)
    } else {
        is_any(["false", "no", "n", "off", "0"]).then_some(false)
    }
}

/// Whether the text is one of the spellings of `true`.
pub fn is_true(text: &str) -> bool {
    parse_bool(text) == Some(true)
}
