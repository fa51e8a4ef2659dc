//! All tests of the workspace: what cargo runs, then simulator seeds, crash images and mutants. All in one build: a second one
//! with optimizations takes longer than it saves.

use crate::budget::Budget;
use crate::setup;
use crate::step::{Report, Step, cargo};
use std::path::Path;

/// Names of the steps, in order.
pub const STEPS: [&str; 7] = ["setup", "workspace-tests", "seeds", "large-seeds", "damage", "images", "mutants"];
const SEEDS: &str = "100";
const LARGE_SEEDS: &str = "10";
const DAMAGE: &str = "20";
const IMAGES: &str = "5000";

/// Runs them; with a budget, each within its minutes. Later steps run though an earlier one failed: one run tells all.
pub fn run(root: &Path, budget: Option<&Budget>) -> Report {
    let minutes = |name: &str| budget.and_then(|b| b.minutes(name));
    let mut report = Report::default();
    report.check(STEPS[0], minutes(STEPS[0]), setup::run);
    // What the tests' build leaves beside this program.
    let built = |name: &str| std::env::current_exe().unwrap_or_default().with_file_name(name).display().to_string();
    let mut step = |name: &str, program: String, args: &[&str]| {
        let args = args.iter().map(|s| s.to_string()).collect();
        // Tests that run the whole program would else build it once more, with other features.
        let env = vec![("PSTORAGE_BIN".to_string(), built("pstorage"))];
        report.run(root, Step { name: name.into(), program, args, minutes: minutes(name), env });
    };
    // All features: without them the simulator runs only what tests the simulator, and a pass would mean little.
    step(STEPS[1], cargo(), &["test", "--workspace", "--all-features", "--no-fail-fast"]);
    let sim = built("sim");
    step(STEPS[2], sim.clone(), &["seeds", "--count", SEEDS]);
    step(STEPS[3], sim.clone(), &["seeds", "--large", "--count", LARGE_SEEDS]);
    step(STEPS[4], sim.clone(), &["seeds", "--damage", "--count", DAMAGE]);
    step(STEPS[5], sim.clone(), &["images", "--count", IMAGES]);
    step(STEPS[6], sim, &["mutants"]);
    report
}
