//! Compares the list of soak tests with the test programs. A filter that selects nothing would pass, and an `#[ignore]`d test
//! that no filter selects would never run.

use super::catalog::{NOT_SOAKS, SOAKS};
use super::definition::{Form, Program};
use super::runner::find_test;
use crate::dev_build::{DevBuild, TestProgram};
use crate::step::{self, Step};
use std::collections::BTreeSet;
use std::path::Path;

/// Returns one message for each problem.
pub fn check_list(root: &Path, build: &DevBuild) -> Vec<String> {
    compare(root, build).unwrap_or_else(|error| vec![error])
}

fn compare(root: &Path, build: &DevBuild) -> Result<Vec<String>, String> {
    let (mut problems, mut selected) = (Vec::new(), BTreeSet::new());
    for soak in SOAKS {
        let (target, options) = match soak.program {
            Program::Ignored(target) => (target, &["--ignored"][..]),
            Program::Optimised(target) => (target, &[][..]),
            _ => continue,
        };
        let program = find_test(build, target).ok_or(format!("the test program of `{}` does not exist", soak.name))?;
        for form in [Form::Long, Form::Short] {
            let tests = list(root, program, &[options, &soak.invocation(form).1].concat())?;
            problems.extend(tests.is_empty().then(|| format!("the soak test `{}` selects no test", soak.name)));
            selected.extend(tests.into_iter().map(|test| (&program.executable, test)));
        }
    }
    for program in &build.tests {
        for test in list(root, program, &["--ignored"])? {
            let is_exempt = test.rsplit("::").next().is_some_and(|name| NOT_SOAKS.contains(&name));
            if !is_exempt && !selected.contains(&(&program.executable, test.clone())) {
                let dir = program.dir.display();
                problems.push(format!(
                    "{dir}: nothing runs the ignored test `{test}`; list it in xtask/src/soak/catalog.rs"
                ));
            }
        }
    }
    Ok(problems)
}

/// Returns the names of the tests that these arguments select.
fn list(root: &Path, program: &TestProgram, args: &[&str]) -> Result<Vec<String>, String> {
    let (step, mut lines) = (program.step("list").args(["--list"]).args(args.iter().copied()), Vec::new());
    step::execute(root, &Step { is_echoed: false, ..step }, &mut lines)
        .map_err(|error| format!("failed to list the tests of {}: {error}", program.executable))?;
    Ok(lines.iter().filter_map(|line| line.strip_suffix(": test")).map(String::from).collect())
}
