//! Finds tests that would pass without running: those that skip themselves, and the tests of a library that sets
//! `test = false` or `doctest = false` in its manifest. A library without such tests does that, because cargo would
//! otherwise compile it again.

use std::path::Path;

/// Returns the problem of one source file, if it has one. `path` is relative to the root of the workspace.
pub fn check(root: &Path, path: &Path, text: &str) -> Option<String> {
    if let Some(line) = find_own_skip(path, text) {
        let remedy = "use `testkit::prerequisite`, which fails under CI=true";
        return Some(format!("{}:{line}: a test must not skip itself; {remedy}", path.display()));
    }
    let package = path.ancestors().find(|dir| dir.ends_with("src"))?.parent()?;
    let manifest = std::fs::read_to_string(root.join(package).join("Cargo.toml")).ok()?;
    if has_skipped_examples(&manifest, text) {
        return Some(format!("{}: its examples never run; remove `doctest = false` from Cargo.toml", path.display()));
    }
    has_skipped_tests(&manifest, text)
        .then(|| format!("{}: its tests never run; remove `test = false` from Cargo.toml", path.display()))
}

/// Returns the number of a line in which a test announces that it is skipped.
fn find_own_skip(path: &Path, text: &str) -> Option<usize> {
    // The simulator is a program, which reports the rules that it does not check.
    let is_simulator = path.starts_with("tests/sim/src");
    let is_test = (!is_simulator && path.iter().any(|part| part == "tests")) || text.contains("#[test]");
    let is_skip = |line: &str| line.to_lowercase().contains(concat!("println!(\"", "skip"));
    let index = text.lines().position(is_skip).filter(|_| is_test && !path.ends_with("prerequisite.rs"))?;
    Some(index + 1)
}

fn has_library_setting(manifest: &str, setting: &str) -> bool {
    let library = manifest.lines().skip_while(|line| *line != "[lib]").skip(1);
    library.take_while(|line| !line.starts_with('[')).any(|line| line == setting)
}

fn has_skipped_tests(manifest: &str, text: &str) -> bool {
    has_library_setting(manifest, "test = false") && text.lines().any(|line| line.trim() == "#[test]")
}

fn has_skipped_examples(manifest: &str, text: &str) -> bool {
    let comments = text.lines().filter_map(|line| line.trim().strip_prefix("///").or(line.trim().strip_prefix("//!")));
    let mut languages = comments.filter_map(|comment| comment.trim().strip_prefix("```")).step_by(2);
    has_library_setting(manifest, "doctest = false") && languages.any(|name| !["text", "sh", "toml"].contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_that_skip_themselves_are_found() {
        let text = concat!("fn t() {\n    return eprintln!(\"", "Skipped: no root\");\n}");
        assert_eq!(find_own_skip(Path::new("crates/block/x/tests/a.rs"), text), Some(2));
        assert_eq!(find_own_skip(Path::new("crates/block/x/src/a.rs"), text), None);
    }

    #[test]
    fn examples_that_the_manifest_turns_off_are_found() {
        let (off, example) = ("[lib]\ndoctest = false\n", "/// ```no_run\n/// f();\n/// ```\n");
        assert!(has_skipped_examples(off, example));
        assert!(!has_skipped_examples("", example));
        assert!(!has_skipped_examples(off, "//! ```text\n//! a table\n//! ```\n"));
    }

    #[test]
    fn tests_that_the_manifest_turns_off_are_found() {
        let (off, test) = ("[lib]\ntest = false\n", "#[test]\nfn t() {}");
        assert!(has_skipped_tests(off, test));
        assert!(!has_skipped_tests(off, "fn f() {}"));
        assert!(!has_skipped_tests("[lib]\ndoctest = false\n\n[[bin]]\ntest = false\n", test));
    }
}
