//! `cargo xtask soak`: tests that take too long for CI.

mod catalog;
mod definition;
mod figures;
mod list_check;
mod runner;
#[cfg(test)]
mod time_limits;

#[cfg(test)]
pub use definition::Program;
pub use definition::{Demand, Form, Soak};
pub use figures::Figure;
pub use list_check::check_list;
pub use runner::{Profile, Runner};

use crate::step::Report;
use catalog::{BENCHMARKS, SOAKS};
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
    /// Use the build of `cargo xtask test` instead of a release build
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
        print_list(&soaks, form);
        return Ok(report);
    }
    let profile = if options.dev { Profile::Dev } else { Profile::Release };
    if let Some(runner) = Runner::prepare(root, &mut report, &soaks, form, profile) {
        for soak in &soaks {
            runner.run(root, &mut report, soak)?;
        }
    }
    Ok(report)
}

pub fn all() -> Vec<Soak> {
    SOAKS.to_vec()
}

/// Returns the soak tests that report figures, and the benchmarks.
pub fn measuring() -> Vec<Soak> {
    SOAKS.iter().chain(BENCHMARKS).filter(|soak| soak.is_measuring).copied().collect()
}

pub fn print_list(soaks: &[Soak], form: Form) {
    for soak in soaks {
        println!("{:26}{:7}{}", soak.name, soak.group(), soak.words(form));
    }
}

/// Returns the soak tests that have one of these names, or belong to one of these groups.
pub fn select(names: &[String]) -> Result<Vec<Soak>, String> {
    select_among(SOAKS, names)
        .map_err(|name| format!("unknown soak test `{name}`; `cargo xtask soak --list` lists them"))
}

/// Fails with the first name that selects nothing.
pub fn select_among<'a>(soaks: &[Soak], names: &'a [String]) -> Result<Vec<Soak>, &'a String> {
    let is_named = |soak: &Soak, name: &String| name == soak.name || name == soak.group();
    if let Some(unknown) = names.iter().find(|name| !soaks.iter().any(|soak| is_named(soak, name))) {
        return Err(unknown);
    }
    Ok(soaks.iter().filter(|soak| names.iter().any(|name| is_named(soak, name))).copied().collect())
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
    fn benchmarks_have_names_of_their_own_and_all_measure() {
        let names = BTreeSet::from_iter(SOAKS.iter().chain(BENCHMARKS).map(|soak| soak.name));
        assert_eq!(names.len(), SOAKS.len() + BENCHMARKS.len());
        assert!(BENCHMARKS.iter().all(|soak| soak.is_measuring));
    }

    /// Checks that both forms of the catalogue run each subcommand of a program, except for `left_out`.
    fn check_subcommands(group: &str, main: &str, left_out: &[&str]) {
        let source = std::fs::read_to_string(crate::root().join(main)).unwrap();
        let lines: Vec<&str> = source.lines().map(str::trim).collect();
        let definitions = lines.windows(2).filter(|pair| pair[1].ends_with("Flags),"));
        let subcommands = BTreeSet::from_iter(definitions.filter_map(|pair| pair[0].split('"').nth(1)));
        for form in [Form::Long, Form::Short] {
            let entries = SOAKS.iter().chain(BENCHMARKS).filter(|soak| soak.group() == group);
            let listed = entries.map(|soak| soak.invocation(form).1[0]).chain(left_out.iter().copied());
            assert_eq!(BTreeSet::from_iter(listed), subcommands);
        }
    }

    #[test]
    fn every_end_to_end_test_is_included_in_both_forms() {
        check_subcommands("e2e", "tests/e2e/src/main.rs", &[]);
    }

    #[test]
    fn every_benchmark_with_a_target_is_included_in_both_forms() {
        let without_targets = ["backups", "small-files"];
        check_subcommands("bench", "bench/src/main.rs", &without_targets);
    }
}
