//! A clean system of which nothing is kept: changes go to a folder of the story.

use anyhow::{Context, Result};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::path::{Path, PathBuf};

/// Where it is mounted. Dropping it unmounts it.
pub struct Tree {
    /// Its root folder.
    pub point: PathBuf,
}
impl Tree {
    /// Lays one over the system in `debian`, with the package in its `/opt`.
    pub fn over(debian: &Path, dir: &Path, package: &Path) -> Result<Tree> {
        let [changes, work, point] = ["changes", "work", "root"].map(|d| dir.join(d));
        for d in [&changes, &work, &point] {
            std::fs::create_dir_all(d).with_context(|| format!("make `{}`", d.display()))?;
        }
        let options =
            format!("lowerdir={},upperdir={},workdir={}", debian.display(), changes.display(), work.display());
        mount(Some("overlay"), &point, Some("overlay"), MsFlags::empty(), Some(options.as_str())).context("overlay")?;
        let tree = Tree { point };
        std::fs::copy(package, tree.point.join("opt/pstorage.deb")).context("the package")?;
        Ok(tree)
    }
}
impl Drop for Tree {
    fn drop(&mut self) {
        if let Err(e) = umount2(&self.point, MntFlags::MNT_DETACH) {
            eprintln!("unmount `{}`: {e}", self.point.display());
        }
    }
}
