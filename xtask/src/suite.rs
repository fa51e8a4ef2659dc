//! `cargo xtask test`: the workspace tests, then simulator seeds and crash images.
//!
//! All steps share the dev build, because a second, optimised build takes longer than it saves. The simulator's
//! scenarios are among the workspace tests.

use crate::setup;
use crate::step::{Report, Step};
use std::path::Path;

/// Step names and arguments for the `sim` binary.
const SIM_STEPS: [(&str, &str); 4] = [
    ("seeds", "seeds --count 100"),
    ("large-seeds", "seeds --large --count 10"),
    ("damage", "seeds --damage --count 20"),
    ("images", "images --count 5000"),
];

/// Runs every step, even after a failure, so that one run reports all problems.
pub fn run(root: &Path, report: &mut Report) {
    report.check("setup", setup::for_tests);
    report.run(root, &workspace_tests("workspace-tests"));
    for (name, args) in SIM_STEPS {
        report.run(root, &Step::new(name, &built_binary("sim"), args));
    }
}

/// Returns the step that runs `cargo test` on the whole workspace.
pub fn workspace_tests(name: &str) -> Step {
    // Without all features, the simulator only tests itself. Without `PSTORAGE_BIN`, tests that run the binary would
    // build it again with different features.
    Step::cargo(name, "test --workspace --all-features --no-fail-fast").env("PSTORAGE_BIN", &built_binary("pstorage"))
}

/// Returns the path of a binary that `cargo test` builds next to xtask.
fn built_binary(name: &str) -> String {
    std::env::current_exe().unwrap_or_default().with_file_name(name).display().to_string()
}
