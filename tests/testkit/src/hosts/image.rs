//! A fixed-size disk for a host: an ext4 file system in a loop-mounted image file.

use anyhow::{Context, Result, bail};
use nix::mount::{MntFlags, umount2};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A mounted image, which is unmounted when dropped.
pub(super) struct Image {
    point: PathBuf,
}

impl Image {
    /// Creates the sparse image `file` of `mib` MiB, formats it and mounts it at `point`.
    pub fn mount(file: &Path, mib: u64, point: &Path) -> Result<Image> {
        let f = std::fs::File::create_new(file).with_context(|| format!("failed to create `{}`", file.display()))?;
        f.set_len(mib << 20).with_context(|| format!("failed to resize `{}`", file.display()))?;
        let plain = ["-q", "-F", "-m", "0", "-E", "lazy_itable_init=1,lazy_journal_init=1"];
        run_ok("mkfs.ext4", plain.iter().map(OsStr::new).chain([file.as_os_str()]))?;
        run_ok("mount", ["-o", "loop"].iter().map(OsStr::new).chain([file.as_os_str(), point.as_os_str()]))?;
        Ok(Image { point: point.to_path_buf() })
    }
}
impl Drop for Image {
    fn drop(&mut self) {
        if let Err(e) = umount2(&self.point, MntFlags::MNT_DETACH) {
            eprintln!("failed to unmount {}: {e}", self.point.display());
        }
    }
}

fn run_ok<'a>(program: &str, args: impl Iterator<Item = &'a OsStr>) -> Result<()> {
    let output = Command::new(program).args(args).output().with_context(|| format!("failed to start {program}"))?;
    if !output.status.success() {
        bail!("{program} failed with {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
