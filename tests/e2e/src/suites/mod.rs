//! Runs the Linux kernel's test suites, which are not part of this project, on mounts and volumes.
//!
//! A suite runs in several configurations. `--only` selects configurations, single tests, or `short` for a fixed choice that
//! takes about three minutes. With `--seconds`, a configuration starts no test after that time.

mod batches;
pub mod blktests;
mod places;
mod report;
pub mod xfstests;

use anyhow::{Context, Result, bail, ensure};
use std::path::PathBuf;
use testkit::arguments::Arguments;

const SHORT: &str = "short";

/// Returns the directory of the built suite that `variable` names. `built_file` shows that it has been built.
fn locate(variable: &str, source: &str, built_file: &str) -> Result<PathBuf> {
    let advice = format!("clone {source}, build it as its README says, and set {variable} to that directory");
    let dir = std::env::var_os(variable).with_context(|| format!("{variable} is not set; {advice}"))?;
    let dir = std::path::absolute(dir)?;
    ensure!(dir.join(built_file).exists(), "`{}` does not exist; {advice}", dir.join(built_file).display());
    ensure!(nix::unistd::geteuid().is_root(), "the suite mounts file systems; run it as root");
    Ok(dir)
}

/// What `--only` selects.
struct Selection<'a> {
    configurations: Vec<&'a str>,
    tests: Vec<&'a str>,
    is_short: bool,
}

impl<'a> Selection<'a> {
    fn parse(a: &'a Arguments, configurations: &[&'a str], tests: &[String]) -> Result<Selection<'a>> {
        let mut selection = Selection { configurations: Vec::new(), tests: Vec::new(), is_short: false };
        for word in &a.only {
            match word.as_str() {
                SHORT => selection.is_short = true,
                name if configurations.contains(&name) => selection.configurations.push(name),
                name if tests.contains(word) => selection.tests.push(name),
                _ => bail!(
                    "unknown part in --only {word}; valid parts are {}, {SHORT}, and tests such as {}",
                    configurations.join(", "),
                    tests.first().context("the suite has no tests")?
                ),
            }
        }
        Ok(selection)
    }

    /// Returns those of a configuration's `tests` that are to run, in the order of `--only`. `short` lists the short form.
    fn filter(&self, configuration: &str, mut tests: Vec<String>, short: &[&str]) -> Vec<String> {
        let is_selected = self.configurations.is_empty() || self.configurations.contains(&configuration);
        tests.retain(|test| {
            is_selected
                && (self.tests.is_empty() || self.tests.contains(&test.as_str()))
                && (!self.is_short || short.contains(&test.as_str()))
        });
        tests.sort_by_key(|test| self.tests.iter().position(|named| named == test));
        tests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_selects_configurations_and_tests() {
        let tests = || vec!["a/1".to_owned(), "a/2".to_owned()];
        let select = |only: &str, configuration| {
            let a = Arguments::parse("x", &["--only".into(), only.into()])?;
            anyhow::Ok(Selection::parse(&a, &["xfs", "ext4"], &tests())?.filter(configuration, tests(), &["a/1"]))
        };
        assert_eq!(select("xfs", "xfs").unwrap(), tests());
        assert!(select("xfs", "ext4").unwrap().is_empty());
        assert_eq!(select("a/2", "ext4").unwrap(), ["a/2"]);
        assert_eq!(select("a/2,a/1", "ext4").unwrap(), ["a/2", "a/1"]);
        assert_eq!(select("short,xfs", "xfs").unwrap(), ["a/1"]);
        assert!(select("a/3", "xfs").unwrap_err().to_string().contains("--only a/3"));
    }
}
