//! Tests memory limits.
//!
//! In `pressure`, the servers, the mount and an application that dirties mapped files share 512 MiB, which provokes
//! writeback deadlocks. `--rounds` sets its duration in minutes. `large-directory` handles a directory with 100,000
//! entries.

mod cgroup;
mod large_directory;
mod pressure;

use anyhow::Result;
use testkit::arguments::Arguments;
use testkit::work_dir::Stage;

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&["pressure", "large-directory"])?;
    let work_dir = Stage::set(a)?;
    let mut results = Vec::new();
    if a.wants("pressure") {
        results.push(pressure::run(a, &work_dir)?);
    }
    if a.wants("large-directory") {
        results.push(large_directory::run(a, &work_dir)?);
    }
    work_dir.clear()?;
    Ok(results.join("; "))
}
