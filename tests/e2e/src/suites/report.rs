//! Counts the outcomes of a configuration, and compares them with its expected failures.

use anyhow::{Result, bail, ensure};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    Failed,
    /// The suite has skipped the test, because something that it needs is missing.
    NotRun,
    TimedOut,
    /// The time of `--seconds` was over before the test's turn.
    NotReached,
}

/// Returns the tests that `list` expects to fail in `configuration`. Each line has a test, its configurations and a reason.
pub(super) fn expected_failures<'a>(list: &'a str, configuration: &str) -> Result<Vec<&'a str>> {
    let mut tests = Vec::new();
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let [test, configurations, _reason, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            bail!("the expected failure `{line}` lacks its configurations or its reason");
        };
        if configurations.split(',').any(|name| name == configuration) {
            tests.push(test);
        }
    }
    Ok(tests)
}

/// Returns the result line. It is an error unless exactly the `expected` ones failed, among the tests that ran.
pub(super) fn compare(outcomes: &BTreeMap<String, Outcome>, expected: &[&str]) -> Result<String> {
    let with = |wanted| outcomes.iter().filter(move |(_, outcome)| **outcome == wanted).map(|(test, _)| test.as_str());
    let [passed, failed, timed_out, not_run, not_reached] =
        [Outcome::Passed, Outcome::Failed, Outcome::TimedOut, Outcome::NotRun, Outcome::NotReached]
            .map(|outcome| with(outcome).count());
    let line = format!(
        "{passed} passed, {failed} failed, {timed_out} timed out, {not_run} not run, {not_reached} not reached"
    );
    let problems: [(&str, Vec<&str>); 3] = [
        ("unexpected failures", with(Outcome::Failed).filter(|test| !expected.contains(test)).collect()),
        ("timed out", with(Outcome::TimedOut).collect()),
        ("listed as failures, but passed", with(Outcome::Passed).filter(|test| expected.contains(test)).collect()),
    ];
    let problems = problems.iter().filter(|(_, tests)| !tests.is_empty());
    let problems: Vec<String> = problems.map(|(what, tests)| format!("{what}: {}", tests.join(", "))).collect();
    ensure!(problems.is_empty(), "{line}; {}", problems.join("; "));
    ensure!(passed + failed > 0, "{line}; no test has run");
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::Outcome::*;
    use super::*;

    #[test]
    fn expected_failures_need_a_configuration_and_a_reason() {
        let list = "# comment\n\na/1  xfs,ext4  why\na/2  ext4  why not\n";
        assert_eq!(expected_failures(list, "xfs").unwrap(), ["a/1"]);
        assert_eq!(expected_failures(list, "ext4").unwrap(), ["a/1", "a/2"]);
        assert!(expected_failures("a/1 xfs\n", "xfs").is_err());
    }

    #[test]
    fn failures_must_match_the_list_and_skipped_tests_do_not_pass() {
        let run = |outcomes: &[Outcome], expected: &[&str]| {
            let outcomes = outcomes.iter().enumerate().map(|(n, outcome)| (n.to_string(), *outcome)).collect();
            compare(&outcomes, expected).map_err(|e| e.to_string())
        };
        assert_eq!(
            run(&[Passed, Failed, NotRun, NotReached], &["1", "2", "3"]).unwrap(),
            "1 passed, 1 failed, 0 timed out, 1 not run, 1 not reached"
        );
        assert!(run(&[Passed, Failed], &[]).unwrap_err().ends_with("unexpected failures: 1"));
        assert!(run(&[Passed, TimedOut], &["1"]).unwrap_err().ends_with("timed out: 1"));
        assert!(run(&[Passed], &["0"]).unwrap_err().ends_with("but passed: 0"));
        assert!(run(&[NotRun, NotReached], &[]).unwrap_err().ends_with("no test has run"));
    }
}
