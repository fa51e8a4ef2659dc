//! Tests memory limits.
//!
//! In `pressure`, the servers, the mount and an application that dirties mapped files share 512 MiB, which provokes
//! writeback deadlocks. `--rounds` sets its duration in minutes. `large-directory` handles a directory with 100,000
//! entries. `many-files` writes 45,000 files, and checks that the mount gives its memory back.

pub mod cgroup;
mod large_directory;
mod many_files;
mod pressure;

use anyhow::Result;
use testkit::arguments::Arguments;
use testkit::work_dir::WorkDir;

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&["pressure", "large-directory", "many-files"])?;
    let work_dir = WorkDir::create(a)?;
    let mut results = Vec::new();
    if a.is_selected("pressure") {
        results.push(pressure::run(a, &work_dir)?);
    }
    if a.is_selected("large-directory") {
        results.push(large_directory::run(a, &work_dir)?);
    }
    if a.is_selected("many-files") {
        results.push(many_files::run(&work_dir)?);
    }
    work_dir.remove()?;
    Ok(results.join("; "))
}
