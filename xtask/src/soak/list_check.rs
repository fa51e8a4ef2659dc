//! Compares the list of soak tests with the test programs. A filter that selects nothing would pass, and an `#[ignore]`d test
//! that no filter selects would never run.

use super::catalog::{NOT_SOAKS, SOAKS};
use super::definition::{Form, Program};
use super::runner::find_test;
use crate::dev_build::DevBuild;
use std::collections::BTreeSet;

/// Returns one message for each problem.
pub fn check_list(build: &DevBuild) -> Vec<String> {
    compare(build).unwrap_or_else(|error| vec![error])
}

fn compare(build: &DevBuild) -> Result<Vec<String>, String> {
    let (mut problems, mut selected) = (Vec::new(), BTreeSet::new());
    for soak in SOAKS {
        let (target, options) = match soak.program {
            Program::Ignored(target) => (target, &["--ignored"][..]),
            Program::Optimised(target) => (target, &[][..]),
            _ => continue,
        };
        let program = find_test(build, target).ok_or(format!("the test program of `{}` does not exist", soak.name))?;
        for form in [Form::Long, Form::Short] {
            let tests = program.list(&[options, &soak.invocation(form).1].concat())?;
            problems.extend(tests.is_empty().then(|| format!("the soak test `{}` selects no test", soak.name)));
            selected.extend(tests.into_iter().map(|test| (&program.executable, test)));
        }
    }
    for program in &build.tests {
        for test in program.list(&["--ignored"])? {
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
