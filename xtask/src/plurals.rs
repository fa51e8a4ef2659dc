//! The tidy rule against messages such as "1 chunks".

use crate::source::Source;
use std::path::Path;

/// The things that messages count.
const NOUNS: [&str; 22] = [
    "backups",
    "blocks",
    "chunk servers",
    "chunks",
    "directories",
    "disks",
    "entries",
    "failure domains",
    "files",
    "hosts",
    "locks",
    "metadata servers",
    "mirrors",
    "nodes",
    "replicas",
    "resources",
    "sessions",
    "shares",
    "snapshots",
    "stripes",
    "users",
    "volumes",
];
/// The words before a number that is a fixed limit, and therefore not 1.
const LIMITS: [&str; 5] = ["limit of ", "at most ", "up to ", "more than ", "fewer than "];

/// Returns one message for each line of the product that puts a plural noun after a formatted number.
pub fn check(path: &Path, text: &str, source: &Source) -> Vec<String> {
    if !path.starts_with("crates") {
        return Vec::new();
    }
    source
        .product_lines(text)
        .filter_map(|(number, line)| Some((number, find_plural(line)?)))
        .map(|(number, noun)| format!("{}:{number}: this can print \"1 {noun}\"; use `types::plural`", path.display()))
        .collect()
}

fn find_plural(line: &str) -> Option<&'static str> {
    line.match_indices("} ").find_map(|(at, end)| {
        let (before, name) = line[..at].rsplit_once('{')?;
        let is_placeholder = name.chars().all(|c| c.is_ascii_lowercase() || c == '_');
        if !is_placeholder || LIMITS.iter().any(|words| before.ends_with(words)) {
            return None;
        }
        let after = &line[at + end.len()..];
        NOUNS
            .into_iter()
            .find(|noun| after.strip_prefix(noun).is_some_and(|rest| !rest.starts_with(char::is_alphabetic)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plural_after_a_number_is_found_unless_the_number_is_a_limit() {
        assert_eq!(find_plural(r#"format!("lost {count} chunks")"#), Some("chunks"));
        assert_eq!(find_plural(r#"format!("{} chunk servers are down", down)"#), Some("chunk servers"));
        assert_eq!(find_plural(r#"format!("a file has at most {limit} chunks")"#), None);
        assert_eq!(find_plural(r#"format!("{} are down", plural::count(down, "host"))"#), None);
    }
}
