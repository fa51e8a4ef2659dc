//! Aligns rows of text.

use crate::Console;

/// Prints the rows with an indent of two spaces.
pub fn print<const N: usize>(console: &mut dyn Console, rows: &[[String; N]]) {
    for line in ha_control::report::align(rows) {
        console.print(&line);
    }
}
