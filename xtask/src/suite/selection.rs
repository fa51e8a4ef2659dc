//! Decides which crates a run covers, and what it has to build for them.

use super::{Options, changes, jobs};
use crate::dev_build::{self, DevBuild, features, optimization};
use crate::soak;
use crate::step::{Report, Step};
use crate::workspace::{Package, Target, TargetKind, Workspace};
use std::path::Path;

/// The crates whose tests start the product or a guest, and need programs of other crates.
const CLUSTER_PACKAGES: [&str; 2] = ["e2e", "guest"];
/// The programs that those tests start. With `--examples`, cargo also enables the features that only tests ask for.
const CLUSTER_PROGRAMS: &str = "--bin pstorage --bin testkit --examples";
/// A quick run also leaves out these crates. Their tests check tools, and take longer to build than most others.
const TOOL_PACKAGES: [&str; 2] = ["bench", "testkit"];
/// The test programs of other crates that start the product.
const PRODUCT_TESTS: [&str; 1] = ["conventions"];

/// Between them, these crates need every kind of command that [`Selection::build_steps`] returns.
const SAMPLE_PACKAGES: [&str; 3] = ["e2e", "ha", "sim"];

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Scope {
    Full,
    Crate,
    Quick,
}

pub struct Selection<'a> {
    pub workspace: &'a Workspace,
    pub options: &'a Options,
    pub scope: Scope,
    pub packages: Vec<&'a Package>,
}

pub fn needs_cluster(package: &str) -> bool {
    CLUSTER_PACKAGES.contains(&package)
}

impl<'a> Selection<'a> {
    pub fn new(root: &Path, workspace: &'a Workspace, options: &'a Options) -> Result<Selection<'a>, String> {
        let mut selection =
            Selection { workspace, options, scope: Scope::Full, packages: workspace.packages.iter().collect() };
        if let Some(name) = &options.package {
            let unknown =
                || format!("there is no crate `{name}`; a crate has the name of its directory, such as `meta`");
            selection.scope = Scope::Crate;
            selection.packages = vec![workspace.find(name).ok_or_else(unknown)?];
        } else if options.quick {
            let files = changes::changed_files(root, options.since.as_deref())?;
            let affected = changes::affected_packages(root, workspace, &files);
            let is_tool = |name| TOOL_PACKAGES.contains(&name);
            let (left_out, names): (Vec<_>, Vec<_>) =
                affected.into_iter().partition(|name| needs_cluster(name) || is_tool(*name));
            selection.scope = Scope::Quick;
            selection.packages.retain(|package| names.contains(&package.name.as_str()));
            if !names.is_empty() {
                println!("Testing: {}", names.join(", "));
            }
            if !left_out.is_empty() {
                println!("Also affected, but left to `cargo xtask test CRATE`: {}", left_out.join(", "));
            }
        }
        Ok(selection)
    }

    pub fn includes(&self, package: &str) -> bool {
        self.packages.iter().any(|selected| selected.name == package)
    }

    /// Whether the run installs the programs that tests use. A short run of other crates leaves the machine as it is.
    pub fn needs_packages(&self) -> bool {
        self.packages.iter().any(|package| needs_cluster(&package.name))
    }

    /// Returns the commands that build the selected test programs, and the programs that those start. Cargo builds the binaries
    /// of a crate, such as `sim`, along with its integration tests.
    pub fn build_steps(&self, root: &Path) -> Vec<Step> {
        let build = |args: &str| dev_build::cargo(root, "build", &format!("build {args}"));
        if self.scope == Scope::Full {
            return vec![build(dev_build::EVERYTHING)];
        }
        let mut steps = Vec::new();
        // `--lib` would also build a test program of each library that has `test = false`, so those are a step of their own.
        let (with_unit_tests, others): (Vec<&Package>, Vec<&Package>) =
            self.packages.iter().partition(|package| has_library_tests(package));
        for packages in [with_unit_tests, others] {
            let targets = packages.iter().flat_map(|package| &package.targets);
            let mut targets = Vec::from_iter(targets.filter_map(|target| self.test_argument(target)));
            targets.sort();
            targets.dedup();
            if !targets.is_empty() {
                let step = dev_build::cargo(root, "build", "test --no-run");
                steps.push(step.args(features::select(self.workspace, &packages)).args(targets));
            }
        }
        if self.packages.iter().any(|package| needs_cluster(&package.name) || package.name == "testkit") {
            steps.push(build(&format!("--workspace --all-features {CLUSTER_PROGRAMS}")));
        }
        steps
    }

    /// Returns the argument of `cargo test` that selects the tests of a target, if this run includes them.
    fn test_argument(&self, target: &Target) -> Option<String> {
        let is_left_out = self.scope == Scope::Quick && PRODUCT_TESTS.contains(&target.name.as_str());
        match target.kind {
            _ if is_left_out || !target.has_tests => None,
            TargetKind::Library => Some("--lib".into()),
            TargetKind::Binary => Some(format!("--bin={}", target.name)),
            TargetKind::Test => Some(format!("--test={}", target.name)),
            TargetKind::Other => None,
        }
    }

    /// In a full run, checks the lists on which the other kinds of run rely.
    pub fn check_lists(&self, root: &Path, build: &DevBuild, report: &mut Report) {
        if self.scope == Scope::Full {
            report.check("soak-list", || soak::check_list(build));
            report.check("quick-list", || jobs::check_slow_tests(build).unwrap_or_else(|error| vec![error]));
            report.check("shared-build", || self.check_shared_build(root).unwrap_or_else(|error| vec![error]));
            report.check("features", || features::check(root, self.workspace).unwrap_or_else(|error| vec![error]));
            report.check("optimization", || optimization::check(root).unwrap_or_else(|error| vec![error]));
        }
    }

    /// Returns one message for each sample crate whose tests the full build has not left up to date.
    fn check_shared_build(&self, root: &Path) -> Result<Vec<String>, String> {
        let mut problems = Vec::new();
        for package in self.packages.iter().filter(|package| SAMPLE_PACKAGES.contains(&package.name.as_str())) {
            let selection = Selection { scope: Scope::Crate, packages: vec![package], ..*self };
            let compiled = DevBuild::build(root, selection.build_steps(root))?.compiled;
            if !compiled.is_empty() {
                let name = &package.name;
                problems.push(format!("`cargo xtask test {name}` has compiled these again: {}", compiled.join(", ")));
            }
        }
        Ok(problems)
    }
}

fn has_library_tests(package: &Package) -> bool {
    package.targets.iter().any(|target| target.kind == TargetKind::Library && target.has_tests)
}
