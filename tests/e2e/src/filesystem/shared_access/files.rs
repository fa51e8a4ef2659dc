//! A file that hosts modify in turn with shell commands, and a model of its expected content.

use super::tally::Verdict;
use super::{Ground, PATIENCE};
use anyhow::Result;

/// The file and its model.
pub struct Shared<'a> {
    ground: &'a mut Ground,
    path: String,
    /// The expected content, or `None` if the file should not exist.
    pub right: Option<Vec<u8>>,
    pub verdict: Verdict,
}

impl<'a> Shared<'a> {
    /// Prepares a model for a file that does not exist yet.
    pub fn new(fixture: &'a mut Ground, name: &str) -> Shared<'a> {
        let path = fixture.point.join(name).display().to_string();
        Shared { ground: fixture, path, right: None, verdict: Verdict::default() }
    }
    /// Runs a script on a host (numbered from 1) with `$F` set to the file's path, and returns its output. The script
    /// must succeed.
    pub fn change(&mut self, host: usize, script: &str) -> Result<Vec<u8>> {
        self.verdict.step(format!("host{host}: {script}"));
        let script = self.with_path(script);
        Ok(self.ground.shells[host - 1].must(&script, PATIENCE)?.out)
    }
    /// Reads the file with `script` on a host and records whether the output matches the expected content.
    pub fn look(&mut self, host: usize, script: &str) -> Result<()> {
        let command = self.with_path(script);
        let result = self.ground.shells[host - 1].run(&command, PATIENCE)?;
        let found = if result.status == 0 { result.out } else { format!("(failed: {})", result.text()).into_bytes() };
        let missing = || format!("(failed: cat: {}: No such file or directory)", self.path).into_bytes();
        let expected = self.right.clone().unwrap_or_else(missing);
        self.verdict.look(script, &format!("host{host}"), &found, &expected);
        Ok(())
    }
    /// Runs `script` on a host and records whether its output matches `expected`.
    pub fn look_for(&mut self, host: usize, script: &str, expected: &str) -> Result<()> {
        let command = self.with_path(script);
        let result = self.ground.shells[host - 1].run(&command, PATIENCE)?;
        self.verdict.look(script, &format!("host{host}"), result.text().as_bytes(), expected.as_bytes());
        Ok(())
    }
    fn with_path(&self, script: &str) -> String {
        format!("F={}; {script}", self.path)
    }
    /// Returns the expected file size.
    pub fn len(&self) -> usize {
        self.right.as_ref().map_or(0, Vec::len)
    }
    /// Overwrites a range of the expected content, extending it if necessary.
    pub fn model(&mut self, offset: usize, bytes: &[u8]) {
        let expected = self.right.get_or_insert_default();
        expected.resize(expected.len().max(offset + bytes.len()), 0);
        expected[offset..offset + bytes.len()].copy_from_slice(bytes);
    }
}
