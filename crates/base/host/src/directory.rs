//! A directory of real files: blocking access, and the table of open files shared with [`crate::real::RealDisk`].
//!
//! A new file is named `NAME.creating` until its zeros are durable, so that a crash leaves either a complete file or
//! none.

mod sharing;

use crate::buffer::{ALIGN, AlignedBuf};
use crate::disk::{Directory, DiskDone, DiskError, DiskErrorKind, DiskOp, FileId};
use crate::errno::{custom_error, os_error};
use crate::iovec;
use crate::lock::LOCK_NAME;
use crate::quick_setup;
use bytes::Bytes;
use rustix::fs::{self, AtFlags, FallocateFlags, Mode, OFlags, RenameFlags};
use rustix::io::{Errno, ReadWriteFlags, pread, pwrite, pwritev, pwritev2};
use std::collections::BTreeMap;
use std::io::IoSlice;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

const TEMP_SUFFIX: &str = ".creating";
/// The size of each write when copying data or writing zeros.
const WRITE_SIZE: usize = 1 << 20;
/// With [`quick_setup`], zeros are written only to this much of a file that has been allocated.
const QUICK_FILL_SIZE: u64 = 2 << 20;
/// Values of `f_type`, see statfs(2).
const EXT4: u32 = 0xef53;
const XFS: u32 = 0x5846_5342;
const TMPFS: u32 = 0x0102_1994;

/// How a new file is filled with zeros.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ZeroFill {
    /// The zeros are written, so that later flushes need not wait for the file system's journal. Used for logs.
    Written,
    /// The blocks are only allocated, if the file system supports that. Used for bulk data, which would otherwise be
    /// written twice.
    Allocated,
}

/// An open file. Only [`Self::allocate`] changes its size.
pub(crate) struct OpenFile {
    path: PathBuf,
    fd: OwnedFd,
    direct: bool,
    /// Durable writes use `RWF_DSYNC` instead of a flush. Other file systems gain nothing by it, and FUSE can ignore it.
    pub(crate) uses_dsync: bool,
    /// Reads use `RWF_NOWAIT`, so they fail where they would wait for a lock or for space in the disk's queue.
    pub(crate) uses_nowait: bool,
    /// The file has been opened for another process before.
    is_shared: AtomicBool,
    size: AtomicU64,
    /// The size that an unfinished or failed allocation may have reached.
    size_limit: AtomicU64,
}

/// An open directory. Clones share its table of open files.
#[derive(Clone)]
pub struct RealDirectory(Arc<Shared>);

struct Shared {
    path: PathBuf,
    fd: OwnedFd,
    /// Whether to try O_DIRECT.
    direct: bool,
    /// File creation must leave this many bytes free on the file system.
    reserve: u64,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    files: Vec<Option<Arc<OpenFile>>>,
    names: BTreeMap<String, FileId>,
}

impl OpenFile {
    fn new(path: PathBuf, fd: OwnedFd, direct: bool, size: u64) -> OpenFile {
        let uses_dsync = direct && is_on(&fd, &[EXT4, XFS]);
        OpenFile {
            path,
            fd,
            direct,
            uses_dsync,
            uses_nowait: false,
            is_shared: false.into(),
            size: size.into(),
            size_limit: size.into(),
        }
    }
    fn size(&self) -> u64 {
        self.size.load(Ordering::Acquire)
    }
    /// Checks that `len` bytes at `offset` are block-aligned and within the file.
    pub(crate) fn check_blocks(&self, what: &str, offset: u64, len: u64) -> Result<(), DiskError> {
        let aligned = offset.is_multiple_of(ALIGN as u64) && len.is_multiple_of(ALIGN as u64);
        if !aligned {
            let why = format!("{len} bytes at offset {offset} are not whole blocks of {ALIGN} bytes");
            return Err(custom_error(DiskErrorKind::Io, what, &self.path, &why));
        }
        self.check_bounds(what, offset, len)
    }
    fn check_bounds(&self, what: &str, offset: u64, len: u64) -> Result<(), DiskError> {
        if offset.checked_add(len).is_none_or(|end| end > self.size()) {
            let why = format!("{len} bytes at offset {offset} extend past the end of the file at {}", self.size());
            return Err(custom_error(DiskErrorKind::Io, what, &self.path, &why));
        }
        Ok(())
    }
    /// Returns the error for operation `what` at `offset` having failed with `e`.
    pub(crate) fn os_error(&self, what: &str, offset: u64, e: Errno) -> DiskError {
        let mut error = os_error(what, &self.path, e);
        error.detail.push_str(&format!(" (at byte {offset})"));
        error
    }
    /// Returns the error for a file that ends at `offset` although it was longer when it was opened.
    pub(crate) fn unexpected_eof(&self, what: &str, offset: u64) -> DiskError {
        custom_error(
            DiskErrorKind::Io,
            what,
            &self.path,
            &format!("unexpected end of file at byte {offset} (it had {} bytes when opened)", self.size()),
        )
    }
    /// Aligns the buffers if the file uses direct I/O.
    pub(crate) fn align_buffers(&self, data: Vec<Bytes>) -> Vec<Bytes> {
        if self.direct { iovec::align(data) } else { data }
    }

    /// Reads exactly `len` bytes at any offset; the result starts at an aligned address.
    pub(crate) fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        self.check_bounds("read", offset, len as u64)?;
        let before = (offset % ALIGN as u64) as usize;
        let start = offset - before as u64;
        let mut buf = AlignedBuf::zeroed((before + len).next_multiple_of(ALIGN));
        let mut have = 0;
        while have < before + len {
            match pread(&self.fd, &mut buf[have..], start + have as u64) {
                Ok(0) => return Err(self.unexpected_eof("read", start + have as u64)),
                Ok(n) => have += n,
                Err(Errno::INTR) => {}
                Err(e) => return Err(self.os_error("read", start + have as u64, e)),
            }
        }
        if before == 0 {
            return Ok(buf.freeze().slice(..len));
        }
        Ok(AlignedBuf::from_slice(&buf[before..before + len]).freeze())
    }

    /// Writes the buffers consecutively. The range must be block-aligned.
    pub(crate) fn write_at(&self, offset: u64, data: Vec<Bytes>, is_durable: bool) -> Result<(), DiskError> {
        let total: usize = data.iter().map(Bytes::len).sum();
        self.check_blocks("write", offset, total as u64)?;
        let data = self.align_buffers(data);
        let mut done = 0;
        while done < total {
            let slices: Vec<IoSlice<'_>> = iovec::remaining(&data, done).map(IoSlice::new).collect();
            let written = match is_durable && self.uses_dsync {
                true => pwritev2(&self.fd, &slices, offset + done as u64, ReadWriteFlags::DSYNC),
                false => pwritev(&self.fd, &slices, offset + done as u64),
            };
            match written {
                Ok(0) => return Err(self.unexpected_eof("write", offset + done as u64)),
                Ok(n) => done += n,
                Err(Errno::INTR) => {}
                Err(e) => return Err(self.os_error("write", offset + done as u64, e)),
            }
        }
        if is_durable && !self.uses_dsync { self.sync() } else { Ok(()) }
    }

    /// See [`crate::disk::DiskOp::Allocate`].
    fn allocate(&self, offset: u64, len: u64) -> Result<(), DiskError> {
        let (error, end) = (|e| self.os_error("allocate space in", offset, e), offset + len);
        self.size_limit.fetch_max(end, Ordering::AcqRel);
        match retry(|| fs::fallocate(&self.fd, FallocateFlags::empty(), offset, len)) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                let (zeros, mut at) = (AlignedBuf::zeroed(WRITE_SIZE), offset);
                while at < end {
                    let n = (end - at).min(WRITE_SIZE as u64) as usize;
                    at += retry(|| pwrite(&self.fd, &zeros[..n], at)).map_err(error)? as u64;
                }
            }
            other => other.map_err(error)?,
        }
        retry(|| fs::fsync(&self.fd)).map_err(|e| os_error("flush", &self.path, e)).map_err(|e| DiskError {
            // A failed flush may have lost other writes, whatever its cause.
            kind: DiskErrorKind::Io,
            ..e
        })?;
        self.size.fetch_max(end, Ordering::AcqRel);
        Ok(())
    }

    /// See [`crate::disk::DiskOp::Deallocate`].
    pub(crate) fn deallocate(&self, offset: u64, len: u64) -> Result<(), DiskError> {
        const WHAT: &str = "return space of";
        match retry(|| fs::fallocate(&self.fd, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, len)) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                Err(custom_error(DiskErrorKind::Denied, WHAT, &self.path, "the file system cannot punch holes"))
            }
            other => other.map_err(|e| self.os_error(WHAT, offset, e)),
        }
    }

    /// Makes completed writes durable.
    pub(crate) fn sync(&self) -> Result<(), DiskError> {
        retry(|| fs::fdatasync(&self.fd)).map_err(|e| os_error("flush", &self.path, e))
    }
}
impl AsFd for OpenFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

fn is_on(fd: &OwnedFd, file_systems: &[u32]) -> bool {
    fs::fstatfs(fd).is_ok_and(|s| file_systems.contains(&(s.f_type as u32)))
}

fn retry<T>(mut call: impl FnMut() -> Result<T, Errno>) -> Result<T, Errno> {
    loop {
        match call() {
            Err(Errno::INTR) => {}
            r => return r,
        }
    }
}

/// Whether direct I/O on this file works with buffers and offsets aligned to [`ALIGN`]. Kernels before 6.1 do not
/// report this; there, a successful open with O_DIRECT is taken as sufficient.
fn supports_direct_io(fd: &OwnedFd) -> bool {
    match fs::statx(fd, "", AtFlags::EMPTY_PATH, fs::StatxFlags::DIOALIGN) {
        Ok(s) if s.stx_mask & fs::StatxFlags::DIOALIGN.bits() != 0 => {
            let fits = |align: u32| align != 0 && align as usize <= ALIGN;
            fits(s.stx_dio_mem_align) && fits(s.stx_dio_offset_align)
        }
        _ => true,
    }
}

impl RealDirectory {
    /// Opens an existing directory and removes files left by interrupted creations. The caller must hold its
    /// [`crate::lock::DirectoryLock`].
    ///
    /// If `direct` is set, files use O_DIRECT where the file system supports it. File creation leaves `reserve` bytes
    /// free.
    pub fn open(path: &Path, direct: bool, reserve: u64) -> Result<RealDirectory, DiskError> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let fd = retry(|| fs::openat(fs::CWD, path, flags, Mode::empty()))
            .map_err(|e| os_error("open directory", path, e))?;
        let me = RealDirectory(Arc::new(Shared {
            path: path.into(),
            fd,
            direct,
            reserve,
            table: Mutex::new(Table::default()),
        }));
        for (name, _) in me.entries()? {
            if name.ends_with(TEMP_SUFFIX) {
                me.unlink(&name)?;
            }
        }
        Ok(me)
    }
    pub fn path(&self) -> &Path {
        &self.0.path
    }
    /// Whether `file` bypasses the page cache. False for an unknown file.
    pub fn is_direct(&self, file: FileId) -> bool {
        self.get(file).is_ok_and(|f| f.direct)
    }

    /// Checks that the path of each open file still refers to that file, and that its size is unchanged.
    ///
    /// Descriptors keep working after a file is deleted, replaced or lazily unmounted, but anything written to them is
    /// lost at the next start. A file that this process is removing fails the check briefly.
    pub fn check_files(&self) -> Result<(), DiskError> {
        let files: Vec<Arc<OpenFile>> = self.table().files.iter().flatten().cloned().collect();
        for file in files {
            let open = fs::fstat(&file.fd).map_err(|e| os_error("stat", &file.path, e))?;
            let least = file.size();
            let is_expected = |size: u64| (least..=file.size_limit.load(Ordering::Acquire)).contains(&size);
            let what = match retry(|| fs::stat(&file.path)) {
                Err(Errno::NOENT | Errno::NOTDIR) => "was deleted, moved or unmounted",
                Err(Errno::NOMEM) => continue,
                Err(e) => return Err(os_error("stat", &file.path, e)),
                Ok(named) if (named.st_dev, named.st_ino) != (open.st_dev, open.st_ino) => "was replaced",
                Ok(named) if !u64::try_from(named.st_size).is_ok_and(is_expected) => "was truncated or extended",
                Ok(_) => continue,
            };
            let detail = format!("`{}` {what} while the server was running", file.path.display());
            return Err(DiskError { kind: DiskErrorKind::Missing, detail });
        }
        Ok(())
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.table.lock().expect("the open file table lock is poisoned")
    }
    /// Looks up an open file.
    pub(crate) fn get(&self, file: FileId) -> Result<Arc<OpenFile>, DiskError> {
        self.table().files.get(file.0 as usize).cloned().flatten().ok_or_else(|| {
            custom_error(
                DiskErrorKind::Missing,
                "use",
                &self.0.path,
                &format!("file {} is not open in this directory", file.0),
            )
        })
    }
    fn insert(&self, name: &str, file: OpenFile) -> FileId {
        let mut t = self.table();
        if let Some(id) = t.names.get(name) {
            return *id;
        }
        let id = FileId(u32::try_from(t.files.len()).expect("a process opens fewer than 2^32 files"));
        t.files.push(Some(Arc::new(file)));
        t.names.insert(name.into(), id);
        id
    }

    fn entries(&self) -> Result<Vec<(String, u64)>, DiskError> {
        let error = |e: std::io::Error| {
            os_error("list directory", &self.0.path, e.raw_os_error().map_or(Errno::IO, Errno::from_raw_os_error))
        };
        let mut v = Vec::new();
        for entry in std::fs::read_dir(&self.0.path).map_err(error)? {
            let entry = entry.map_err(error)?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            let meta = match entry.metadata() {
                Ok(meta) => meta,
                // A disk thread removed the file after the directory was read.
                Err(e) if e.kind() == std::io::ErrorKind::NotFound => continue,
                Err(e) => return Err(error(e)),
            };
            if meta.is_file() {
                v.push((name, meta.len()));
            }
        }
        v.sort();
        Ok(v)
    }

    fn validate_name(&self, what: &str, name: &str) -> Result<PathBuf, DiskError> {
        let reserved = name == LOCK_NAME || name.ends_with(TEMP_SUFFIX) || name == "." || name == "..";
        if name.is_empty() || name.contains(['/', '\0']) || reserved {
            let why = format!("invalid store file name `{name}`");
            return Err(custom_error(DiskErrorKind::Denied, what, &self.0.path, &why));
        }
        Ok(self.0.path.join(name))
    }

    fn open_fd(&self, name: &str, path: &Path) -> Result<(OwnedFd, bool), DiskError> {
        let flags = OFlags::RDWR | OFlags::CLOEXEC;
        if self.0.direct {
            match retry(|| fs::openat(&self.0.fd, name, flags | OFlags::DIRECT, Mode::empty())) {
                Ok(fd) if supports_direct_io(&fd) => return Ok((fd, true)),
                Ok(_) | Err(Errno::INVAL) => {}
                Err(e) => return Err(os_error("open", path, e)),
            }
        }
        let fd = retry(|| fs::openat(&self.0.fd, name, flags, Mode::empty())).map_err(|e| os_error("open", path, e))?;
        Ok((fd, false))
    }

    fn sync_directory(&self) -> Result<(), DiskError> {
        record_step("fsync directory");
        retry(|| fs::fsync(&self.0.fd)).map_err(|e| os_error("flush directory", &self.0.path, e))
    }
    fn unlink(&self, name: &str) -> Result<(), DiskError> {
        record_step("unlink");
        retry(|| fs::unlinkat(&self.0.fd, name, AtFlags::empty()))
            .map_err(|e| os_error("remove", &self.0.path.join(name), e))
    }

    /// Durably creates `name` with `size` zero bytes, blocking. Used by [`Directory::create`] and by the disk threads.
    pub(crate) fn create_file(&self, name: &str, size: u64, zeros: ZeroFill) -> Result<FileId, DiskError> {
        let path = self.validate_name("create", name)?;
        let exists = || custom_error(DiskErrorKind::Denied, "create", &path, "file exists");
        if fs::statat(&self.0.fd, name, AtFlags::SYMLINK_NOFOLLOW).is_ok() {
            return Err(exists());
        }
        self.check_reserve(&path, size)?;
        let temp_name = format!("{name}{TEMP_SUFFIX}");
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let plain = retry(|| fs::openat(&self.0.fd, temp_name.as_str(), flags, Mode::RUSR | Mode::WUSR))
            .map_err(|e| os_error("create", &path, e))?;
        crate::cow::disable(&plain);
        let made = self.fill_new_file(&plain, &temp_name, &path, size, zeros).and_then(|()| {
            // Open before renaming, so that a file that cannot be opened never gets its final name.
            let opened = self.open_fd(&temp_name, &path)?;
            record_step("rename");
            match fs::renameat_with(&self.0.fd, temp_name.as_str(), &self.0.fd, name, RenameFlags::NOREPLACE) {
                Ok(()) => Ok(()),
                // If the file system lacks the flag, rely on the existence check above and on the directory lock.
                Err(Errno::INVAL | Errno::NOSYS) => fs::renameat(&self.0.fd, temp_name.as_str(), &self.0.fd, name)
                    .map_err(|e| os_error("create", &path, e)),
                Err(Errno::EXIST) => Err(exists()),
                Err(e) => Err(os_error("create", &path, e)),
            }
            .map(|()| opened)
        });
        let (fd, direct) = made.inspect_err(|_| {
            // Best effort: a leftover is removed the next time the directory is opened.
            let _ = self.unlink(&temp_name);
        })?;
        self.sync_directory()?;
        Ok(self.insert(name, OpenFile::new(path, fd, direct, size)))
    }

    /// Fails if a file of `size` bytes would use the reserved space. A Raft log on the same disk may need that space,
    /// and the whole cluster stops if the log cannot grow.
    fn check_reserve(&self, path: &Path, size: u64) -> Result<(), DiskError> {
        let reserve = self.0.reserve;
        if reserve == 0 || size == 0 {
            return Ok(());
        }
        let disk = retry(|| fs::fstatvfs(&self.0.fd)).map_err(|e| os_error("query the free space for", path, e))?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        if free < size.saturating_add(reserve) {
            let why = format!(
                "{free} bytes are free and {reserve} are reserved for other uses; free space on that file system"
            );
            return Err(custom_error(DiskErrorKind::Full, "create", path, &why));
        }
        Ok(())
    }

    /// Allocates a range for the disk threads, unless that would use the reserved space.
    pub(crate) fn allocate_range(&self, file: &OpenFile, offset: u64, len: u64) -> Result<(), DiskError> {
        self.check_reserve(&file.path, len)?;
        file.allocate(offset, len)
    }

    fn fill_new_file(
        &self,
        plain: &OwnedFd,
        temp_name: &str,
        path: &Path,
        size: u64,
        zeros: ZeroFill,
    ) -> Result<(), DiskError> {
        let error = |e| os_error("create", path, e);
        if size > 0 {
            let mut size = size;
            record_step("fallocate");
            match retry(|| fs::fallocate(plain, FallocateFlags::empty(), 0, size)) {
                Ok(()) if zeros == ZeroFill::Allocated => return retry(|| fs::fsync(plain)).map_err(error),
                Ok(()) if quick_setup::is_enabled() => size = size.min(QUICK_FILL_SIZE),
                Ok(()) => {}
                // Writing the zeros below also allocates the blocks, though less contiguously.
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => fs::ftruncate(plain, size).map_err(error)?,
                Err(e) => return Err(error(e)),
            }
            let (fd, _) = self.open_fd(temp_name, path)?;
            let zeros = AlignedBuf::zeroed(WRITE_SIZE);
            let whole = size - size % ALIGN as u64;
            record_step("zeros");
            let mut at = 0;
            while at < size {
                let (to, end) = if at < whole { (&fd, whole) } else { (plain, size) };
                let n = (end - at).min(WRITE_SIZE as u64) as usize;
                at += retry(|| pwrite(to, &zeros[..n], at)).map_err(error)? as u64;
            }
        }
        record_step("fsync file");
        retry(|| fs::fsync(plain)).map_err(error)
    }

    /// Removes `name` durably, blocking.
    pub(crate) fn remove_file(&self, name: &str) -> Result<(), DiskError> {
        self.validate_name("remove", name)?;
        self.unlink(name)?;
        let open = {
            let mut t = self.table();
            t.names.remove(name).and_then(|id| t.files[id.0 as usize].take())
        };
        // The last close frees the blocks and can be slow, so it happens outside the table lock.
        drop(open);
        self.sync_directory()
    }
}

impl Directory for RealDirectory {
    fn list(&mut self) -> Result<Vec<(String, u64)>, DiskError> {
        let mut v = self.entries()?;
        v.retain(|(name, _)| name != LOCK_NAME && !name.ends_with(TEMP_SUFFIX));
        Ok(v)
    }
    fn create(&mut self, name: &str, size: u64) -> Result<FileId, DiskError> {
        self.create_file(name, size, ZeroFill::Written)
    }
    fn open(&mut self, name: &str) -> Result<FileId, DiskError> {
        let path = self.validate_name("open", name)?;
        if let Some(id) = self.table().names.get(name) {
            return Ok(*id);
        }
        let (fd, direct) = self.open_fd(name, &path)?;
        let stat = fs::fstat(&fd).map_err(|e| os_error("open", &path, e))?;
        let size = u64::try_from(stat.st_size).unwrap_or(0);
        Ok(self.insert(name, OpenFile::new(path, fd, direct, size)))
    }
    fn size(&mut self, file: FileId) -> Result<u64, DiskError> {
        Ok(self.get(file)?.size())
    }
    fn read(&mut self, file: FileId, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        self.get(file)?.read_at(offset, len)
    }
    fn write(&mut self, file: FileId, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        let file = self.get(file)?;
        file.check_blocks("write", offset, data.len() as u64)?;
        for (i, part) in data.chunks(WRITE_SIZE).enumerate() {
            // A write must own its buffers, so this copies. That is acceptable because opening a store is not a hot
            // path.
            file.write_at(offset + (i * WRITE_SIZE) as u64, vec![AlignedBuf::from_slice(part).freeze()], false)?;
        }
        Ok(())
    }
    fn write_durably(&mut self, file: FileId, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.get(file)?.write_at(offset, vec![AlignedBuf::from_slice(data).freeze()], true)
    }
    fn flush(&mut self, file: FileId) -> Result<(), DiskError> {
        self.get(file)?.sync()
    }
    /// Recovery may use the reserved space, because the range may have been allocated already.
    fn allocate(&mut self, file: FileId, offset: u64, len: u64) -> Result<(), DiskError> {
        self.get(file)?.allocate(offset, len)
    }
    fn is_allocated(&mut self, file: FileId, offset: u64) -> Result<bool, DiskError> {
        Ok(crate::holes::is_allocated(self.get(file)?.as_fd(), offset))
    }
    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.remove_file(name)
    }
    fn run_all(&mut self, ops: Vec<DiskOp>) -> Vec<DiskDone> {
        crate::batch::run_all(self, ops)
    }
}

/// Records the order of file system calls, so that tests can check the durability sequence.
#[cfg(test)]
pub(crate) mod steps {
    std::thread_local!(pub(crate) static RECORDED: std::cell::RefCell<Vec<&'static str>> = const { std::cell::RefCell::new(Vec::new()) });
}
#[cfg(test)]
fn record_step(name: &'static str) {
    steps::RECORDED.with_borrow_mut(|v| v.push(name));
}
#[cfg(not(test))]
fn record_step(_: &'static str) {}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    fn take_steps() -> Vec<&'static str> {
        steps::RECORDED.take()
    }

    #[test]
    fn creation_and_removal_sync_in_the_right_order() {
        // Use the test binary's directory, because the temporary directory is often not on a real disk.
        let exe = std::env::current_exe().unwrap();
        let path = exe.parent().unwrap().join(format!("directory-{}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        for direct in [true, false] {
            let mut f = RealDirectory::open(&path, direct, 0).unwrap();
            take_steps();
            // The size is not block-aligned, so the tail cannot be written with direct I/O.
            let size = (3 << 20) + 4096 + 100;
            let id = f.create("a", size).unwrap();
            assert_eq!(take_steps(), ["fallocate", "zeros", "fsync file", "rename", "fsync directory"]);
            assert_eq!(f.is_direct(id), direct);
            let meta = std::fs::metadata(path.join("a")).unwrap();
            assert_eq!(meta.len(), size);
            assert!(meta.blocks() * 512 >= size, "the blocks must be allocated");
            assert!(f.read(id, 0, size as usize).unwrap().iter().all(|b| *b == 0));
            f.remove("a").unwrap();
            assert_eq!(take_steps(), ["unlink", "fsync directory"]);
        }
        std::fs::remove_dir_all(&path).unwrap();
    }

    #[test]
    fn unaligned_buffers_can_be_written() {
        let exe = std::env::current_exe().unwrap();
        let path = exe.parent().unwrap().join(format!("unaligned-{}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        let mut f = RealDirectory::open(&path, true, 0).unwrap();
        let id = f.create("a", 4 << 20).unwrap();
        let data: Vec<u8> = (0..(3 << 20) + 1).map(|i| (i % 253) as u8).collect();
        f.write(id, 8192, &data[1..]).unwrap();
        f.flush(id).unwrap();
        assert!(f.read(id, 8192, 3 << 20).unwrap()[..] == data[1..]);
        assert!(f.write(id, 8192, &data[..100]).is_err());
        std::fs::remove_dir_all(&path).unwrap();
    }
}
