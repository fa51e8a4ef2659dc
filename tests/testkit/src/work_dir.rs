//! The work directory of a test, which is removed after success and kept for debugging after failure.

use crate::arguments::Arguments;
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};

/// A test's work directory.
#[derive(Debug)]
pub struct WorkDir {
    dir: PathBuf,
    keep: bool,
    removed: bool,
}

impl WorkDir {
    /// Creates the directory, which must not exist yet.
    pub fn create(a: &Arguments) -> Result<WorkDir> {
        std::fs::create_dir(&a.dir)
            .with_context(|| format!("failed to create the work directory `{}`", a.dir.display()))?;
        Ok(WorkDir { dir: a.dir.clone(), keep: a.keep, removed: false })
    }
    /// Returns the directory's path.
    pub fn dir(&self) -> &Path {
        &self.dir
    }
    /// Removes the directory after a successful test, unless `--keep` was given.
    pub fn remove(mut self) -> Result<()> {
        self.removed = true;
        if self.keep {
            eprintln!("kept {}", self.dir.display());
            return Ok(());
        }
        std::fs::remove_dir_all(&self.dir).with_context(|| format!("failed to remove `{}`", self.dir.display()))
    }
    /// Combines the results of independent parts into one line, so that one failure does not hide the others. If any
    /// part failed, returns the line as an error and keeps the directory.
    pub fn finish(self, parts: &[(&str, Result<String>)]) -> Result<String> {
        let describe = |(name, outcome): &(&str, Result<String>)| match outcome {
            Ok(line) => format!("[{name}] {line}"),
            Err(e) => format!("[{name}] FAILED: {e:#}"),
        };
        let line = parts.iter().map(describe).collect::<Vec<_>>().join("; ");
        anyhow::ensure!(parts.iter().all(|(_, outcome)| outcome.is_ok()), "{line}");
        self.remove()?;
        Ok(line)
    }
}
impl Drop for WorkDir {
    fn drop(&mut self) {
        if !self.removed {
            eprintln!("logs and data are left in {}", self.dir.display());
        }
    }
}
