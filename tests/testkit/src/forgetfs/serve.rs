//! Translates FUSE requests into calls on the [`Tree`].

use super::faults::Io;
use super::tree::{Handle, ROOT, Tree, proc_path};
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags, KernelConfig,
    LockOwner, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty,
    ReplyEntry, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, TimeOrNow,
    WriteFlags,
};
use nix::errno::Errno as Code;
use nix::fcntl::{AtFlags, FallocateFlags, OFlag, fallocate, openat, readlinkat};
use nix::sys::stat::{FileStat, Mode, SFlag, UtimensatFlags, mkdirat, mknodat, utimensat};
use nix::sys::statvfs::fstatvfs;
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, Whence, fchownat, linkat, lseek, symlinkat};
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirEntryExt, FileExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The largest write that the kernel may send in one request, in bytes.
const WRITE_MAX: u32 = 1 << 20;
/// The kernel must cache nothing, or it could serve state that a power cut has discarded.
const CACHE_TTL: Duration = Duration::ZERO;
/// Bypass the page cache and allow concurrent writes.
const OPEN_FLAGS: FopenFlags = FopenFlags::FOPEN_DIRECT_IO.union(FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES);

/// The FUSE interface of a [`Tree`]. It sets the flag when its session has ended.
pub struct Server(pub Arc<Tree>, pub Arc<AtomicBool>);

/// Injects faults. This runs before the power lock is taken, so that a delayed request does not block a power cut.
macro_rules! inject_faults {
    ($self:ident, $io:expr, $reply:ident) => {
        if let Err(e) = $self.0.inject_faults($io) {
            return $reply.error(e.into());
        }
    };
}

macro_rules! respond {
    ($self:ident, $reply:ident, $work:expr, $ok:expr) => {{
        // Hold the power lock during the work but not during the reply, so that a power cut waits only for the work.
        let result: io::Result<_> = $self.0.enter().and_then(|_on| $work);
        match result {
            Ok(value) => $ok($reply, value),
            Err(e) => $reply.error(Errno::from_i32(e.raw_os_error().unwrap_or(Code::EIO as i32))),
        }
    }};
}

impl Drop for Server {
    fn drop(&mut self) {
        self.1.store(true, Ordering::Release);
    }
}

impl Server {
    fn entry(&self, req: &Request, parent: INodeNo, name: &OsStr, owned: bool) -> io::Result<(u64, FileStat)> {
        let (ino, stat) = self.0.look_up(parent.0, name)?;
        if let Some((uid, gid)) = req.uid().zip(req.gid())
            && owned
            && (uid, gid) != (stat.st_uid, stat.st_gid)
        {
            let (fd, _) = self.0.node(ino)?;
            chown(&fd, Some(uid), Some(gid))?;
            return Ok((ino, self.0.stat(ino)?));
        }
        Ok((ino, stat))
    }
    fn make(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        how: impl FnOnce(&OwnedFd) -> nix::Result<()>,
    ) -> io::Result<(u64, FileStat)> {
        let at = self.0.entry_path(parent.0, name)?;
        self.0.make(&at, |at| Ok(how(&at.dir)?))?;
        self.entry(req, parent, name, true)
    }
    fn create(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        flags: i32,
    ) -> io::Result<(u64, FileStat, u64)> {
        let at = self.0.entry_path(parent.0, name)?;
        let make = OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_RDWR | OFlag::O_CLOEXEC;
        let made = self.0.make(&at, |at| {
            openat(&at.dir, name, make, Mode::from_bits_truncate(mode))?;
            Ok(())
        });
        let mine = match made {
            Ok(()) => true,
            Err(e) if e.raw_os_error() == Some(Code::EEXIST as i32) && flags & OFlag::O_EXCL.bits() == 0 => false,
            Err(e) => return Err(e),
        };
        let (ino, stat) = self.entry(req, parent, name, mine)?;
        let file = self.0.open_file(ino, true)?;
        Ok((ino, stat, self.add_handle(file, ino, flags)?))
    }
    fn add_handle(&self, file: File, ino: u64, flags: i32) -> io::Result<u64> {
        let (_, key) = self.0.node(ino)?;
        // O_SYNC includes the O_DSYNC bit, so this covers both.
        let sync = flags & OFlag::O_DSYNC.bits() != 0;
        Ok(self.0.add_handle(Handle { file, key, sync }))
    }
    #[allow(clippy::too_many_arguments)]
    fn set_attributes(
        &self,
        ino: u64,
        mode: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
    ) -> io::Result<FileStat> {
        let (fd, key) = self.0.node(ino)?;
        if let Some(len) = size {
            self.0.set_len(key, &self.0.open_file(ino, true)?, len)?;
        }
        if uid.is_some() || gid.is_some() {
            chown(&fd, uid, gid)?;
        }
        if let Some(mode) = mode {
            std::fs::set_permissions(proc_path(&fd), Permissions::from_mode(mode & 0o7777))?;
        }
        if atime.is_some() || mtime.is_some() {
            let (a, m) = (time_spec(atime), time_spec(mtime));
            utimensat(&*fd, &proc_path(&fd), &a, &m, UtimensatFlags::FollowSymlink)?;
        }
        self.0.stat(ino)
    }
}

impl Filesystem for Server {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // These settings are optimizations, so it does not matter if the kernel lacks them.
        let _ = config.set_max_write(WRITE_MAX);
        let _ = config.add_capabilities(InitFlags::FUSE_ASYNC_DIO);
        let _ = config.add_capabilities(InitFlags::FUSE_PARALLEL_DIROPS);
        Ok(())
    }
    fn lookup(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        respond!(self, reply, self.entry(req, parent, name, false), send_entry)
    }
    fn forget(&self, _: &Request, ino: INodeNo, nlookup: u64) {
        self.0.forget_node(ino.0, nlookup);
    }
    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        respond!(self, reply, self.0.stat(ino.0), |r: ReplyAttr, s| r.attr(&CACHE_TTL, &attr(ino.0, &s)))
    }
    fn setattr(&self, _: &Request, ino: INodeNo, changes: SetAttr, _: Option<FileHandle>, _: bool, reply: ReplyAttr) {
        let SetAttr { mode, uid, gid, size, atime, mtime, .. } = changes;
        let mode = mode.map(|mode| mode.bits().into());
        respond!(self, reply, self.set_attributes(ino.0, mode, uid, gid, size, atime, mtime), |r: ReplyAttr, s| {
            r.attr(&CACHE_TTL, &attr(ino.0, &s))
        })
    }
    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        let work = || Ok(readlinkat(&self.0.node(ino.0)?.0, "")?);
        respond!(self, reply, work(), |r: ReplyData, target: std::ffi::OsString| r.data(target.as_bytes()))
    }
    fn mknod(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: fuser::Mode,
        _: fuser::Mode,
        rdev: u32,
        _: Owner,
        _: &[SecurityContext],
        reply: ReplyEntry,
    ) {
        let kind = match kind {
            FileType::NamedPipe => SFlag::S_IFIFO,
            FileType::CharDevice => SFlag::S_IFCHR,
            FileType::BlockDevice => SFlag::S_IFBLK,
            FileType::Directory => SFlag::S_IFDIR,
            FileType::RegularFile => SFlag::S_IFREG,
            FileType::Symlink => SFlag::S_IFLNK,
            FileType::Socket => SFlag::S_IFSOCK,
        };
        let perm = Mode::from_bits_truncate(mode.bits().into());
        respond!(
            self,
            reply,
            self.make(req, parent, name, |dir| mknodat(dir, name, kind, perm, u64::from(rdev))),
            send_entry
        )
    }
    fn mkdir(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: fuser::Mode,
        _: fuser::Mode,
        _: Owner,
        _: &[SecurityContext],
        reply: ReplyEntry,
    ) {
        let perm = Mode::from_bits_truncate(mode.bits().into());
        respond!(self, reply, self.make(req, parent, name, |dir| mkdirat(dir, name, perm)), send_entry)
    }
    fn symlink(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _: Owner,
        _: &[SecurityContext],
        reply: ReplyEntry,
    ) {
        respond!(self, reply, self.make(req, parent, name, |dir| symlinkat(target, dir, name)), send_entry)
    }
    fn link(&self, req: &Request, ino: INodeNo, newparent: INodeNo, newname: &OsStr, reply: ReplyEntry) {
        let work = || {
            let at = self.0.entry_path(newparent.0, newname)?;
            let (fd, _) = self.0.node(ino.0)?;
            self.0.make(&at, |at| Ok(linkat(&*fd, "", &*at.dir, newname, AtFlags::AT_EMPTY_PATH)?))?;
            self.entry(req, newparent, newname, false)
        };
        respond!(self, reply, work(), send_entry)
    }
    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        respond!(self, reply, self.0.entry_path(parent.0, name).and_then(|at| self.0.remove(at)), send_ok)
    }
    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        respond!(self, reply, self.0.entry_path(parent.0, name).and_then(|at| self.0.remove(at)), send_ok)
    }
    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let work = || {
            let (from, to) = (self.0.entry_path(parent.0, name)?, self.0.entry_path(newparent.0, newname)?);
            if flags.contains(RenameFlags::RENAME_EXCHANGE) {
                self.0.exchange(from, to)
            } else {
                self.0.rename(from, to, !flags.contains(RenameFlags::RENAME_NOREPLACE))
            }
        };
        respond!(self, reply, work(), send_ok)
    }
    fn open(&self, _: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let write = flags.0 & OFlag::O_ACCMODE.bits() != OFlag::O_RDONLY.bits();
        let work = || self.0.open_file(ino.0, write).and_then(|f| self.add_handle(f, ino.0, flags.0));
        respond!(self, reply, work(), |r: ReplyOpen, fh| r.opened(FileHandle(fh), OPEN_FLAGS))
    }
    fn create(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: fuser::Mode,
        _: fuser::Mode,
        flags: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext],
        reply: ReplyCreate,
    ) {
        let (mode, flags) = (mode.bits().into(), flags.0);
        respond!(self, reply, Server::create(self, req, parent, name, mode, flags), |r: ReplyCreate, (ino, s, fh)| {
            r.created(&CACHE_TTL, &attr(ino, &s), Generation(0), FileHandle(fh), OPEN_FLAGS)
        })
    }
    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        inject_faults!(self, Io::Read, reply);
        let work = || {
            let h = self.0.handle(fh.0)?;
            let mut buf = vec![0; size as usize];
            let mut have = 0;
            while have < buf.len() {
                match h.file.read_at(&mut buf[have..], offset + have as u64)? {
                    0 => break,
                    n => have += n,
                }
            }
            buf.truncate(have);
            Ok(buf)
        };
        respond!(self, reply, work(), |r: ReplyData, buf: Vec<u8>| r.data(&buf))
    }
    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        inject_faults!(self, Io::Write, reply);
        let work = || self.0.handle(fh.0).and_then(|h| self.0.write(&h, offset, data));
        respond!(self, reply, work(), |r: ReplyWrite, ()| r.written(data.len() as u32))
    }
    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // Closing a file makes nothing durable.
        respond!(self, reply, Ok(()), send_ok)
    }
    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.0.drop_handle(fh.0);
        reply.ok();
    }
    fn fsync(&self, _: &Request, _: INodeNo, fh: FileHandle, _: bool, reply: ReplyEmpty) {
        inject_faults!(self, Io::Flush, reply);
        if self.0.faults.get().drops_flushes {
            return reply.ok();
        }
        respond!(self, reply, self.0.handle(fh.0).and_then(|h| self.0.sync_file(h.key)), send_ok)
    }
    fn opendir(&self, _: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        respond!(self, reply, self.0.add_listing(ino.0), |r: ReplyOpen, fh| {
            r.opened(FileHandle(fh), FopenFlags::empty())
        })
    }
    fn readdir(&self, _: &Request, ino: INodeNo, fh: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let list = match self.0.enter().and_then(|_on| self.0.listing(fh.0)) {
            Ok(list) => list,
            Err(e) => return reply.error(e.into()),
        };
        let own = [(".", ino.0), ("..", ROOT)];
        let dots = own.iter().map(|(name, ino)| (*ino, FileType::Directory, OsStr::new(name).to_os_string()));
        let rest = list.iter().map(|e| {
            let kind = e.file_type().ok().and_then(FileType::from_std).unwrap_or(FileType::RegularFile);
            (e.ino(), kind, e.file_name())
        });
        for (i, (ino, kind, name)) in dots.chain(rest).enumerate().skip(offset as usize) {
            if reply.add(INodeNo(ino), i as u64 + 1, kind, name) {
                break;
            }
        }
        reply.ok()
    }
    fn releasedir(&self, _: &Request, _: INodeNo, fh: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.0.drop_listing(fh.0);
        reply.ok();
    }
    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        respond!(self, reply, self.0.sync_dir(ino.0), send_ok)
    }
    fn statfs(&self, _: &Request, ino: INodeNo, reply: ReplyStatfs) {
        let work = || Ok(fstatvfs(&*self.0.node(ino.0)?.0)?);
        respond!(self, reply, work(), |r: ReplyStatfs, s: nix::sys::statvfs::Statvfs| {
            let (size, name, fragment) = (s.block_size() as u32, s.name_max() as u32, s.fragment_size() as u32);
            r.statfs(s.blocks(), s.blocks_free(), s.blocks_available(), s.files(), s.files_free(), size, name, fragment)
        })
    }
    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let work = || {
            let h = self.0.handle(fh.0)?;
            let how = FallocateFlags::from_bits(mode.bits()).ok_or(Code::EOPNOTSUPP)?;
            let zeroing = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_ZERO_RANGE;
            if (how - zeroing - FallocateFlags::FALLOC_FL_KEEP_SIZE).bits() != 0 {
                // Collapsing or inserting a range cannot be undone.
                return Err(Code::EOPNOTSUPP.into());
            }
            let (at, len) = (off_t(offset)?, off_t(length)?);
            let touched = if how.intersects(zeroing) { length } else { 0 };
            self.0.alter(&h, offset, touched, |f| Ok(fallocate(f, how, at, len)?))
        };
        respond!(self, reply, work(), send_ok)
    }
    fn lseek(&self, _: &Request, _: INodeNo, fh: FileHandle, offset: u64, whence: fuser::Whence, reply: ReplyLseek) {
        let work = || {
            let h = self.0.handle(fh.0)?;
            let whence = match whence {
                fuser::Whence::Data => Whence::SeekData,
                fuser::Whence::Hole => Whence::SeekHole,
            };
            // Moving the descriptor's offset is harmless, because all reads and writes are positional.
            Ok(lseek(&h.file, off_t(offset)?, whence)?.cast_unsigned())
        };
        respond!(self, reply, work(), |r: ReplyLseek, at| r.offset(at))
    }
}

fn send_ok(reply: ReplyEmpty, (): ()) {
    reply.ok();
}
fn send_entry(reply: ReplyEntry, (ino, stat): (u64, FileStat)) {
    reply.entry(&CACHE_TTL, &attr(ino, &stat), Generation(0));
}
fn off_t(n: u64) -> io::Result<i64> {
    i64::try_from(n).map_err(|_| Code::EFBIG.into())
}
fn chown(fd: &OwnedFd, uid: Option<u32>, gid: Option<u32>) -> nix::Result<()> {
    fchownat(fd, "", uid.map(Uid::from_raw), gid.map(Gid::from_raw), AtFlags::AT_EMPTY_PATH)
}
fn time_spec(t: Option<TimeOrNow>) -> TimeSpec {
    match t {
        None => TimeSpec::UTIME_OMIT,
        Some(TimeOrNow::Now) => TimeSpec::UTIME_NOW,
        Some(TimeOrNow::SpecificTime(t)) => match t.duration_since(UNIX_EPOCH) {
            Ok(d) => TimeSpec::from_duration(d),
            Err(e) => {
                let d = e.duration();
                TimeSpec::new(-(d.as_secs() as i64) - 1, 1_000_000_000 - i64::from(d.subsec_nanos()))
            }
        },
    }
}
fn time(secs: i64, nanos: i64) -> SystemTime {
    let nanos = Duration::from_nanos(nanos.unsigned_abs());
    let whole = Duration::from_secs(secs.unsigned_abs());
    (if secs < 0 { UNIX_EPOCH - whole } else { UNIX_EPOCH + whole }) + nanos
}
fn attr(ino: u64, s: &FileStat) -> FileAttr {
    let kind = match SFlag::from_bits_truncate(s.st_mode & SFlag::S_IFMT.bits()) {
        SFlag::S_IFDIR => FileType::Directory,
        SFlag::S_IFLNK => FileType::Symlink,
        SFlag::S_IFBLK => FileType::BlockDevice,
        SFlag::S_IFCHR => FileType::CharDevice,
        SFlag::S_IFIFO => FileType::NamedPipe,
        SFlag::S_IFSOCK => FileType::Socket,
        _ => FileType::RegularFile,
    };
    let ctime = time(s.st_ctime, s.st_ctime_nsec);
    FileAttr {
        ino: INodeNo(ino),
        size: s.st_size.unsigned_abs(),
        blocks: s.st_blocks.unsigned_abs(),
        atime: time(s.st_atime, s.st_atime_nsec),
        mtime: time(s.st_mtime, s.st_mtime_nsec),
        ctime,
        crtime: ctime,
        kind,
        perm: (s.st_mode & 0o7777) as u16,
        nlink: s.st_nlink as u32,
        uid: s.st_uid,
        gid: s.st_gid,
        rdev: s.st_rdev as u32,
        blksize: s.st_blksize as u32,
        flags: 0,
    }
}
