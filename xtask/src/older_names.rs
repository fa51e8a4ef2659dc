//! The tidy rule against messages that recommend the older name of a command. The help and the manual list only the current ones.

use crate::source::Source;
use std::path::Path;

/// Has the table of older names.
const TABLE: &str = include_str!("../../crates/pstorage/src/older.rs");

/// Returns one message for each line of the product that quotes such a name.
pub fn check(path: &Path, text: &str, source: &Source) -> Vec<String> {
    if !path.starts_with("crates") {
        return Vec::new();
    }
    let names = names();
    source
        .product_lines(text)
        .filter_map(|(number, line)| Some((number, find_name(line, &names)?)))
        .map(|(number, name)| format!("{}:{number}: `{name}` is an older name; use the current one", path.display()))
        .collect()
}

/// Leaves out the names that are ordinary words.
fn names() -> Vec<&'static str> {
    let names = TABLE.lines().filter_map(|line| line.strip_prefix("    (\"")?.split('"').next());
    names.filter(|name| !["locks", "map", "revoke", "unmap"].contains(name)).collect()
}

fn find_name(line: &str, names: &[&'static str]) -> Option<&'static str> {
    let mut words = line.split([' ', '`']);
    words.find_map(|word| names.iter().copied().find(|name| *name == word)).filter(|_| line.contains('`'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_name_is_found_in_a_quoted_command() {
        let names = names();
        assert_eq!(find_name(r#""run `pstorage -c {name} auth-node` there""#, &names), Some("auth-node"));
        assert_eq!(find_name(r#""see `showmapped`""#, &names), Some("showmapped"));
        assert_eq!(find_name(r#""run `pstorage auth login` or `volume map`""#, &names), None);
        assert_eq!(find_name(r#"compat::json("get-attr", value)"#, &names), None);
    }
}
