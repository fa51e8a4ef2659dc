//! Finds unit tests that would never run. A library without any sets `test = false` in its manifest, because cargo would
//! otherwise compile it again only to find none.

use std::path::Path;

/// Returns the problem of one source file, if it has one. `path` is relative to the root of the workspace.
pub fn check(root: &Path, path: &Path, text: &str) -> Option<String> {
    let package = path.ancestors().find(|dir| dir.ends_with("src"))?.parent()?;
    let manifest = std::fs::read_to_string(root.join(package).join("Cargo.toml")).ok()?;
    has_skipped_tests(&manifest, text)
        .then(|| format!("{}: its tests never run; remove `test = false` from Cargo.toml", path.display()))
}

fn has_skipped_tests(manifest: &str, text: &str) -> bool {
    let library = manifest.lines().skip_while(|line| *line != "[lib]").skip(1);
    library.take_while(|line| !line.starts_with('[')).any(|line| line == "test = false")
        && text.lines().any(|line| line.trim() == "#[test]")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_that_the_manifest_turns_off_are_found() {
        let (off, test) = ("[lib]\ntest = false\n", "#[test]\nfn t() {}");
        assert!(has_skipped_tests(off, test));
        assert!(!has_skipped_tests(off, "fn f() {}"));
        assert!(!has_skipped_tests("[lib]\ndoctest = false\n\n[[bin]]\ntest = false\n", test));
    }
}
