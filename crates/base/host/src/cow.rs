//! Copy-on-write file systems. The stores preallocate their files and overwrite them in place; with copy-on-write each
//! overwrite takes new space, and btrfs keeps a whole extent for as long as one block of it is live.

use rustix::fs::{IFlags, fstatfs, ioctl_getflags, ioctl_setflags};
use std::os::fd::AsFd;
use std::path::Path;

/// Values of `f_type`, see statfs(2).
const BTRFS: u32 = 0x9123_683e;
const ZFS: u32 = 0x2fc1_2fc1;
const BCACHEFS: u32 = 0xca45_1a4e;

/// How a file system handles an overwrite of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Overwrite {
    /// In place, so it needs no free space.
    InPlace,
    /// In place unless a snapshot shares the block: a copy-on-write file system with the NOCOW attribute set.
    InPlaceUnlessShared,
    /// By copy-on-write, so it needs free space.
    CopyOnWrite,
}

fn is_cow_file_system(fd: impl AsFd) -> bool {
    fstatfs(fd).is_ok_and(|s| [BTRFS, ZFS, BCACHEFS].contains(&(s.f_type as u32)))
}

/// Sets the NOCOW attribute on an empty file, if the file system supports it. Errors are ignored; [`overwrite_of`]
/// shows whether it worked.
pub(crate) fn disable(fd: impl AsFd) {
    if is_cow_file_system(&fd) {
        let _ = ioctl_getflags(&fd).and_then(|flags| ioctl_setflags(&fd, flags | IFlags::NOCOW));
    }
}

/// Returns how the file system handles an overwrite of the file at `path`.
pub fn overwrite_of(path: &Path) -> std::io::Result<Overwrite> {
    let file = std::fs::File::open(path)?;
    Ok(if !is_cow_file_system(&file) {
        Overwrite::InPlace
    } else if ioctl_getflags(&file).is_ok_and(|flags| flags.contains(IFlags::NOCOW)) {
        Overwrite::InPlaceUnlessShared
    } else {
        Overwrite::CopyOnWrite
    })
}
