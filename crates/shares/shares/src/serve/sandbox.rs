//! The private mount namespace of a share, and the files in it.

use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind, mount_change, unmount};
use rustix::thread::UnshareFlags;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

/// Each share has its own file system here. The path is short, because Samba creates sockets below it.
pub const ROOT: &str = "/run/pstorage-share";
/// Where the shared directory is mounted.
pub const FILES: &str = "/run/pstorage-share/files";

/// Moves the calling thread, and the processes that it starts, into a new mount namespace.
pub fn enter() -> io::Result<()> {
    fs::create_dir_all(ROOT)?;
    // SAFETY: the danger lies in unsharing the descriptor table, which this flag does not do.
    #[allow(unsafe_code)]
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }?;
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    // Where the host does not propagate unmounts, the copies in this namespace would keep its mounts alive.
    for copy in host::mountinfo::table()? {
        if copy.source.as_encoded_bytes().starts_with(b"pstorage://") {
            let _ = unmount(&copy.point, UnmountFlags::DETACH);
        }
    }
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    hide(ROOT)
}

/// Replaces the share's files with an empty directory, for another start of its server.
pub fn clear() -> io::Result<()> {
    detach(ROOT);
    hide(ROOT)
}

/// Removes a mount from its path, also if it is in use.
pub fn detach(point: &str) {
    let _ = unmount(point, UnmountFlags::DETACH);
}

/// Covers a directory with an empty one.
pub fn hide(directory: &str) -> io::Result<()> {
    Ok(mount("tmpfs", directory, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=0755")?)
}

pub fn create_directory(path: &str, mode: u32) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(mode).create(path)
}

/// Replaces a file in one step.
pub fn write(path: &str, mode: u32, content: &str) -> io::Result<()> {
    let temporary = format!("{path}.new");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
    file.write_all(content.as_bytes())?;
    fs::rename(temporary, path)
}

/// Keeps the file's inode. A reader never finds the file empty.
pub fn write_in_place(path: &str, content: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
    file.write_all(content.as_bytes())?;
    file.set_len(content.len() as u64)
}

/// Shows the file `own` in place of one of the host's. It must be repeated, because the kernel removes the mount when the host
/// replaces its file.
pub fn substitute(own: &str, hosts: &str) -> io::Result<()> {
    let identity = |path: &str| Path::new(path).metadata().map(|file| (file.dev(), file.ino()));
    if identity(own)? != identity(hosts)? {
        detach(hosts);
        mount_bind(own, hosts)?;
    }
    Ok(())
}
