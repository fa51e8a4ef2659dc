//! Examines, creates, mounts and grows the file system on a device, with the standard programs.

use super::mounts::Mount;
use super::programs::{check, output, run};
use crate::error::Result;
use crate::operations::step;
use crate::plan::capability::{Capability, FileSystem, Form};
use crate::plan::format::{self, HEAD, LABEL, Preparation};
use anyhow::Context;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::process::Command;

/// The exit code with which blkid reports that it has found nothing.
const NO_SIGNATURE: i32 = 2;

/// blkid fails if it finds several signatures.
fn signature(device: &Path) -> anyhow::Result<Option<String>> {
    let mut blkid = Command::new("blkid");
    let found = output(blkid.args(["--probe", "--output", "export"]).arg(device))?;
    if found.status.code() == Some(NO_SIGNATURE) && found.stderr.is_empty() {
        return Ok(None);
    }
    let text = check(&blkid, found)?;
    let value = |tag: &str| text.lines().find_map(|line| line.strip_prefix(tag));
    Ok(Some(value("TYPE=").or(value("PTTYPE=")).unwrap_or("an unknown format").into()))
}

/// Returns the device's file system, which is created if the device is blank and `check_space` succeeds.
pub fn prepare(device: &Path, capability: &Capability, check_space: impl Fn() -> Result<()>) -> Result<FileSystem> {
    let wanted = if let Form::Local(wanted) = capability.form { Some(wanted) } else { None };
    // blkid finds nothing on a device that cannot be read, so that must fail here.
    let mut head = [0; HEAD];
    File::open(device)
        .and_then(|mut file| file.read_exact(&mut head))
        .with_context(|| format!("failed to read {}", device.display()))?;
    let kind = match format::decide(signature(device)?.as_deref(), &head, wanted)? {
        Preparation::Keep(kind) => return Ok(kind),
        Preparation::Create(kind) => kind,
    };
    require!(!capability.is_read_only(), FailedPrecondition, "the volume is read-only, and has no file system yet");
    check_space()?;
    // Writes of less than 4 KiB are slow. Discarded ranges read as zeros, so ext4 need not write its inode tables, which would
    // take 1.6% of the volume on an NBD device without write-zeroes.
    let options: &[&str] = match kind {
        FileSystem::Ext4 => &["-b", "4096", "-m", "0", "-E", "discard,assume_storage_prezeroed=1"],
        FileSystem::Xfs => &["-f", "-K", "-s", "size=4096"],
    };
    run(Command::new(format!("mkfs.{}", kind.name())).args(["-q", "-L", LABEL]).args(options).arg(device))?;
    step(format_args!("created {} on {}", kind.name(), device.display()));
    Ok(kind)
}

pub fn mount(device: &Path, kind: FileSystem, point: &Path, capability: &Capability) -> Result<()> {
    let mut options = capability.mount_options.clone();
    // A clone has the UUID of its source.
    options.extend((kind == FileSystem::Xfs).then(|| "nouuid".into()));
    options.extend(capability.is_read_only().then(|| "ro".into()));
    let options = options.iter().flat_map(|option| ["-o", option]);
    run(Command::new("mount").args(["-t", kind.name()]).args(options).args([device, point]))
        .context("cannot mount the volume; check its mountOptions, and the node's kernel log")?;
    step(format_args!("mounted {} on {}", device.display(), point.display()));
    Ok(())
}

/// Whether the file system has stopped after an error. ext4 becomes read-only, and XFS fails every call.
pub fn has_failed(mount: &Mount) -> bool {
    mount.is_all_read_only && !mount.is_read_only
        || matches!(rustix::fs::lstat(&mount.point), Err(rustix::io::Errno::IO))
}

/// Grows a mounted file system to the size of its device.
pub fn grow(device: &Path, kind: FileSystem, point: &Path) -> Result<()> {
    let blocks = || rustix::fs::statvfs(point).map(|usage| usage.f_blocks).context("failed to examine the file system");
    let before = blocks()?;
    match kind {
        FileSystem::Ext4 => run(Command::new("resize2fs").arg(device))?,
        FileSystem::Xfs => run(Command::new("xfs_growfs").arg(point))?,
    };
    if blocks()? > before {
        step(format_args!("grew the file system on {}", device.display()));
    }
    Ok(())
}
