//! The build that all tests share: the dev profile, with the features of the whole workspace.

pub mod features;
pub mod optimization;

use crate::dist::files::run_tool;
use crate::step::{self, Report, Step};
use crate::workspace::TargetKind;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Unlike `--all-targets`, this selects no test program for a library that has `test = false`.
pub const EVERYTHING: &str = "--workspace --all-features --lib --bins --tests --examples --bench *";
const COMPILER_WRAPPER: &str = "xtask/compile";
/// Makes the compiler's allocator keep its memory, in huge pages. Page faults are expensive in virtual machines.
const COMPILER_MALLOC: &str = "thp:always,metadata_thp:always,dirty_decay_ms:-1,muzzy_decay_ms:-1";

/// Returns a step that runs cargo with these arguments on the shared build.
pub fn cargo(root: &Path, name: &str, args: &str) -> Step {
    let wrapper = root.join(COMPILER_WRAPPER).display().to_string();
    // The wrapper runs clippy, and decides which crates are compiled incrementally.
    Step::cargo(name, args)
        .env("RUSTC_WORKSPACE_WRAPPER", &wrapper)
        .env("CARGO_INCREMENTAL", "0")
        .env("MALLOC_CONF", COMPILER_MALLOC)
}

#[derive(Default)]
pub struct DevBuild {
    pub tests: Vec<TestProgram>,
    /// The names of the targets that were not up to date.
    pub compiled: Vec<String>,
    /// The warnings of the compiler and of clippy, also for the targets that were up to date.
    pub warnings: BTreeSet<String>,
}

pub struct TestProgram {
    /// The directory of the package, which has the package's name.
    pub dir: PathBuf,
    /// `None` for unit tests.
    pub name: Option<String>,
    pub executable: String,
}

impl DevBuild {
    /// Builds everything as a step of `report`. Returns `None` if that fails.
    pub fn run(root: &Path, report: &mut Report) -> Option<DevBuild> {
        DevBuild::run_steps(root, report, vec![cargo(root, "build", &format!("build {EVERYTHING}"))])
    }

    /// Like [`Self::run`], for commands from [`cargo`] that each build a part.
    pub fn run_steps(root: &Path, report: &mut Report, steps: Vec<Step>) -> Option<DevBuild> {
        let mut build = None;
        report.check("build", || {
            let result = DevBuild::build(root, steps).map(|done| build = Some(done));
            Vec::from_iter(result.err())
        });
        build
    }

    pub fn build(root: &Path, steps: Vec<Step>) -> Result<DevBuild, String> {
        let mut lines = Vec::new();
        let result = steps.into_iter().try_for_each(|step| {
            step::execute(root, &Step { is_echoed: false, ..step.args(["--message-format=json"]) }, &mut lines)
        });
        let mut build = DevBuild::default();
        // A library and its unit tests report the same problems.
        let mut errors = BTreeSet::new();
        for message in lines.iter().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
            build.tests.extend(TestProgram::of(&message));
            if message["fresh"] == false {
                build.compiled.extend(message["target"]["name"].as_str().map(String::from));
            }
            if let Some(text) = message["message"]["rendered"].as_str() {
                let is_warning = message["message"]["level"] == "warning";
                if is_warning { &mut build.warnings } else { &mut errors }.insert(text.into());
            }
        }
        build.warnings.iter().chain(&errors).for_each(|text| eprint!("{text}"));
        result.map(|()| build)
    }

    /// Returns one message for each reason why the build does not count as a clean run of clippy.
    pub fn lint_problems(&self) -> Vec<String> {
        let has_clippy = run_tool(step::command("clippy-driver").arg("--version")).is_ok();
        let missing =
            (!has_clippy).then(|| "clippy is missing; run `rustup component add clippy` and `cargo clean`".into());
        self.warnings.iter().cloned().chain(missing).collect()
    }
}

impl TestProgram {
    /// Returns the test program that a message of cargo announces.
    pub fn of(message: &Value) -> Option<TestProgram> {
        let kind = TargetKind::of(&message["target"]);
        let is_test = message["profile"]["test"] == true && kind != TargetKind::Other;
        let executable = message["executable"].as_str().filter(|_| is_test)?.into();
        let dir = Path::new(message["manifest_path"].as_str()?).parent()?.into();
        let name = message["target"]["name"].as_str().filter(|_| kind == TargetKind::Test).map(String::from);
        Some(TestProgram { dir, name, executable })
    }

    pub fn package(&self) -> &str {
        self.dir.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// Returns a step that runs the program as cargo would.
    pub fn step(&self, name: &str) -> Step {
        Step { dir: self.dir.clone(), ..Step::new(name, &self.executable, "") }
    }

    /// Returns the names of the tests that these arguments select.
    pub fn list(&self, args: &[&str]) -> Result<BTreeSet<String>, String> {
        let step = Step { is_echoed: false, ..self.step("list").args(["--list"]).args(args.iter().copied()) };
        let mut lines = Vec::new();
        step::execute(&self.dir, &step, &mut lines)
            .map_err(|error| format!("failed to list the tests of {}: {error}", self.executable))?;
        Ok(lines.iter().filter_map(|line| line.strip_suffix(": test")).map(String::from).collect())
    }
}

/// Returns the path of a binary that the build puts next to xtask.
pub fn built_binary(name: &str) -> String {
    std::env::current_exe().unwrap_or_default().with_file_name(name).display().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dist::files::{recreate_dir, write};

    /// Clippy warns about the `return`, and only a build with debug assertions has the other function.
    const SOURCE: &str = "pub fn one() -> u8 { return 1; }\n#[cfg(debug_assertions)] fn only_with_assertions() {}";

    #[test]
    fn the_build_reports_lints_and_keeps_assertions() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let dir = std::env::temp_dir().join(format!("xtask-lints-{}", std::process::id()));
        for (settings, targets) in [("", "--lib --tests"), ("test = false", "--lib")] {
            recreate_dir(&dir).unwrap();
            let manifest = format!("[package]\nname = 'sample'\nedition = '2024'\n[lib]\n{settings}\n");
            write(&dir.join("Cargo.toml"), &manifest, 0o644).unwrap();
            write(&dir.join("src/lib.rs"), SOURCE, 0o644).unwrap();
            // The second build compiles nothing.
            for _ in 0..2 {
                let step = cargo(root, "build", &format!("build --offline --target-dir=target {targets}"));
                let problems = DevBuild::build(&dir, vec![step]).unwrap().lint_problems().concat();
                assert!(problems.contains("needless_return"), "{problems}");
                assert!(problems.contains("`only_with_assertions` is never used"), "{problems}");
            }
        }
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
