//! Builds the whole workspace with its test programs, in the dev profile. All tests share this one build, because cargo
//! would compile the dependencies again for each other selection of packages.

use crate::step::{self, Report, Step};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Unlike `--all-targets`, these build no test program for a library that has `test = false`.
const BUILD: &str = "build --lib --bins --tests --examples --bench * --message-format json";
const LINTING_WRAPPER: &str = "xtask/compile-and-lint";

#[derive(Clone, Copy, PartialEq)]
pub enum Lints {
    /// The build is that of a plain `cargo test`.
    Ignored,
    /// The build goes through [`LINTING_WRAPPER`], and any warning is a failure.
    Checked,
}

impl Lints {
    /// Returns a step that runs a subcommand of cargo, with its arguments, on this build.
    pub fn cargo(self, root: &Path, name: &str, command: &str) -> Step {
        let (subcommand, args) = command.split_once(' ').unwrap_or((command, ""));
        // Without all features, the simulator only tests itself.
        let step = Step::cargo(name, &format!("{subcommand} --workspace --all-features {args}"));
        match self {
            Lints::Ignored => step,
            Lints::Checked => step.env("RUSTC_WORKSPACE_WRAPPER", &root.join(LINTING_WRAPPER).display().to_string()),
        }
    }
}

pub struct DevBuild {
    pub tests: Vec<TestProgram>,
    /// The compiler's warnings. Cargo repeats those of crates that are up to date.
    pub diagnostics: Vec<String>,
}

pub struct TestProgram {
    /// The directory of the package, which has the package's name.
    pub dir: PathBuf,
    /// `None` for unit tests.
    pub name: Option<String>,
    pub executable: String,
}

impl DevBuild {
    /// Runs the build as a step of `report`. Returns `None` if it fails.
    pub fn run(root: &Path, report: &mut Report, lints: Lints) -> Option<DevBuild> {
        let mut build = None;
        report.check("build", || {
            let mut lines = Vec::new();
            let result =
                step::execute(root, &Step { is_echoed: false, ..lints.cargo(root, "build", BUILD) }, &mut lines);
            let messages = Vec::from_iter(lines.iter().filter_map(|line| serde_json::from_str::<Value>(line).ok()));
            let (tests, diagnostics) =
                (Vec::from_iter(messages.iter().filter_map(TestProgram::of)), diagnostics(&messages));
            match result {
                Err(error) => [diagnostics, vec![error]].concat(),
                Ok(()) if tests.is_empty() => vec!["cargo reported no test programs".into()],
                Ok(()) => {
                    build = Some(DevBuild { tests, diagnostics });
                    Vec::new()
                }
            }
        });
        build
    }
}

fn diagnostics(messages: &[Value]) -> Vec<String> {
    let texts = messages.iter().filter_map(|message| message["message"]["rendered"].as_str());
    // A library is compiled again for its unit tests.
    BTreeSet::from_iter(texts).into_iter().map(String::from).collect()
}

impl TestProgram {
    /// Returns the test program that a message of cargo announces.
    pub fn of(message: &Value) -> Option<TestProgram> {
        let kind = &message["target"]["kind"][0];
        let is_test = message["profile"]["test"] == true && kind != "bench";
        let executable = message["executable"].as_str().filter(|_| is_test)?.into();
        let dir = Path::new(message["manifest_path"].as_str()?).parent()?.into();
        let name = message["target"]["name"].as_str().filter(|_| kind == "test").map(String::from);
        Some(TestProgram { dir, name, executable })
    }

    /// Returns a step that runs the program as cargo would.
    pub fn step(&self, name: &str) -> Step {
        Step { dir: self.dir.clone(), ..Step::new(name, &self.executable, "") }
    }
}

/// Returns the path of a binary that the build puts next to xtask.
pub fn built_binary(name: &str) -> String {
    std::env::current_exe().unwrap_or_default().with_file_name(name).display().to_string()
}
