//! Selects some packages in such a way that cargo reuses the build of the whole workspace.
//!
//! Cargo enables the features that the selected packages ask for, so `cargo test -p CRATE` compiles most dependencies again.
//! The packages without a library use nearly everything else, and `--lib` builds nothing of them. Selecting them too
//! therefore gives the features of the whole workspace at no cost. `tests/features` adds the few that would be missing.

use crate::dist::files::run_tool;
use crate::step::{self, cargo};
use crate::workspace::{Package, TargetKind, Workspace};
use std::collections::BTreeSet;
use std::path::Path;

/// Returns the arguments of cargo that select these packages.
pub fn select(workspace: &Workspace, packages: &[&Package]) -> Vec<String> {
    let programs = workspace.packages.iter().filter(|package| !package.has_library());
    let names = BTreeSet::from_iter(programs.chain(packages.iter().copied()).map(|package| &package.name));
    names.into_iter().map(|name| format!("--package={name}")).chain(["--all-features".into()]).collect()
}

/// Returns one message for each thing that a selection would compile needlessly.
pub fn check(root: &Path, workspace: &Workspace) -> Result<Vec<String>, String> {
    let all = resolve(root, &["--workspace".into(), "--all-features".into()])?;
    let selected = resolve(root, &select(workspace, &[]))?;
    let remedy = "add the features that it has in `cargo tree --workspace -f '{p} {f}'` to tests/features/Cargo.toml";
    let describe = |line| format!("`cargo xtask test CRATE` would compile {line} again; {remedy}");
    Ok(selected.difference(&all).map(describe).chain(check_test_names(workspace)).collect())
}

/// `--test NAME` builds the program of that name in every selected package.
fn check_test_names(workspace: &Workspace) -> Vec<String> {
    let mut problems = Vec::new();
    for program in workspace.packages.iter().filter(|package| !package.has_library()) {
        for other in workspace.packages.iter().filter(|package| package.name != program.name) {
            for name in test_names(program).intersection(&test_names(other)) {
                problems
                    .push(format!("rename the test program `{name}` of {}: {} has one too", other.name, program.name));
            }
        }
    }
    problems
}

fn test_names(package: &Package) -> BTreeSet<&str> {
    let tests = package.targets.iter().filter(|target| target.kind == TargetKind::Test);
    tests.map(|target| target.name.as_str()).collect()
}

/// Returns one line for each crate, with its features.
fn resolve(root: &Path, selection: &[String]) -> Result<BTreeSet<String>, String> {
    let mut command = step::command(&cargo());
    command.args(["tree", "--prefix=none", "--format={p} [{f}]"]).args(selection).current_dir(root);
    // The asterisk marks a crate whose dependencies were listed before.
    Ok(run_tool(&mut command)?.lines().map(|line| line.trim_end_matches(" (*)").into()).collect())
}
