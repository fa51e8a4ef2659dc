//! Aligns rows of text.

use crate::Console;

/// A longer cell pushes the rest of its row to the right instead of widening the whole column.
const MAX_WIDTH: usize = 48;

/// Prints the rows with an indent of two spaces.
pub fn print<const N: usize>(console: &mut dyn Console, rows: &[[String; N]]) {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).filter(|w| *w <= MAX_WIDTH).max();
    let widths: [usize; N] = std::array::from_fn(|column| width(column).unwrap_or(0));
    for row in rows {
        let cells = row.iter().zip(widths).filter(|(cell, width)| *width > 0 || !cell.is_empty());
        console.print(cells.map(|(cell, width)| format!("  {cell:width$}")).collect::<String>().trim_end());
    }
}

/// `1 node` or `2 nodes`.
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
