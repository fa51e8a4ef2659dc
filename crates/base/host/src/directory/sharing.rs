//! Opens a directory's files for other processes. Those must never wait in the kernel for its disk, which may hang: a gateway
//! could then neither turn to another replica nor exit.

use super::{EXT4, OpenFile, RealDirectory, TMPFS, XFS, is_on, retry};
use crate::disk::{DiskError, FileId};
use crate::errno::os_error;
use rustix::fs::{self, Mode, OFlags};
use rustix::ioctl::{NoArg, Opcode, ioctl, opcode};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;

const EXT4_IOC_PRECACHE_EXTENTS: Opcode = opcode::none(b'f', 18);

impl RealDirectory {
    /// Whether the file system is known to be suitable for [`Self::share`]. On FUSE or over a network, even closing a file can hang.
    pub fn is_shareable(&self) -> bool {
        is_on(&self.0.fd, &[EXT4, XFS, TMPFS])
    }

    /// Opens `file` again, read-only, for another process.
    pub fn share(&self, file: FileId) -> Result<OwnedFd, DiskError> {
        let file = self.get(file)?;
        if !file.is_shared.swap(true, Ordering::Relaxed) && is_on(&file.fd, &[EXT4]) {
            cache_extents(file.clone());
        }
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | if file.direct { OFlags::DIRECT } else { OFlags::empty() };
        // The file's name may refer to another file by now.
        let path = format!("/proc/self/fd/{}", file.fd.as_raw_fd());
        let open = |flags| retry(|| fs::open(path.as_str(), flags, Mode::empty()));
        // Updating the access time could wait for the disk. Only the file's owner can prevent that.
        open(flags | OFlags::NOATIME).or_else(|_| open(flags)).map_err(|e| os_error("share", &file.path, e))
    }
}

/// Has ext4 keep the file's extent tree in memory, because a read waits for a missing part of it even with `RWF_NOWAIT`. Loading
/// a large tree takes too long for the caller's thread. Reads also work if this fails.
fn cache_extents(file: Arc<OpenFile>) {
    // SAFETY: on ext4, this request takes no argument and changes no memory of the process.
    let load = move || _ = unsafe { ioctl(&file.fd, NoArg::<EXT4_IOC_PRECACHE_EXTENTS>::new()) };
    let _ = std::thread::Builder::new().name("extents".into()).spawn(load);
}

impl OpenFile {
    /// Wraps the result of [`RealDirectory::share`] in the receiving process.
    pub(crate) fn from_shared(name: String, fd: OwnedFd) -> OpenFile {
        // The file's owner extends it, so only the kernel checks the range of a read.
        OpenFile { uses_nowait: !is_on(&fd, &[TMPFS]), ..OpenFile::new(name.into(), fd, false, u64::MAX) }
    }
}
