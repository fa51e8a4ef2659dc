//! Builds an earlier release from this repository's history.

use crate::tools::{self, run_in};
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The commit of release 0.1.0, which is at feature level 1.
pub const FIRST_RELEASE: &str = "a4571e1";
/// The commit of release 0.2.0, which is at feature level 6.
pub const SECOND_RELEASE: &str = "0c78f791";
/// The commit of release 0.3.0, which is at feature level 15.
pub const THIRD_RELEASE: &str = "f275ac54";
/// The commit of release 0.4.0, which is at feature level 16.
pub const FOURTH_RELEASE: &str = "7e85a855";
/// The release from which the tests of whole installations upgrade. The current build may still have its version and feature level.
pub const PREVIOUS_RELEASE: &str = FOURTH_RELEASE;

/// Tests need a release's behaviour, but not its speed. This profile has the checks of a release build, and the light optimisation
/// of a development build, which takes much less time.
const TEST_PROFILE: &str = "behaviour";
const TEST_PROFILE_SETTINGS: [&str; 6] =
    ["inherits='dev'", "debug=false", "debug-assertions=false", "overflow-checks=false", "panic='abort'", "lto='off'"];

/// Returns the `pstorage` binary of `commit` for tests, building it on first use.
pub fn binary(commit: &str) -> Result<PathBuf> {
    Ok(build_in(directory(commit)?.join(TEST_PROFILE), commit, TEST_PROFILE, &["pstorage"])?.join("pstorage"))
}

/// Returns the directory in which the programs of `commit` are kept once they are built.
pub fn directory(commit: &str) -> Result<PathBuf> {
    Ok(tools::target_dir()?.join("releases").join(commit))
}

/// Builds these programs of `commit` for benchmarks unless they exist, and returns their directory.
pub fn build(commit: &str, programs: &[&str]) -> Result<PathBuf> {
    build_in(directory(commit)?, commit, "release", programs)
}

fn build_in(dir: PathBuf, commit: &str, profile: &str, programs: &[&str]) -> Result<PathBuf> {
    // Tests that run side by side may need the same release.
    std::fs::create_dir_all(&dir)?;
    let lock = std::fs::File::open(&dir)?;
    lock.lock()?;
    if programs.iter().all(|program| dir.join(program).is_file()) {
        return Ok(dir);
    }
    let source = unpack(commit, &dir)?;
    let mut build = cargo_in(&source);
    build.args(["build", "--profile", profile, "--locked", "--workspace"]).env("CARGO_INCREMENTAL", "0");
    build.args(TEST_PROFILE_SETTINGS.map(|setting| format!("--config=profile.{TEST_PROFILE}.{setting}")));
    build.args(programs.iter().flat_map(|program| ["--bin", program]));
    let status = build.status().context("failed to run cargo")?;
    ensure!(status.success(), "building commit {commit} failed with {status}");
    for program in programs {
        std::fs::rename(source.join("target").join(profile).join(program), dir.join(program))?;
    }
    std::fs::remove_dir_all(&source)?;
    Ok(dir)
}

/// Returns the Debian package of `commit`, which that commit's own `cargo xtask deb` builds on first use.
pub fn package(commit: &str) -> Result<PathBuf> {
    let (program, dir) = (binary(commit)?, directory(commit)?);
    let package = dir.join("pstorage.deb");
    if package.is_file() {
        return Ok(package);
    }
    let source = unpack(commit, &dir)?;
    let mut build = cargo_in(&source);
    build.args(["xtask", "deb", "--program"]).arg(program);
    let output = build.output().context("failed to run cargo")?;
    ensure!(output.status.success(), "packaging commit {commit} failed: {}", String::from_utf8_lossy(&output.stderr));
    let paths = String::from_utf8_lossy(&output.stdout);
    std::fs::rename(paths.lines().last().context("`cargo xtask deb` printed no package path")?, &package)?;
    std::fs::remove_dir_all(&source)?;
    Ok(package)
}

/// Returns a command that runs cargo in the tree of an earlier release.
fn cargo_in(source: &Path) -> Command {
    let mut cargo = tools::cargo();
    cargo.current_dir(source).env("CARGO_TARGET_DIR", source.join("target"));
    // A newer compiler has more lints, and a release that denies them can no longer be changed.
    cargo.env("RUSTFLAGS", "--cap-lints=allow");
    cargo
}

/// Extracts the tree of `commit` below `dir`, and returns its root.
fn unpack(commit: &str, dir: &Path) -> Result<PathBuf> {
    let source = dir.join("source");
    std::fs::create_dir_all(&source)?;
    let archive = dir.join("source.tar").display().to_string();
    run_in(tools::workspace(), "git", ["archive", "--output", &archive, commit])
        .with_context(|| format!("commit {commit} is needed; use a clone with the full history"))?;
    run_in(&source, "tar", ["-xf", &archive])?;
    std::fs::remove_file(archive)?;
    Ok(source)
}
