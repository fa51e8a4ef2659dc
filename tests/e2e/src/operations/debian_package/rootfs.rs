//! A disposable Debian root file system: an overlay whose changes go to the test's work directory.

use anyhow::{Context, Result};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::path::{Path, PathBuf};

/// A mounted overlay, which is unmounted on drop.
pub struct Rootfs {
    /// The root directory.
    pub mount_point: PathBuf,
}
impl Rootfs {
    /// Mounts an overlay on the base system in `debian` and copies the packages to its `/opt`.
    pub fn new(debian: &Path, dir: &Path, package: &Path) -> Result<Rootfs> {
        let [changes, work, mount_point] = ["changes", "work", "root"].map(|d| dir.join(d));
        for d in [&changes, &work, &mount_point] {
            std::fs::create_dir_all(d).with_context(|| format!("failed to create `{}`", d.display()))?;
        }
        let options =
            format!("lowerdir={},upperdir={},workdir={}", debian.display(), changes.display(), work.display());
        mount(Some("overlay"), &mount_point, Some("overlay"), MsFlags::empty(), Some(options.as_str()))
            .context("failed to mount the overlay")?;
        let tree = Rootfs { mount_point };
        std::fs::copy(package, tree.mount_point.join("opt/pstorage.deb")).context("failed to copy the package")?;
        let tools = package.with_file_name(format!("pstorage-crm_{}_all.deb", env!("CARGO_PKG_VERSION")));
        std::fs::copy(tools, tree.mount_point.join("opt/pstorage-crm.deb")).context("failed to copy pstorage-crm")?;
        Ok(tree)
    }
}
impl Drop for Rootfs {
    fn drop(&mut self) {
        if let Err(e) = umount2(&self.mount_point, MntFlags::MNT_DETACH) {
            eprintln!("failed to unmount `{}`: {e}", self.mount_point.display());
        }
    }
}
