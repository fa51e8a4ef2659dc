//! Aligns rows of text.

use crate::Console;

/// Prints the rows with an indent of two spaces.
pub fn print<const N: usize>(console: &mut dyn Console, rows: &[[String; N]]) {
    for line in ha_control::report::align(rows) {
        console.print(&line);
    }
}

/// `1 node` or `2 nodes`.
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
