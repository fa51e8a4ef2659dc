//! Rules for source files and documentation that the compiler does not check.

use crate::components;
use crate::layers::{self, VAGUE_NAMES};
use crate::older_names;
use crate::plurals;
use crate::skipped_tests;
use crate::source::Source;
use std::path::{Path, PathBuf};

/// Maximum lines in a Rust file, excluding tests.
const MAX_LINES: usize = 800;
/// Markers of unfinished work, matched as whole words. This and the following lists are written with `concat!` so that
/// this file passes its own rules.
const UNFINISHED_MARKERS: [&str; 4] =
    [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X"), concat!("HA", "CK")];
/// Macros that mark unfinished code.
const UNFINISHED_CODE: [&str; 2] = [concat!("todo", "!("), concat!("unimplemented", "!(")];
/// Words to avoid, and what to write instead. They are matched in any case, also as parts of identifiers.
const BANNED_WORDS: [(&str, &str); 5] = [
    (concat!("who", "ever"), "name the subject, such as the client or the leader"),
    (concat!("some", "body"), "name the subject, such as the client or the leader"),
    (concat!("an", "ew"), "write \"again\", or use a verb such as \"recreate\""),
    (concat!("sto", "ry"), "write \"end-to-end test\""),
    (concat!("sto", "ries"), "write \"end-to-end tests\""),
];
/// Exempt from [`BANNED_WORDS`]: this event text is part of the replicated state, so all versions must produce it.
const REPLICATED_TEXT: &str = concat!("its copies are made an", "ew on others");
/// Path prefixes that are specific to one developer's machine.
const MACHINE_PATHS: [&str; 3] = [concat!("/wo", "rk/"), concat!("/ho", "me/"), concat!("/ro", "ot/")];
/// Extensions of the files that are checked.
const TEXT_EXTENSIONS: [&str; 5] = ["rs", "md", "toml", "sh", "yml"];

/// Returns one message per problem.
pub fn run(root: &Path) -> Vec<String> {
    let (mut problems, deciding) = layers::run(root);
    let mut files = Vec::new();
    if let Err(e) = walk(root, Path::new(""), &mut files) {
        problems.push(e);
    }
    for path in files {
        match std::fs::read_to_string(root.join(&path)) {
            Ok(text) => {
                problems.extend(check(&path, &text, deciding.iter().any(|dir| path.starts_with(dir))));
                problems.extend(skipped_tests::check(root, &path, &text));
            }
            Err(e) => problems.push(format!("{}: {e}", path.display())),
        }
    }
    problems
}

/// Appends the text files under `below` to `out`, sorted and relative to `root`. Skips build output and `.git`.
pub fn walk(root: &Path, below: &Path, out: &mut Vec<PathBuf>) -> Result<(), String> {
    let dir = root.join(below);
    let fail = |e: std::io::Error| format!("{}: {e}", dir.display());
    let mut entries = std::fs::read_dir(&dir).map_err(fail)?.collect::<Result<Vec<_>, _>>().map_err(fail)?;
    entries.sort_by_key(|e| e.file_name());
    for entry in entries {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let path = below.join(&*name);
        if entry.file_type().map_err(fail)?.is_dir() {
            if name != ".git" && !(below.as_os_str().is_empty() && name.starts_with("target")) {
                walk(root, &path, out)?;
            }
        } else if path.extension().is_some_and(|e| TEXT_EXTENSIONS.iter().any(|t| e == *t))
            || path == Path::new(".ci/run")
        {
            out.push(path);
        }
    }
    Ok(())
}

/// `is_deciding` says that the file belongs to a crate that must not panic on its input.
fn check(path: &Path, text: &str, is_deciding: bool) -> Vec<String> {
    let mut problems = Vec::new();
    let name = path.display();
    for (i, line) in text.lines().enumerate() {
        let n = i + 1;
        for word in UNFINISHED_MARKERS.iter().filter(|w| has_word(line, w)) {
            problems.push(format!("{name}:{n}: {word} marker; finish the work, or document the limitation"));
        }
        let checked = line.replace(REPLICATED_TEXT, "");
        for word in split_words(&checked) {
            if let Some((_, advice)) = BANNED_WORDS.iter().find(|(banned, _)| word.eq_ignore_ascii_case(banned)) {
                problems.push(format!("{name}:{n}: avoid the word `{word}`; {advice}"));
            }
        }
        for prefix in MACHINE_PATHS.iter().filter(|p| has_path(line, p)) {
            problems.push(format!("{name}:{n}: {prefix} is a machine-specific path"));
        }
    }
    if path.extension().is_some_and(|e| e == "rs") {
        check_rust(path, text, is_deciding, &mut problems);
    }
    problems
}

fn check_rust(path: &Path, text: &str, is_deciding: bool, problems: &mut Vec<String>) {
    let name = path.to_string_lossy();
    let first = text.lines().next().unwrap_or_default();
    if first.strip_prefix("//!").is_none_or(|rest| rest.trim().is_empty()) {
        problems.push(format!("{name}:1: missing `//!` comment that says what the file contains"));
    }
    let stem = path.file_stem().and_then(|s| s.to_str()).unwrap_or_default();
    let dir = path.parent().and_then(|p| p.file_name()).and_then(|s| s.to_str()).unwrap_or_default();
    if VAGUE_NAMES.iter().any(|e| *e == stem || *e == dir) {
        problems.push(format!("{name}: name is too vague; name the module after what it contains"));
    }
    let source = Source::parse(text);
    for code in UNFINISHED_CODE {
        for n in source.lines_with(code) {
            problems.push(format!("{name}:{n}: {code}…) marks unfinished code"));
        }
    }
    // The top-level `tests` directory holds whole packages, whose sources follow the same rules as any other.
    let is_test =
        stem == "tests" || stem.ends_with("_tests") || path.iter().skip(1).any(|p| p == "tests" || p == "benches");
    if is_test {
        return;
    }
    problems.extend(components::check(path, &source));
    problems.extend(plurals::check(path, text, &source));
    problems.extend(older_names::check(path, text, &source));
    let lines = source.lines_without_tests();
    if lines > MAX_LINES {
        problems.push(format!("{name}: {lines} lines excluding tests, but the limit is {MAX_LINES}; split the file"));
    }
    if is_deciding {
        for n in source.lines_with(".unwrap()") {
            problems.push(format!(
                "{name}:{n}: unwrap is not allowed here; return an error, or use `expect` with a reason"
            ));
        }
    }
}

/// Splits a line into runs of letters, and `CamelCase` names into their parts.
fn split_words(line: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for run in line.split(|c: char| !c.is_ascii_alphabetic()) {
        let bytes = run.as_bytes();
        let mut start = 0;
        for end in (1..run.len()).filter(|&i| bytes[i - 1].is_ascii_lowercase() && bytes[i].is_ascii_uppercase()) {
            words.push(&run[start..end]);
            start = end;
        }
        words.push(&run[start..]);
    }
    words
}

fn has_word(line: &str, word: &str) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word)
        .any(|(at, _)| !line[..at].ends_with(is_word) && !line[at + word.len()..].starts_with(is_word))
}

/// Returns true if the line has a path that starts with `prefix`, rather than one that merely contains it.
fn has_path(line: &str, prefix: &str) -> bool {
    line.match_indices(prefix)
        .any(|(at, _)| !line[..at].ends_with(|c: char| c.is_alphanumeric() || "._-~*}".contains(c)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> Vec<String> {
        check(Path::new(path), text, path.starts_with("crates/chunks"))
    }

    #[test]
    fn each_rule_reports_its_violation() {
        let head = "//! Holds a thing.\n";
        assert_eq!(found("crates/chunks/x/src/a.rs", &format!("{head}fn f() {{ g().expect(\"why\") }}\n")), [""; 0]);
        let one = |path: &str, text: &str, what: &str| {
            let w = found(path, text);
            assert!(
                w.len() == 1 && w[0].contains(what),
                "{path}: expected one problem containing `{what}`, found {w:?}"
            );
        };
        one("crates/chunks/x/src/a.rs", "fn f() {}\n", "missing `//!`");
        one("crates/chunks/x/src/a.rs", "//!\nfn f() {}\n", "missing `//!`");
        one("crates/chunks/x/src/a.rs", &format!("{head}fn f() {{ g().unwrap() }}\n"), ":2: unwrap");
        one("crates/base/x/src/util.rs", head, "too vague");
        one("crates/base/x/src/misc/a.rs", head, "too vague");
        one("xtask/src/a.rs", &format!("{head}// {}: later\n", UNFINISHED_MARKERS[0]), ":2: ");
        one("xtask/src/a.rs", &format!("{head}fn f() {{ {}) }}\n", UNFINISHED_CODE[0]), "unfinished code");
        one("docs/a.md", &format!("see {}me/x\n", MACHINE_PATHS[1]), "machine-specific");
        for (word, _) in BANNED_WORDS {
            let capitalised = word[..1].to_uppercase() + &word[1..];
            for text in [format!("a {word}."), format!("run_{word}"), format!("Long{capitalised}Name")] {
                one("docs/a.md", &text, "avoid the word");
            }
        }
        one("crates/base/x/src/a.rs", &format!("{head}{}", "fn f() {}\n".repeat(MAX_LINES)), "801 lines");
    }

    #[test]
    fn valid_files_are_accepted() {
        let head = "//! Holds a thing.\n";
        let none = |path: &str, text: String| assert_eq!(found(path, &text), [""; 0]);
        none("crates/chunks/x/tests/a.rs", format!("{head}fn f() {{ g().unwrap() }}\n"));
        none("crates/chunks/x/src/a.rs", format!("{head}#[cfg(test)]\nmod t {{ fn f() {{ g().unwrap() }} }}\n"));
        none("crates/chunks/x/src/a.rs", format!("{head}// .unwrap() panics\nfn f() {{ \".unwrap()\"; }}\n"));
        none("crates/base/x/src/a.rs", format!("{head}fn f() {{ g().unwrap() }}\n"));
        none("crates/base/x/src/a.rs", format!("{head}const A{}B: u8 = 1;\n", UNFINISHED_MARKERS[0]));
        none("docs/a.md", format!("net{}x\n", MACHINE_PATHS[0]));
        none("docs/a.md", format!("History, histories, Vec::new, {REPLICATED_TEXT}\n"));
        let long = format!("{head}#[cfg(test)]\nmod t {{\n{}}}\n", "fn f() {}\n".repeat(MAX_LINES));
        none("crates/base/x/src/a.rs", long);
    }
}
