//! The names that the program cannot list, as the manual has them.

use crate::{assert_none_missing, entries, recorded};
use testkit::tools::workspace;

fn read(page: &str) -> String {
    std::fs::read_to_string(workspace().join("docs").join(page)).unwrap()
}

fn code_spans(text: &str) -> impl Iterator<Item = String> {
    text.split('`').skip(1).step_by(2).map(String::from)
}

/// Returns the code spans in the first column of the table that has this heading.
fn first_column(page: &str, heading: &str) -> Vec<String> {
    let text = read(page);
    let rows = text.lines().skip_while(|line| !line.starts_with(&format!("| {heading} |")));
    let cells = rows.take_while(|line| !line.is_empty()).map(|row| row.split('|').nth(1).unwrap());
    let names = Vec::from_iter(cells.flat_map(code_spans));
    assert!(!names.is_empty(), "{page} has no table with the heading `{heading}`");
    names
}

/// `every_warning_code_is_documented_and_tested` checks that these are exactly the codes in the sources.
pub fn warning_codes() -> Vec<String> {
    first_column("guide/troubleshooting.md", "Code")
}

pub fn mount_options() -> Vec<String> {
    first_column("reference/mount-options.md", "Option")
}

pub fn metrics() -> Vec<String> {
    let mut names = Vec::from_iter(code_spans(&read("reference/metrics.md")));
    names.retain(|name| name.starts_with("pstorage_"));
    names
}

#[test]
fn warning_codes_are_still_raised() {
    let codes = warning_codes();
    let mut missing = Vec::from_iter(entries(&recorded::read("warning-codes.txt")).map(String::from));
    missing.retain(|code| !codes.contains(code));
    assert_none_missing("warning codes", &missing);
}
