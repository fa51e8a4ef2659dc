//! Runs stock restic. The model in the tests of `backup-scheduler` includes this file too.

use crate::disk::Disk;
use crate::prerequisite;
use backup_repository::Id;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

pub const PASSWORD: &str = "correct horse";
/// `cargo xtask soak` installs it.
const RECENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/s3-servers/bin/restic");

#[derive(Clone)]
pub struct Restic {
    pub program: PathBuf,
    pub location: String,
    pub variables: Vec<(&'static str, &'static str)>,
}

impl Restic {
    pub fn new(program: &Path, dir: &Path) -> Self {
        Self { program: program.into(), location: dir.display().to_string(), variables: Vec::new() }
    }

    /// Returns the restic of the system, which on Debian 12 is release 0.14.
    pub fn installed() -> Option<&'static Path> {
        prerequisite::has("restic", Command::new("restic").arg("version").output().is_ok()).then(|| Path::new("restic"))
    }

    /// Returns a restic that has `repair` and `rewrite`, for a soak test.
    pub fn recent() -> &'static Path {
        assert!(Path::new(RECENT).exists(), "a recent restic is missing; start this test with `cargo xtask soak`");
        Path::new(RECENT)
    }

    pub fn for_directory(dir: &Path) -> Option<Self> {
        Self::installed().map(|program| Self::new(program, dir))
    }

    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.envs(self.variables.iter().copied());
        command.env("RESTIC_PASSWORD", PASSWORD).env("RESTIC_FROM_PASSWORD", PASSWORD);
        command.args(["--no-cache", "--repo", &self.location]).args(args);
        command
    }

    pub fn try_run(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    #[track_caller]
    pub fn run(&self, args: &[&str]) -> Vec<u8> {
        let output = self.try_run(args);
        assert!(output.status.success(), "restic {args:?}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    pub fn restore(&self, backup: Id, options: &[&str], expected: &Disk) -> std::fs::Metadata {
        let dir = tempfile::tempdir().unwrap();
        self.run(&[&["restore", &backup.to_string(), "--target", dir.path().to_str().unwrap()], options].concat());
        let path = dir.path().join("vm/disk.img");
        assert!(std::fs::read(&path).unwrap() == expected.data);
        path.metadata().unwrap()
    }
}
