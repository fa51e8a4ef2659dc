//! Installs and builds what soak tests need, and turns each test into a step.

use super::definition::{Form, Program, Soak, TestTarget};
use super::figures::{self, Figure};
use crate::dev_build::{DevBuild, TestProgram, built_binary};
use crate::step::{Isolation, Report, Step};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// These guard against hangs. A test may first have to build earlier releases, while it shares the CPUs with other tests.
const LONG_TIMEOUT: Duration = Duration::from_secs(8 * 3600);
const SHORT_TIMEOUT: Duration = Duration::from_secs(3 * 3600);
/// The product is built by itself, so that no feature of a test's dependency reaches it.
const BUILD_PRODUCT: &str = "build --release --package pstorage";
/// Selecting the product gives its dependencies the same features as above, so they are not compiled again.
const BUILD_DRIVERS: &str = "build --release --bin e2e --bin ha-check --examples \
    --package pstorage --package e2e --package ha-check --package fuse";
const BUILD_BENCHMARKS: &str = "build --release --bin bench --package pstorage --package bench";
/// The simulator counts coverage points and checks invariants, so it needs its own build of the state machines.
const BUILD_SIMULATOR: &str = "build --profile sim --package sim";
/// Private items are documented too, so that links to them resolve.
const API_DOCS: &str = "doc --workspace --all-features --no-deps --document-private-items --keep-going";
/// These change how the product behaves or which tests run, and may be left over from other work.
const CLEARED_VARIABLES: [&str; 6] =
    ["GLIBC_TUNABLES", "MALLOC_TRIM_THRESHOLD_", "PSTORAGE_CUTS", "PSTORAGE_SEEDS", "PSTORAGE_WARNINGS", "SITES_SEED"];

/// The build of the product, the simulator and the end-to-end tests.
#[derive(Clone, Copy, PartialEq)]
pub enum Profile {
    Release,
    Dev,
}

pub struct Runner {
    form: Form,
    profile: Profile,
    /// The directory in which each test leaves the figures of its latest run.
    figures: PathBuf,
    /// The directory of the binaries.
    binaries: PathBuf,
    /// `None` if no selected test needs it.
    dev_build: Option<DevBuild>,
    isolation: Isolation,
}

impl Runner {
    /// Installs and builds what these tests need, as steps of `report`. Returns `None` if a build fails.
    pub fn prepare(root: &Path, report: &mut Report, soaks: &[Soak], form: Form, profile: Profile) -> Option<Runner> {
        let tools = BTreeSet::from_iter(soaks.iter().flat_map(Soak::tools));
        report.check("setup", || tools.into_iter().flat_map(|tools| tools.install()).collect());

        let needs_drivers =
            soaks.iter().any(|soak| matches!(soak.program, Program::Binary(_) | Program::CargoWithProduct));
        let needs_tests = soaks.iter().any(|soak| matches!(soak.program, Program::Ignored(_)));
        let (mut builds, mut binaries) = (Report::default(), PathBuf::from(built_binary("")));
        let needs_dev_build = needs_tests || (needs_drivers && profile == Profile::Dev);
        let dev_build = needs_dev_build.then(|| DevBuild::run(root, &mut builds)).flatten();
        if profile == Profile::Release {
            binaries.set_file_name("release");
            if soaks.iter().any(Soak::runs_product) {
                builds.run(root, &Step::cargo("build-product", BUILD_PRODUCT));
            }
            if soaks.iter().any(|soak| matches!(soak.program, Program::Binary("e2e" | "ha-check"))) {
                builds.run(root, &Step::cargo("build-drivers", BUILD_DRIVERS));
            }
            if soaks.iter().any(|soak| soak.program == Program::Binary("bench")) {
                builds.run(root, &Step::cargo("build-benchmarks", BUILD_BENCHMARKS));
            }
            if soaks.iter().any(|soak| soak.program == Program::Binary("sim")) {
                builds.run(root, &Step::cargo("build-simulator", BUILD_SIMULATOR));
            }
        }
        let is_built = !builds.has_failed();
        report.extend(builds);
        let figures = root.join("target/figures");
        is_built.then(|| Runner {
            form,
            profile,
            figures,
            binaries,
            dev_build,
            isolation: Isolation::Processes.if_permitted(),
        })
    }

    /// Returns the step that runs a test, and removes the figures of its previous run.
    pub fn step(&self, soak: &Soak) -> Result<Step, String> {
        let (name, binary) = (soak.name, |name| self.binaries.join(name).display().to_string());
        let mut step = match soak.program {
            // With `CARGO`, the comparison builds the earlier release that some of its targets refer to.
            Program::Binary("bench") if self.profile == Profile::Release => Step::new(name, &binary("bench"), ""),
            Program::Binary("sim") if self.profile == Profile::Release => {
                Step::new(name, &self.binaries.with_file_name("sim").join("sim").display().to_string(), "")
            }
            // Without `CARGO`, a test uses the binaries beside it, and does not build them again.
            Program::Binary(program) => Step::new(name, &binary(program), "").without_env("CARGO"),
            Program::Ignored(target) => {
                let test = self.dev_build.iter().find_map(|build| find_test(build, target));
                let step = test.ok_or(format!("the test program of `{name}` does not exist"))?.step(name);
                step.args(["--ignored"]).env("PSTORAGE_BIN", &binary("pstorage")).without_env("CARGO")
            }
            Program::Optimised(TestTarget { package, name: None }) => {
                Step::cargo(name, &format!("test --release --package {package} --lib --"))
            }
            Program::Optimised(TestTarget { name: Some(test), .. }) => {
                Step::cargo(name, &format!("test --release {} --test {test} --", optimised_packages()))
            }
            Program::Cargo => Step::cargo(name, "").without_env("PSTORAGE_BIN"),
            Program::CargoWithProduct => Step::cargo(name, "").env("PSTORAGE_BIN", &binary("pstorage")),
            Program::ApiDocs => {
                Step::cargo(name, API_DOCS).env("RUSTDOCFLAGS", "-D warnings -A rustdoc::private_intra_doc_links")
            }
            Program::Script(path) => Step::new(name, "bash", path),
        };
        if matches!(soak.program, Program::Ignored(_) | Program::Optimised(_)) {
            step = step.args(["--nocapture", "--test-threads", "1"]);
        }
        // With `CI`, a test fails instead of skipping itself.
        step = CLEARED_VARIABLES.into_iter().fold(step, Step::without_env).env("CI", "true");
        let figures = self.figures_file(soak);
        figures::reset(&figures)?;
        step = step.env(figures::FILE_VARIABLE, &figures.display().to_string());
        let (variables, args) = soak.invocation(self.form);
        step = variables.into_iter().fold(step, |step, (name, value)| step.env(name, value)).args(args);
        let timeout = if self.form == Form::Long { LONG_TIMEOUT } else { SHORT_TIMEOUT };
        Ok(Step { timeout, required_output: soak.required_output, isolation: self.isolation, ..step })
    }

    /// Returns the figures that a test has reported since its step was made.
    pub fn figures(&self, soak: &Soak) -> Result<Vec<Figure>, String> {
        figures::read(&self.figures_file(soak))
    }

    /// Checks that a test which has passed has reported figures if, and only if, the benchmark run includes it.
    pub fn check_figures(&self, soak: &Soak) -> Result<(), String> {
        figures::check(soak, &self.figures(soak)?)
    }

    /// Runs a test as a step of `report`.
    pub fn run(&self, root: &Path, report: &mut Report, soak: &Soak) -> Result<(), String> {
        let mut own = Report::default();
        own.run(root, &self.step(soak)?);
        if !own.has_failed()
            && let Err(problem) = self.check_figures(soak)
        {
            own.check(&format!("{} figures", soak.name), || vec![problem]);
        }
        report.extend(own);
        Ok(())
    }

    fn figures_file(&self, soak: &Soak) -> PathBuf {
        self.figures.join(format!("{}.jsonl", soak.name))
    }
}

/// Selects the packages of all optimised test programs, so that their common dependencies are compiled once.
fn optimised_packages() -> String {
    let option = |soak: &Soak| match soak.program {
        Program::Optimised(TestTarget { package, name: Some(_) }) => Some(format!("--package {package}")),
        _ => None,
    };
    Vec::from_iter(super::catalog::SOAKS.iter().filter_map(option)).join(" ")
}

pub fn find_test(build: &DevBuild, target: TestTarget) -> Option<&TestProgram> {
    build.tests.iter().find(|test| test.dir.ends_with(target.package) && test.name.as_deref() == target.name)
}
