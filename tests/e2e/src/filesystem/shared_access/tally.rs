//! Counts passed and failed checks, and remembers the steps that led to the first failure.

use anyhow::{Result, bail};
use std::collections::{BTreeMap, VecDeque};

/// Number of recent steps included in a failure message.
const STEPS: usize = 6;
/// Number of bytes of content quoted in a failure message.
const QUOTED: usize = 60;

/// The results of a series of checks.
#[derive(Debug, Default)]
pub struct Tally {
    checks: u64,
    failures: BTreeMap<String, u64>,
    first: Option<String>,
    steps: VecDeque<String>,
}

impl Tally {
    /// Records a step for use in a later failure message.
    pub fn step(&mut self, what: String) {
        self.steps.push_back(what);
        if self.steps.len() > STEPS {
            self.steps.pop_front();
        }
    }
    /// Records a check of type `kind` made by `who`. It fails if `found` differs from `expected`.
    pub fn check(&mut self, kind: &str, who: &str, found: &[u8], expected: &[u8]) {
        self.checks += 1;
        self.step(format!("{who}: {kind}"));
        if found == expected {
            return;
        }
        *self.failures.entry(kind.into()).or_default() += 1;
        if self.first.is_none() {
            let steps: Vec<&str> = self.steps.iter().map(String::as_str).collect();
            self.first = Some(format!("{} -> {}", steps.join(" | "), difference(found, expected)));
        }
    }
    /// Returns the number of checks, or an error if any of them failed.
    pub fn finish(self) -> Result<u64> {
        let Some(first) = self.first else { return Ok(self.checks) };
        let wrong: Vec<String> = self.failures.iter().map(|(kind, n)| format!("{n} by `{kind}`")).collect();
        bail!(
            "{} of {} checks failed: {}; first failure: {first}",
            self.failures.values().sum::<u64>(),
            self.checks,
            wrong.join(", ")
        )
    }
}

/// Describes the first difference between two contents.
fn difference(found: &[u8], expected: &[u8]) -> String {
    let at = found.iter().zip(expected).position(|(a, b)| a != b).unwrap_or(found.len().min(expected.len()));
    let quote = |bytes: &[u8]| {
        let part = bytes.get(at..).unwrap_or_default();
        String::from_utf8_lossy(&part[..part.len().min(QUOTED)]).escape_debug().to_string()
    };
    format!(
        "got {} bytes, expected {}; from byte {at} got `{}`, expected `{}`",
        found.len(),
        expected.len(),
        quote(found),
        quote(expected)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_failure_is_reported_with_preceding_steps() {
        let mut v = Tally::default();
        v.step("host1: echo b >>f".into());
        v.check("cat", "host2", b"a\nb\n", b"a\nb\n");
        v.check("stat", "host2", b"2", b"4");
        v.check("stat", "host2", b"2", b"4");
        let e = v.finish().unwrap_err().to_string();
        assert!(e.contains("2 of 3 checks failed: 2 by `stat`"), "{e}");
        assert!(
            e.contains("host1: echo b >>f | host2: cat | host2: stat -> got 1 bytes, expected 1; from byte 0 got `2`"),
            "{e}"
        );
        let mut v = Tally::default();
        v.check("cat", "host2", b"a", b"a");
        assert_eq!(v.finish().unwrap(), 1);
    }
}
