//! A file that hosts modify in turn with shell commands, and a model of its expected content.

use super::tally::Tally;
use super::{Fixture, TIMEOUT};
use anyhow::Result;

/// The file and its model.
pub struct SharedFile<'a> {
    fixture: &'a mut Fixture,
    path: String,
    /// The expected content, or `None` if the file should not exist.
    pub expected: Option<Vec<u8>>,
    pub tally: Tally,
}

impl<'a> SharedFile<'a> {
    /// Prepares a model for a file that does not exist yet.
    pub fn new(fixture: &'a mut Fixture, name: &str) -> SharedFile<'a> {
        let path = fixture.mount_point.join(name).display().to_string();
        SharedFile { fixture, path, expected: None, tally: Tally::default() }
    }
    /// Runs a script on a host (numbered from 1) with `$F` set to the file's path, and returns its output. The script
    /// must succeed.
    pub fn change(&mut self, host: usize, script: &str) -> Result<Vec<u8>> {
        self.tally.step(format!("host{host}: {script}"));
        let script = self.with_path(script);
        Ok(self.fixture.shells[host - 1].run_ok(&script, TIMEOUT)?.out)
    }
    /// Reads the file with `script` on a host and records whether the output matches the expected content.
    pub fn check_content(&mut self, host: usize, script: &str) -> Result<()> {
        let command = self.with_path(script);
        let result = self.fixture.shells[host - 1].run(&command, TIMEOUT)?;
        let found = if result.status == 0 { result.out } else { format!("(failed: {})", result.text()).into_bytes() };
        let missing = || format!("(failed: cat: {}: No such file or directory)", self.path).into_bytes();
        let expected = self.expected.clone().unwrap_or_else(missing);
        self.tally.check(script, &format!("host{host}"), &found, &expected);
        Ok(())
    }
    /// Runs `script` on a host and records whether its output matches `expected`.
    pub fn check_output(&mut self, host: usize, script: &str, expected: &str) -> Result<()> {
        let command = self.with_path(script);
        let result = self.fixture.shells[host - 1].run(&command, TIMEOUT)?;
        self.tally.check(script, &format!("host{host}"), result.text().as_bytes(), expected.as_bytes());
        Ok(())
    }
    fn with_path(&self, script: &str) -> String {
        format!("F={}; {script}", self.path)
    }
    /// Returns the expected file size.
    pub fn len(&self) -> usize {
        self.expected.as_ref().map_or(0, Vec::len)
    }
    /// Overwrites a range of the expected content, extending it if necessary.
    pub fn update_model(&mut self, offset: usize, bytes: &[u8]) {
        let expected = self.expected.get_or_insert_default();
        expected.resize(expected.len().max(offset + bytes.len()), 0);
        expected[offset..offset + bytes.len()].copy_from_slice(bytes);
    }
}
