//! The state of a forgetfs: open files, unsynced changes and power.

use super::faults::{FaultInjector, Io};
use super::namespace::{EntryPath, Key, NamespaceLog};
use super::undo::{Loss, LossStats, Unsynced};
use crate::rng::Rng;
use nix::fcntl::{AtFlags, OFlag, open, openat};
use nix::sys::stat::{FileStat, Mode, SFlag, fstatat};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{DirEntry, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};

/// A hidden directory at the top of the backing directory that holds entries whose removal is not yet durable.
pub const TRASH_DIR: &str = ".forgetfs-attic";
/// The root's inode number, which FUSE fixes.
pub const ROOT: u64 = 1;
/// Once this many files are tracked, those without unsynced changes are closed.
const CLOSE_CLEAN_THRESHOLD: usize = 256;
/// The maximum number of files with unsynced changes. Each uses a descriptor.
const FILES_MAX: usize = 4096;

/// What a power cut discarded and kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PowerCutReport {
    /// The effect on file contents and lengths.
    pub data: LossStats,
    /// The number of unsynced directory changes that survived.
    pub names_kept: u64,
    /// The number of unsynced directory changes that were undone.
    pub names_lost: u64,
}

/// An inode that the kernel holds a reference to.
pub struct Node {
    /// An `O_PATH` descriptor.
    pub fd: Arc<OwnedFd>,
    /// The file's identity in the backing file system.
    pub key: Key,
    lookups: u64,
}

/// An open file.
pub struct Handle {
    /// The backing file, opened read-only or read-write.
    pub file: File,
    pub key: Key,
    /// Whether every write is synced (`O_SYNC` or `O_DSYNC`).
    pub sync: bool,
}

#[derive(Default)]
struct Open {
    nodes: BTreeMap<u64, Node>,
    by_key: BTreeMap<Key, u64>,
    handles: BTreeMap<u64, Arc<Handle>>,
    listings: BTreeMap<u64, Arc<Vec<DirEntry>>>,
    next: u64,
}

/// Whether the power is on, and the number of power cuts so far.
pub struct Power {
    on: bool,
    cuts: u64,
}

/// State behind the mount.
pub struct Tree {
    backing: PathBuf,
    seed: u64,
    loss: Loss,
    memory: usize,
    rng: Rng,
    open: Mutex<Open>,
    /// Files with unsynced changes, each with its position in the order of first modification. The position seeds the
    /// file's losses, because inode numbers differ between runs.
    files: Mutex<BTreeMap<Key, (u64, Arc<Mutex<Unsynced>>)>>,
    changed: AtomicU64,
    names: Mutex<NamespaceLog>,
    memory_used: AtomicUsize,
    power: RwLock<Power>,
    pub(super) faults: FaultInjector,
}

fn lock<T>(m: &Mutex<T>) -> MutexGuard<'_, T> {
    // Ignore poisoning, so that one panicking request does not make all later ones panic.
    m.lock().unwrap_or_else(PoisonError::into_inner)
}
fn key_of(s: &FileStat) -> Key {
    (s.st_dev, s.st_ino)
}
fn errno(code: i32) -> io::Error {
    io::Error::from_raw_os_error(code)
}
const EBADF: i32 = nix::errno::Errno::EBADF as i32;
const EIO: i32 = nix::errno::Errno::EIO as i32;
const ENOENT: i32 = nix::errno::Errno::ENOENT as i32;
const ENOTEMPTY: i32 = nix::errno::Errno::ENOTEMPTY as i32;
const ESTALE: i32 = nix::errno::Errno::ESTALE as i32;

impl Tree {
    /// Serves `backing`. `memory` limits the previous block contents held, in bytes.
    pub fn new(backing: &Path, seed: u64, loss: Loss, memory: usize) -> io::Result<Tree> {
        let trash = backing.join(TRASH_DIR);
        if trash.exists() {
            // A killed run left this behind. It contains only removed entries.
            std::fs::remove_dir_all(&trash)?;
        }
        std::fs::create_dir(&trash)?;
        let dir = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let root = open(backing, dir, Mode::empty())?;
        let key = key_of(&fstatat(&root, "", AtFlags::AT_EMPTY_PATH)?);
        let mut known = Open { next: ROOT + 1, ..Open::default() };
        known.nodes.insert(ROOT, Node { fd: Arc::new(root), key, lookups: 1 });
        known.by_key.insert(key, ROOT);
        Ok(Tree {
            backing: backing.to_path_buf(),
            seed,
            loss,
            memory,
            rng: Rng::from_parts(&[seed]),
            open: Mutex::new(known),
            files: Mutex::default(),
            changed: AtomicU64::new(0),
            names: Mutex::new(NamespaceLog::new(open(&trash, dir, Mode::empty())?)),
            memory_used: AtomicUsize::new(0),
            power: RwLock::new(Power { on: true, cuts: 0 }),
            faults: FaultInjector::default(),
        })
    }

    /// Returns a guard to hold while serving a request. Fails with EIO while the power is off.
    pub fn enter(&self) -> io::Result<RwLockReadGuard<'_, Power>> {
        let power = self.power.read().unwrap_or_else(PoisonError::into_inner);
        if power.on { Ok(power) } else { Err(errno(EIO)) }
    }
    /// Applies the injected faults to a request before it is served.
    pub(super) fn inject_faults(&self, io: Io) -> io::Result<()> {
        self.faults.inject(io, &self.rng)
    }
    /// Waits for requests in flight, discards unsynced changes, and fails later requests with EIO. Open handles stay
    /// invalid permanently, because a real power cut would kill their processes.
    pub fn power_cut(&self) -> io::Result<PowerCutReport> {
        let mut power = self.power.write().unwrap_or_else(PoisonError::into_inner);
        power.on = false;
        let cut = power.cuts;
        power.cuts += 1;
        {
            let mut open = lock(&self.open);
            open.handles.clear();
            open.listings.clear();
        }
        let mut report = PowerCutReport::default();
        // The same seed and the same sequence of changes produce the same losses.
        for (nth, file) in std::mem::take(&mut *lock(&self.files)).into_values() {
            report.data += lock(&file).power_cut(&Rng::from_parts(&[self.seed, cut, nth]))?;
        }
        self.memory_used.store(0, Ordering::Relaxed);
        let rng = Rng::from_parts(&[self.seed, cut, u64::MAX]);
        (report.names_kept, report.names_lost) = lock(&self.names).power_cut(self.loss, &rng)?;
        Ok(report)
    }
    /// Restores power. Returns the inodes that the kernel knows, whose caches the caller must invalidate.
    pub fn power_on(&self) -> Vec<u64> {
        self.power.write().unwrap_or_else(PoisonError::into_inner).on = true;
        lock(&self.open).nodes.keys().copied().collect()
    }
    /// Shuts down cleanly: makes all changes durable and removes the trash directory.
    pub fn finish(&self) -> io::Result<()> {
        lock(&self.names).sync_all()?;
        std::fs::remove_dir_all(self.backing.join(TRASH_DIR))
    }
    /// Returns the memory used for previous block contents, in bytes.
    pub fn memory_used(&self) -> usize {
        self.memory_used.load(Ordering::Relaxed)
    }

    /// Returns the descriptor and identity of an inode.
    pub fn node(&self, ino: u64) -> io::Result<(Arc<OwnedFd>, Key)> {
        let open = lock(&self.open);
        let n = open.nodes.get(&ino).ok_or_else(|| errno(ESTALE))?;
        Ok((n.fd.clone(), n.key))
    }
    /// Returns the attributes of an inode.
    pub fn stat(&self, ino: u64) -> io::Result<FileStat> {
        Ok(fstatat(&self.node(ino)?.0, "", AtFlags::AT_EMPTY_PATH)?)
    }
    /// Looks up a name and increments the kernel's reference count.
    pub fn look_up(&self, parent: u64, name: &OsStr) -> io::Result<(u64, FileStat)> {
        if parent == ROOT && name == TRASH_DIR {
            return Err(errno(ENOENT));
        }
        let (dir, _) = self.node(parent)?;
        let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let fd = openat(&dir, name, flags, Mode::empty())?;
        let stat = fstatat(&fd, "", AtFlags::AT_EMPTY_PATH)?;
        let key = key_of(&stat);
        let mut open = lock(&self.open);
        let ino = match open.by_key.get(&key) {
            Some(&ino) => ino,
            None => {
                let ino = open.next;
                open.next += 1;
                open.by_key.insert(key, ino);
                open.nodes.insert(ino, Node { fd: Arc::new(fd), key, lookups: 0 });
                ino
            }
        };
        if let Some(n) = open.nodes.get_mut(&ino) {
            n.lookups += 1;
        }
        Ok((ino, stat))
    }
    /// Releases `count` kernel references to an inode.
    pub fn forget_node(&self, ino: u64, count: u64) {
        let mut open = lock(&self.open);
        let Some(n) = open.nodes.get_mut(&ino) else { return };
        n.lookups = n.lookups.saturating_sub(count);
        if n.lookups == 0 && ino != ROOT {
            let key = n.key;
            open.nodes.remove(&ino);
            open.by_key.remove(&key);
        }
    }

    /// Resolves a parent inode and a name to an [`EntryPath`].
    pub fn entry_path(&self, parent: u64, name: &OsStr) -> io::Result<EntryPath> {
        if parent == ROOT && name == TRASH_DIR {
            return Err(errno(ENOENT));
        }
        Ok(EntryPath { dir: self.node(parent)?.0, name: name.to_os_string() })
    }
    /// Runs `make`, which creates the entry `at`, and logs the creation.
    pub fn make(&self, at: &EntryPath, make: impl FnOnce(&EntryPath) -> io::Result<()>) -> io::Result<()> {
        let mut names = lock(&self.names);
        make(at)?;
        let (key, is_dir) = self.identify(at)?;
        names.record_create(at.clone(), key, is_dir)
    }
    /// Removes a directory entry.
    pub fn remove(&self, at: EntryPath) -> io::Result<()> {
        let mut names = lock(&self.names);
        let (key, is_dir) = self.identify(&at)?;
        if is_dir && !self.is_empty(&at)? {
            return Err(errno(ENOTEMPTY));
        }
        names.remove(at, key, is_dir)
    }
    /// Renames an entry. Fails if `to` exists, unless `replace` is set.
    pub fn rename(&self, from: EntryPath, to: EntryPath, replace: bool) -> io::Result<()> {
        let mut names = lock(&self.names);
        let (key, _) = self.identify(&from)?;
        let there = match self.identify(&to) {
            Ok(there) if replace => Some(there),
            Ok(_) => return Err(errno(nix::errno::Errno::EEXIST as i32)),
            Err(e) if e.raw_os_error() == Some(ENOENT) => None,
            Err(e) => return Err(e),
        };
        if there.is_some_and(|(_, is_dir)| is_dir) && !self.is_empty(&to)? {
            return Err(errno(ENOTEMPTY));
        }
        names.rename(from, to, key, there)
    }
    /// Swaps two directory entries.
    pub fn exchange(&self, a: EntryPath, b: EntryPath) -> io::Result<()> {
        let mut names = lock(&self.names);
        let (key, _) = self.identify(&a)?;
        names.exchange(a, b, key)
    }
    /// Handles an fsync of a directory.
    pub fn sync_dir(&self, ino: u64) -> io::Result<()> {
        let (_, key) = self.node(ino)?;
        lock(&self.names).sync_dir(key).map(drop)
    }
    fn identify(&self, at: &EntryPath) -> io::Result<(Key, bool)> {
        let s = fstatat(&at.dir, at.name.as_os_str(), AtFlags::AT_SYMLINK_NOFOLLOW)?;
        Ok((key_of(&s), SFlag::from_bits_truncate(s.st_mode & SFlag::S_IFMT.bits()) == SFlag::S_IFDIR))
    }
    fn is_empty(&self, at: &EntryPath) -> io::Result<bool> {
        let dir = Path::new("/proc/self/fd").join(at.dir.as_raw_fd().to_string());
        Ok(std::fs::read_dir(dir.join(&at.name))?.next().is_none())
    }

    /// Opens an inode. A writable file is also readable, because previous contents are read before they are
    /// overwritten.
    pub fn open_file(&self, ino: u64, write: bool) -> io::Result<File> {
        let (fd, _) = self.node(ino)?;
        File::options().read(true).write(write).open(proc_path(&fd))
    }
    /// Registers an open file.
    pub fn add_handle(&self, handle: Handle) -> u64 {
        let mut open = lock(&self.open);
        open.next += 1;
        let fh = open.next;
        open.handles.insert(fh, Arc::new(handle));
        fh
    }
    /// Returns an open file. Fails with EIO for a handle from before a power cut.
    pub fn handle(&self, fh: u64) -> io::Result<Arc<Handle>> {
        lock(&self.open).handles.get(&fh).cloned().ok_or_else(|| errno(EIO))
    }
    /// Closes an open file.
    pub fn drop_handle(&self, fh: u64) {
        lock(&self.open).handles.remove(&fh);
    }
    /// Takes a snapshot of a directory's entries and returns its handle.
    pub fn add_listing(&self, ino: u64) -> io::Result<u64> {
        let (fd, _) = self.node(ino)?;
        let mut list = std::fs::read_dir(proc_path(&fd))?.collect::<Result<Vec<_>, _>>()?;
        if ino == ROOT {
            list.retain(|e| e.file_name() != TRASH_DIR);
        }
        let mut open = lock(&self.open);
        open.next += 1;
        let fh = open.next;
        open.listings.insert(fh, Arc::new(list));
        Ok(fh)
    }
    /// Returns a directory snapshot.
    pub fn listing(&self, fh: u64) -> io::Result<Arc<Vec<DirEntry>>> {
        lock(&self.open).listings.get(&fh).cloned().ok_or_else(|| errno(EBADF))
    }
    /// Releases a directory snapshot.
    pub fn drop_listing(&self, fh: u64) {
        lock(&self.open).listings.remove(&fh);
    }

    /// Writes through an open file.
    pub fn write(&self, h: &Handle, offset: u64, data: &[u8]) -> io::Result<()> {
        self.change(h.key, &h.file, |u| {
            u.write(offset, data, &self.rng)?;
            if h.sync { u.sync() } else { Ok(()) }
        })?;
        if h.sync { lock(&self.names).sync_file(h.key).map(drop) } else { Ok(()) }
    }
    /// Changes the length of a file.
    pub fn set_len(&self, key: Key, file: &File, len: u64) -> io::Result<()> {
        self.change(key, file, |u| u.set_len(len, &self.rng, self.memory))
    }
    /// Modifies a range with `how`, after saving its previous content.
    pub fn alter(
        &self,
        h: &Handle,
        offset: u64,
        len: u64,
        how: impl FnOnce(&File) -> io::Result<()>,
    ) -> io::Result<()> {
        self.change(h.key, &h.file, |u| u.alter(offset, len, &self.rng, self.memory, how))
    }
    /// Handles an fsync of a file, which makes its content and its latest name durable.
    pub fn sync_file(&self, key: Key) -> io::Result<()> {
        let known = lock(&self.files).get(&key).cloned();
        if let Some((_, file)) = known {
            let mut u = lock(&file);
            let before = u.cost();
            u.sync()?;
            self.memory_used.fetch_sub(before, Ordering::Relaxed);
        }
        lock(&self.names).sync_file(key).map(drop)
    }

    fn change(&self, key: Key, file: &File, how: impl FnOnce(&mut Unsynced) -> io::Result<()>) -> io::Result<()> {
        let entry = self.unsynced(key, file)?;
        let mut u = lock(&entry);
        let before = u.cost();
        let result = how(&mut u);
        // Write back blocks of this file until the total is within the memory limit again.
        let mut held = self.memory_used.load(Ordering::Relaxed).saturating_add(u.cost()).saturating_sub(before);
        while held > self.memory {
            let cost = u.cost();
            if !u.write_back_one(&self.rng) {
                break;
            }
            held = held.saturating_sub(cost.saturating_sub(u.cost()));
        }
        let after = u.cost();
        if after >= before {
            self.memory_used.fetch_add(after - before, Ordering::Relaxed);
        } else {
            self.memory_used.fetch_sub(before - after, Ordering::Relaxed);
        }
        result
    }
    fn unsynced(&self, key: Key, file: &File) -> io::Result<Arc<Mutex<Unsynced>>> {
        let mut files = lock(&self.files);
        if let Some((_, u)) = files.get(&key) {
            return Ok(u.clone());
        }
        if files.len() >= CLOSE_CLEAN_THRESHOLD {
            // No other thread can clone an entry while the table is locked, so a count of one means that it is unused.
            files.retain(|_, (_, u)| Arc::strong_count(u) > 1 || !lock(u).is_clean().unwrap_or(false));
        }
        if files.len() >= FILES_MAX {
            let victim = files.iter().find(|(_, (_, u))| Arc::strong_count(u) == 1).map(|(k, _)| *k);
            if let Some((_, u)) = victim.and_then(|k| files.remove(&k)) {
                self.memory_used.fetch_sub(lock(&u).cost(), Ordering::Relaxed);
            }
        }
        let u = Arc::new(Mutex::new(Unsynced::new(file.try_clone()?, self.loss)?));
        files.insert(key, (self.changed.fetch_add(1, Ordering::Relaxed), u.clone()));
        Ok(u)
    }
}

/// Returns a `/proc` path through which an open file can be reopened.
pub fn proc_path(fd: &OwnedFd) -> PathBuf {
    Path::new("/proc/self/fd").join(fd.as_raw_fd().to_string())
}
