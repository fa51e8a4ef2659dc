//! `cargo xtask soak`: tests that take too long for CI.

mod catalog;
mod definition;
mod list_check;
mod runner;

pub use definition::{Demand, Form, Soak};
pub use list_check::check_list;
pub use runner::{Profile, Runner};

use crate::step::Report;
use catalog::SOAKS;
use clap::Args;
use std::path::Path;

#[derive(Args, Debug)]
pub struct Options {
    /// List the selected tests and their arguments without running them
    #[arg(long)]
    list: bool,
    /// Run the short forms, as `release-check` does
    #[arg(long)]
    short: bool,
    /// Use the build of `cargo xtask test` instead of a release build. Tests may then miss their speed targets
    #[arg(long)]
    dev: bool,
    /// Tests, or the groups `sim`, `e2e` and `other`; everything by default
    #[arg(value_name = "NAME")]
    names: Vec<String>,
}

/// Installs what the selected tests need and runs all of them, even after a failure.
pub fn run(root: &Path, options: &Options) -> Result<Report, String> {
    let soaks = if options.names.is_empty() { all() } else { select(&options.names)? };
    let form = if options.short { Form::Short } else { Form::Long };
    let mut report = Report::default();
    if options.list {
        soaks.iter().for_each(|soak| println!("{:26}{:7}{}", soak.name, soak.group(), soak.words(form)));
        return Ok(report);
    }
    let profile = if options.dev { Profile::Dev } else { Profile::Release };
    if let Some(runner) = Runner::prepare(root, &mut report, &soaks, form, profile) {
        for soak in &soaks {
            report.run(root, &runner.step(soak)?);
        }
    }
    Ok(report)
}

pub fn all() -> Vec<Soak> {
    SOAKS.to_vec()
}

/// Returns the tests that have one of these names, or belong to one of these groups.
pub fn select(names: &[String]) -> Result<Vec<Soak>, String> {
    let is_named = |soak: &Soak, name: &String| name == soak.name || name == soak.group();
    if let Some(unknown) = names.iter().find(|name| !SOAKS.iter().any(|soak| is_named(soak, name))) {
        return Err(format!("unknown soak test `{unknown}`; `cargo xtask soak --list` lists them"));
    }
    Ok(SOAKS.iter().filter(|soak| names.iter().any(|name| is_named(soak, name))).copied().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn selected(names: &[&str]) -> Result<Vec<&'static str>, String> {
        let names: Vec<String> = names.iter().map(|name| name.to_string()).collect();
        Ok(select(&names)?.into_iter().map(|soak| soak.name).collect())
    }

    #[test]
    fn each_name_selects_exactly_one_test() {
        for soak in SOAKS {
            assert_eq!(selected(&[soak.name]).unwrap(), [soak.name]);
        }
    }

    #[test]
    fn groups_are_expanded_and_unknown_names_rejected() {
        assert_eq!(selected(&["sim", "e2e", "other"]).unwrap().len(), all().len());
        assert_eq!(selected(&["sim"]).unwrap(), selected(&["sim", "seeds"]).unwrap());
        assert!(selected(&["seeds", "sedes"]).unwrap_err().contains("`sedes`"));
    }

    #[test]
    fn every_end_to_end_test_is_included_in_both_forms() {
        let source = std::fs::read_to_string(crate::root().join("tests/e2e/src/main.rs")).unwrap();
        let lines: Vec<&str> = source.lines().map(str::trim).collect();
        let definitions = lines.windows(2).filter(|pair| pair[1].ends_with("(Flags),"));
        let subcommands = BTreeSet::from_iter(definitions.filter_map(|pair| pair[0].split('"').nth(1)));
        for form in [Form::Long, Form::Short] {
            let end_to_end = SOAKS.iter().filter(|soak| soak.group() == "e2e");
            assert_eq!(BTreeSet::from_iter(end_to_end.map(|soak| soak.invocation(form).1[0])), subcommands);
        }
    }
}
