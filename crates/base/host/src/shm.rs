//! The shared-memory ring, which survives a process crash: one mapped file in /dev/shm per chunk server and boot.
//!
//! The file name includes the boot id, so that a stale ring from an earlier boot is never mistaken for the current one.

use crate::boot::BootId;
use crate::disk::Ring;
use rustix::fs::{self, AtFlags, FallocateFlags, Mode, OFlags, RenameFlags};
use rustix::io::Errno;
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::ptr::NonNull;
use types::{ClusterId, CsId};

/// The directory that holds the rings.
pub const SHM_DIR: &str = "/dev/shm/pstorage";
const PAGE: usize = 4096;
const TEMP_SUFFIX: &str = ".creating";

/// A mapped ring.
pub struct ShmRing {
    start: NonNull<u8>,
    size: usize,
    path: PathBuf,
    fresh: bool,
}
// SAFETY: the mapping belongs to this value alone and is reachable from any thread.
unsafe impl Send for ShmRing {}

/// An error in opening, creating or removing a ring.
#[derive(Debug, thiserror::Error)]
#[error("failed to {what} `{}`: {cause}", path.display())]
pub struct ShmError {
    /// The ring's file or its directory.
    pub path: PathBuf,
    /// The operation that failed.
    pub what: &'static str,
    /// The cause, and a remedy if there is one.
    pub cause: String,
}

fn os_error(what: &'static str, path: &Path, e: Errno) -> ShmError {
    let hint = match e {
        Errno::NOSPC | Errno::NOMEM => "; shared memory is full: free or enlarge /dev/shm, or configure a smaller ring",
        Errno::ACCESS | Errno::PERM => "; it belongs to another user: run as that user or remove it",
        Errno::NOENT => "; is /dev/shm mounted?",
        _ => "",
    };
    ShmError { path: path.into(), what, cause: format!("{e}{hint}") }
}

fn prefix(cluster: ClusterId, cs: CsId) -> String {
    format!("{:032x}-{}-", cluster.0, cs.0)
}

impl ShmRing {
    /// Opens the ring of chunk server `cs` for this boot in `directory` (normally [`SHM_DIR`]), or creates one with
    /// `size` zero bytes. `size` must be a multiple of 4096.
    ///
    /// An existing ring keeps its size regardless of `size`, because it may hold the only copy of acknowledged records.
    /// The server's rings from other boots are removed.
    pub fn open(
        directory: &Path,
        cluster: ClusterId,
        cs: CsId,
        boot: &BootId,
        size: usize,
    ) -> Result<ShmRing, ShmError> {
        if size == 0 || !size.is_multiple_of(PAGE) {
            let cause = format!("invalid size of {size} bytes: must be a positive multiple of {PAGE}");
            return Err(ShmError { path: directory.into(), what: "create ring in", cause });
        }
        let dir = open_directory(directory)?;
        let prefix = prefix(cluster, cs);
        let name = format!("{prefix}{boot}");
        let path = directory.join(&name);
        remove_others(&dir, directory, &prefix, Some(&name))?;
        let open = || fs::openat(&dir, name.as_str(), OFlags::RDWR | OFlags::CLOEXEC | OFlags::NOFOLLOW, Mode::empty());
        let (fd, fresh) = match open() {
            Ok(fd) => (fd, false),
            Err(Errno::NOENT) => {
                create(&dir, &name, &path, size)?;
                (open().map_err(|e| os_error("open ring", &path, e))?, true)
            }
            Err(e) => return Err(os_error("open ring", &path, e)),
        };
        let stat = fs::fstat(&fd).map_err(|e| os_error("open ring", &path, e))?;
        if stat.st_uid != rustix::process::geteuid().as_raw() {
            let cause = format!("it belongs to user {}; run as that user or have the file removed", stat.st_uid);
            return Err(ShmError { path, what: "open ring", cause });
        }
        let size = usize::try_from(stat.st_size).unwrap_or(0);
        if size == 0 || !size.is_multiple_of(PAGE) {
            let cause = format!("invalid ring size of {size} bytes; another program has modified the file");
            return Err(ShmError { path, what: "open ring", cause });
        }
        let flags = MapFlags::SHARED | MapFlags::POPULATE;
        // SAFETY: a new mapping at an address of the kernel's choice; it overlaps nothing.
        let start = unsafe { mmap(std::ptr::null_mut(), size, ProtFlags::READ | ProtFlags::WRITE, flags, &fd, 0) }
            .map_err(|e| os_error("map ring", &path, e))?;
        let start = NonNull::new(start.cast()).expect("mmap does not return a null address without MAP_FIXED");
        Ok(ShmRing { start, size, path, fresh })
    }
    /// Whether the ring was just created. If so, the content of any earlier ring is lost.
    pub fn is_fresh(&self) -> bool {
        self.fresh
    }
    pub fn path(&self) -> &Path {
        &self.path
    }
    /// Removes all rings of a server, from all boots. Used when the server is retired.
    pub fn remove(directory: &Path, cluster: ClusterId, cs: CsId) -> Result<(), ShmError> {
        remove_others(&open_directory(directory)?, directory, &prefix(cluster, cs), None)
    }
    fn check_bounds(&self, offset: usize, len: usize) {
        assert!(
            offset.checked_add(len).is_some_and(|end| end <= self.size),
            "{len} bytes at offset {offset} are outside of a ring of {} bytes",
            self.size
        );
    }
}

/// Opens or creates the ring directory. Like /tmp, it is shared by all users: any user can create files, and only the
/// owner can remove them.
fn open_directory(directory: &Path) -> Result<OwnedFd, ShmError> {
    let error = |e| os_error("open ring directory", directory, e);
    let made = match fs::mkdirat(fs::CWD, directory, Mode::RWXU) {
        Ok(()) => true,
        Err(Errno::EXIST) => false,
        Err(e) => return Err(os_error("create ring directory", directory, e)),
    };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let fd = fs::openat(fs::CWD, directory, flags, Mode::empty()).map_err(error)?;
    if made {
        // Set the mode explicitly, because the umask restricts the mode passed to mkdir.
        fs::fchmod(&fd, Mode::RWXU | Mode::RWXG | Mode::RWXO | Mode::SVTX).map_err(error)?;
    }
    Ok(fd)
}

fn remove_others(dir: &OwnedFd, directory: &Path, prefix: &str, keep: Option<&str>) -> Result<(), ShmError> {
    let entries = fs::Dir::read_from(dir).map_err(|e| os_error("list rings in", directory, e))?;
    for entry in entries {
        let entry = entry.map_err(|e| os_error("list rings in", directory, e))?;
        let Ok(name) = entry.file_name().to_str() else { continue };
        if name.starts_with(prefix) && keep != Some(name) {
            match fs::unlinkat(dir, name, AtFlags::empty()) {
                Ok(()) | Err(Errno::NOENT) => {}
                Err(e) => return Err(os_error("remove ring of an earlier boot", &directory.join(name), e)),
            }
        }
    }
    Ok(())
}

/// Creates a zeroed ring under a temporary name and renames it, so that a partial ring is never opened.
fn create(dir: &OwnedFd, name: &str, path: &Path, size: usize) -> Result<(), ShmError> {
    let temp_name = format!("{name}{TEMP_SUFFIX}");
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let fd = fs::openat(dir, temp_name.as_str(), flags, Mode::RUSR | Mode::WUSR)
        .map_err(|e| os_error("create ring", path, e))?;
    // Allocate all pages now. A failed allocation later would raise SIGBUS in the middle of a write.
    let made = fs::fallocate(&fd, FallocateFlags::empty(), 0, size as u64)
        .and_then(|()| fs::renameat_with(dir, temp_name.as_str(), dir, name, RenameFlags::NOREPLACE));
    made.map_err(|e| {
        // Best effort; the next start removes it as well.
        let _ = fs::unlinkat(dir, temp_name.as_str(), AtFlags::empty());
        os_error("create ring", path, e)
    })
}

impl Ring for ShmRing {
    fn size(&self) -> usize {
        self.size
    }
    fn read(&self, offset: usize, len: usize) -> Vec<u8> {
        self.check_bounds(offset, len);
        // SAFETY: the range was checked to be within the mapping. Writes need `&mut self`, and the chunk server's
        // directory lock ensures that no other process maps this ring.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr().add(offset), len) }.to_vec()
    }
    fn write(&mut self, offset: usize, data: &[u8]) {
        self.check_bounds(offset, data.len());
        // SAFETY: the range was checked to be within the mapping, and `data` cannot overlap memory owned by `&mut
        // self`.
        unsafe { std::ptr::copy_nonoverlapping(data.as_ptr(), self.start.as_ptr().add(offset), data.len()) }
    }
}
impl Drop for ShmRing {
    fn drop(&mut self) {
        // SAFETY: mapped in `open` with this size, and nothing borrows from it. On failure it only stays mapped.
        let _ = unsafe { munmap(self.start.as_ptr().cast(), self.size) };
    }
}
