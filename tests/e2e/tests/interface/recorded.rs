//! Reads the files in `released/`, and appends to them.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};

pub fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/interface/released").join(name)
}

pub fn read(name: &str) -> String {
    std::fs::read_to_string(path(name)).unwrap_or_else(|e| panic!("released/{name}: {e}"))
}

/// Adds lines under a heading that names the release.
pub fn append(name: &str, release: &str, lines: &[String]) {
    if !lines.is_empty() {
        let mut file = OpenOptions::new().create(true).append(true).open(path(name)).unwrap();
        writeln!(file, "\n# Added by {release}.\n{}", lines.join("\n")).unwrap();
    }
}
