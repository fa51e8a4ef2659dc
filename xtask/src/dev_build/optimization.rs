//! Checks that the servers and the client have no unoptimised dependency in the dev profile.
//!
//! They would call its copies of generic functions, such as those of iterators, and all tests would take longer.

use crate::dist::files::run_tool;
use crate::step::{self, cargo};
use std::collections::BTreeSet;
use std::path::Path;

/// The tests spend most of their CPU time in these crates and their dependencies.
const BUSY_PACKAGES: [&str; 4] = ["meta", "chunk", "session", "mount"];

/// Returns one message for each unoptimised dependency.
pub fn check(root: &Path) -> Result<Vec<String>, String> {
    let manifest = std::fs::read_to_string(root.join("Cargo.toml")).map_err(|e| format!("Cargo.toml: {e}"))?;
    let mut command = step::command(&cargo());
    command.args(["tree", "--prefix=none", "--edges=normal,no-proc-macro"]).current_dir(root);
    command.args(BUSY_PACKAGES.map(|name| format!("--package={name}")));
    Ok(problems(&manifest, &run_tool(&mut command)?))
}

fn problems(manifest: &str, tree: &str) -> Vec<String> {
    let dependencies = BTreeSet::from_iter(tree.lines().filter_map(|line| line.split(' ').next()));
    let unoptimized = manifest.lines().filter_map(|line| line.strip_suffix(".opt-level = 0"));
    let describe = |name| format!("a server or the client uses `{name}`; remove its `opt-level = 0` from Cargo.toml");
    unoptimized.filter(|name| dependencies.contains(name)).map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unoptimized_dependencies_are_reported() {
        let manifest = "jiff.opt-level = 0\nhyper.opt-level = 0\naes.opt-level = 3\n";
        let found = problems(manifest, "meta v0.4.0\njiff v0.2.1\naes v0.9.0 (*)\n");
        assert!(matches!(&found[..], [only] if only.contains("`jiff`")), "{found:?}");
    }
}
