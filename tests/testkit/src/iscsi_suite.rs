//! Runs libiscsi's conformance tests, `iscsi-test-cu` 1.19, against a LUN, and judges the result.
//!
//! The tool counts a skipped test as passed, so this module reads its output. Each suite gets its own process, because one
//! test leaves a hook behind that alters all later commands. The tests overwrite the LUN and reset its target. The LUN must
//! have between 64 MiB and 1 TiB.
//!
//! The `iscsi` crate's tests include this file too, so it may use only the standard library.

use std::fmt;
use std::process::{Command, Stdio};

/// The limit for one suite, in seconds. The slowest one sleeps for 12.
const SUITE_TIMEOUT: &str = "180";
const MULTIPATH: &str = "MultipathIO.";

/// The tests that may be skipped, by the start of their name, and why.
const ALLOWED_SKIPS: &[(&str, &str)] = &[
    (MULTIPATH, "needs a second path"),
    ("PreventAllow.", "needs a removable medium"),
    ("StartStopUnit.Simple", "needs a removable medium"),
    ("ReadOnly.", "needs a read-only LUN"),
    ("Sanitize.", "SANITIZE is not supported"),
    ("WriteAtomic16.", "WRITE ATOMIC is not supported"),
];

/// The tests that fail because of a bug in the tool, each with the only assertion that may fail.
const TOOL_BUGS: &[(&str, &str)] = &[
    // It asks for the status of LBA n + 1, and expects a descriptor for LBA n plus the blocks per physical block.
    ("GetLBAStatus.UnmapSingle", "test_get_lba_status_unmap_single.c:135"),
    // It sends a block of 0xff with the UNMAP bit and expects to read zeros, but SBC-3 requires a block that differs from
    // an unmapped one to be written. The same test for WRITE SAME(16) sends zeros, and passes.
    ("WriteSame10.UnmapUntilEnd", "test_writesame10_unmap_until_end.c:71"),
];

/// The names of the tests, as `Suite.Test`, by their outcome.
#[derive(Debug, Default)]
pub struct Summary {
    pub passed: Vec<String>,
    pub skipped: Vec<String>,
    pub tool_bugs: Vec<String>,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (passed, skipped, bugs) = (self.passed.len(), self.skipped.len(), self.tool_bugs.len());
        write!(f, "{passed} tests passed, {skipped} were skipped as expected, and {bugs} hit known bugs of the tool")
    }
}

/// Runs all suites against `url`, which has the form `iscsi://[USER%SECRET@]ADDRESS:PORT/IQN/LUN`. The URL of a second
/// path may follow after a space.
pub fn run_all(url: &str) -> Result<Summary, String> {
    let list = run_tool(&["--list"])?;
    let suites: Vec<&str> = list.lines().filter_map(|l| l.strip_prefix("ALL.")).filter(|s| !s.contains('.')).collect();
    if suites.is_empty() {
        return Err(format!("iscsi-test-cu lists no suites; install the package libiscsi-bin:\n{list}"));
    }
    run(url, &suites)
}

/// Runs the named suites, such as `Read10`. The error has the output of every unexpected failure and skip.
pub fn run(url: &str, suites: &[&str]) -> Result<Summary, String> {
    let (mut summary, mut problems) = (Summary::default(), Vec::new());
    for suite in suites {
        let test = format!("ALL.{suite}");
        let arguments: Vec<&str> =
            ["--dataloss", "--verbose", "--test", &test].into_iter().chain(url.split(' ')).collect();
        problems.extend(judge(suite, &run_tool(&arguments)?, &mut summary));
    }
    let unused = summary.skipped.iter().filter(|name| name.starts_with(MULTIPATH) && url.contains(' '));
    problems.extend(unused.map(|name| format!("{name} was skipped despite a second path")));
    if problems.is_empty() { Ok(summary) } else { Err(format!("{}\n{summary}", problems.join("\n"))) }
}

fn run_tool(arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new("timeout");
    command.args([SUITE_TIMEOUT, "iscsi-test-cu"]).args(arguments).stdin(Stdio::null());
    let output = command.output().map_err(|e| format!("cannot run `timeout`: {e}"))?;
    Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Adds the tests of one suite to `summary`, and returns the problems.
fn judge(suite: &str, output: &str, summary: &mut Summary) -> Vec<String> {
    let Some((tests, _)) = output.split_once("Run Summary:").filter(|(tests, _)| tests.contains("  Test: ")) else {
        return vec![format!("{suite} did not run to its end:\n{output}")];
    };
    let mut problems = Vec::new();
    for test in tests.split("  Test: ").skip(1) {
        let (name, text) = test.split_once(" ...").unwrap_or((test, ""));
        let name = format!("{suite}.{name}");
        // The verdict starts a line. What follows it belongs to the suite's clean-up, which has skips of its own.
        let lines: Vec<&str> = text.lines().collect();
        let verdict = lines.iter().position(|line| line.starts_with("passed"));
        let is_skipped = lines[..verdict.unwrap_or(0)].iter().any(|line| line.contains("[SKIPPED]"));
        let is_tool_bug = |(test, assertion): &(&str, &str)| {
            let mut failures = lines.iter().filter(|line| line.contains(" - CU_")).peekable();
            *test == name && failures.peek().is_some() && failures.all(|line| line.contains(assertion))
        };
        match verdict {
            Some(_) if !is_skipped => summary.passed.push(name),
            Some(_) if ALLOWED_SKIPS.iter().any(|(start, _)| name.starts_with(start)) => summary.skipped.push(name),
            Some(_) => problems.push(format!("{name} was skipped: {text}")),
            None if TOOL_BUGS.iter().any(is_tool_bug) => summary.tool_bugs.push(name),
            None => problems.push(format!("{name} failed: {text}")),
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_and_failures_are_not_passes() {
        let output = "Suite: GetLBAStatus
  Test: Simple ...    [SKIPPED] GETLBASTATUS is not implemented.
passed
  Test: UnmapSingle ...FAILED
    1. test_get_lba_status_unmap_single.c:86  - CU_FAIL()
  Test: BeyondEol ...passed    [SKIPPED] PERSISTENT RESERVE IN is not implemented.

Run Summary:";
        let mut summary = Summary::default();
        let problems = judge("GetLBAStatus", output, &mut summary);
        assert!(problems[0].starts_with("GetLBAStatus.Simple was skipped"), "{problems:?}");
        assert!(problems[1].starts_with("GetLBAStatus.UnmapSingle failed"), "{problems:?}");
        assert_eq!(summary.passed, ["GetLBAStatus.BeyondEol"]);
        assert_eq!(judge("GetLBAStatus", &output.replace(":86", ":135"), &mut summary).len(), 1);
        assert_eq!(judge("Read6", "  Test: Simple ...passed", &mut summary).len(), 1);
    }
}
