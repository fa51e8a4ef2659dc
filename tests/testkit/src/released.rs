//! Builds an earlier release from this repository's history.

use crate::tools::{self, run_in};
use anyhow::{Context, Result, ensure};
use std::path::PathBuf;

/// The commit of release 0.1.0, which is at feature level 1.
pub const FIRST_RELEASE: &str = "a4571e1";

/// Returns the `pstorage` binary of `commit`, building it on first use.
pub fn binary(commit: &str) -> Result<PathBuf> {
    let dir = tools::target_dir()?.join("releases").join(commit);
    let (source, kept) = (dir.join("source"), dir.join("pstorage"));
    if kept.is_file() {
        return Ok(kept);
    }
    std::fs::create_dir_all(&source)?;
    let archive = dir.join("source.tar").display().to_string();
    run_in(tools::workspace(), "git", ["archive", "--output", &archive, commit])
        .with_context(|| format!("commit {commit} is needed; use a clone with the full history"))?;
    run_in(&source, "tar", ["-xf", &archive])?;
    let mut build = tools::cargo();
    build.args(["build", "--release", "--locked", "--bin", "pstorage"]).current_dir(&source);
    let status = build.env("CARGO_TARGET_DIR", source.join("target")).status().context("failed to run cargo")?;
    ensure!(status.success(), "building commit {commit} failed with {status}");
    std::fs::rename(source.join("target/release/pstorage"), &kept)?;
    std::fs::remove_dir_all(&source)?;
    std::fs::remove_file(archive)?;
    Ok(kept)
}
