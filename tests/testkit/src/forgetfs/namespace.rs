//! An undo log of the directory changes that are not yet durable.
//!
//! It models a metadata journal, in which changes become durable in order. A sync makes everything durable up to the
//! last change of the synced file or directory, and a power cut loses only a suffix of the log.

use crate::forgetfs::Loss;
use crate::rng::Rng;
use nix::fcntl::{RenameFlags, renameat, renameat2};
use nix::sys::stat::fstat;
use nix::unistd::{UnlinkatFlags, unlinkat};
use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// Identifies a file by its device and inode number in the backing file system.
pub type Key = (u64, u64);

/// The maximum length of the log. When it is exceeded, the oldest changes become durable.
const CHANGES_MAX: usize = 1 << 16;

/// A directory entry: a parent directory and a name.
#[derive(Clone)]
pub struct EntryPath {
    pub dir: Arc<OwnedFd>,
    pub name: OsString,
}
impl EntryPath {
    fn key(&self) -> nix::Result<Key> {
        fstat(&self.dir).map(|s| (s.st_dev, s.st_ino))
    }
}

enum Change {
    /// A file, directory or link was created.
    Created { at: EntryPath, is_dir: bool },
    /// An entry was removed. It is held in the trash directory under the given name.
    Removed { at: EntryPath, trash: OsString, is_dir: bool },
    /// An entry was renamed. Any entry it replaced is held in the trash directory.
    Renamed { from: EntryPath, to: EntryPath, replaced: Option<(OsString, bool)> },
    /// Two entries were swapped.
    Exchanged { a: EntryPath, b: EntryPath },
}

struct Entry {
    change: Change,
    /// The directories that changed.
    dirs: [Key; 2],
    /// The file that was created, removed or renamed.
    file: Key,
}

/// The undo log, and a hidden trash directory that holds removed entries until their removal is durable.
pub struct NamespaceLog {
    trash: Arc<OwnedFd>,
    next: u64,
    log: VecDeque<Entry>,
}

impl NamespaceLog {
    /// `trash` must be an empty directory on the backing file system.
    pub fn new(trash: OwnedFd) -> NamespaceLog {
        NamespaceLog { trash: Arc::new(trash), next: 0, log: VecDeque::new() }
    }
    /// Records that `file` was just created at `at`.
    pub fn record_create(&mut self, at: EntryPath, file: Key, is_dir: bool) -> io::Result<()> {
        let dir = at.key()?;
        self.push(Change::Created { at, is_dir }, [dir; 2], file)
    }
    /// Removes the entry `at`, which refers to `file`.
    pub fn remove(&mut self, at: EntryPath, file: Key, is_dir: bool) -> io::Result<()> {
        let dir = at.key()?;
        let trash = self.move_to_trash(&at)?;
        self.push(Change::Removed { at, trash, is_dir }, [dir; 2], file)
    }
    /// Renames `file`. `replaced` is the existing entry at `to`, if any, and whether it is a directory.
    pub fn rename(
        &mut self,
        from: EntryPath,
        to: EntryPath,
        file: Key,
        replaced: Option<(Key, bool)>,
    ) -> io::Result<()> {
        let dirs = [from.key()?, to.key()?];
        let Some((other, is_dir)) = replaced else {
            let flags = RenameFlags::RENAME_NOREPLACE;
            renameat2(&from.dir, from.name.as_os_str(), &to.dir, to.name.as_os_str(), flags)?;
            return self.push(Change::Renamed { from, to, replaced: None }, dirs, file);
        };
        if other == file {
            // POSIX specifies that renaming one hard link onto another of the same file does nothing.
            return Ok(());
        }
        // Exchange first, so that a concurrent lookup never finds the target missing.
        let flags = RenameFlags::RENAME_EXCHANGE;
        renameat2(&from.dir, from.name.as_os_str(), &to.dir, to.name.as_os_str(), flags)?;
        let trash = self.move_to_trash(&from)?;
        self.push(Change::Renamed { from, to, replaced: Some((trash, is_dir)) }, dirs, file)
    }
    /// Swaps two entries.
    pub fn exchange(&mut self, a: EntryPath, b: EntryPath, file: Key) -> io::Result<()> {
        let dirs = [a.key()?, b.key()?];
        renameat2(&a.dir, a.name.as_os_str(), &b.dir, b.name.as_os_str(), RenameFlags::RENAME_EXCHANGE)?;
        self.push(Change::Exchanged { a, b }, dirs, file)
    }

    /// Handles an fsync of a directory. Returns whether any changes became durable.
    pub fn sync_dir(&mut self, dir: Key) -> io::Result<bool> {
        self.sync_where(|e| e.dirs.contains(&dir) || e.file == dir)
    }
    /// Handles an fsync of a file, which also makes its latest name durable.
    pub fn sync_file(&mut self, file: Key) -> io::Result<bool> {
        self.sync_where(|e| e.file == file)
    }
    /// Makes all changes durable.
    pub fn sync_all(&mut self) -> io::Result<()> {
        self.make_durable(self.log.len())
    }
    /// Undoes a suffix of the log for a power cut. Returns the numbers of changes kept and undone.
    pub fn power_cut(&mut self, loss: Loss, rng: &Rng) -> io::Result<(u64, u64)> {
        let keep = match loss {
            Loss::All => 0,
            Loss::Mixed => rng.below(self.log.len() as u64 + 1) as usize,
        };
        self.make_durable(keep)?;
        let mut undone = 0;
        while let Some(entry) = self.log.pop_back() {
            self.undo(entry.change)?;
            undone += 1;
        }
        Ok((keep as u64, undone))
    }

    fn sync_where(&mut self, of: impl Fn(&Entry) -> bool) -> io::Result<bool> {
        match self.log.iter().rposition(of) {
            Some(last) => self.make_durable(last + 1).map(|()| true),
            None => Ok(false),
        }
    }
    fn push(&mut self, change: Change, dirs: [Key; 2], file: Key) -> io::Result<()> {
        self.log.push_back(Entry { change, dirs, file });
        if self.log.len() > CHANGES_MAX { self.make_durable(CHANGES_MAX / 2) } else { Ok(()) }
    }
    fn move_to_trash(&mut self, at: &EntryPath) -> io::Result<OsString> {
        let name = OsString::from(format!("{:08}", self.next));
        self.next += 1;
        renameat(&at.dir, at.name.as_os_str(), &self.trash, name.as_os_str())?;
        Ok(name)
    }
    fn make_durable(&mut self, count: usize) -> io::Result<()> {
        for entry in self.log.drain(..count) {
            if let Change::Removed { trash, is_dir, .. } | Change::Renamed { replaced: Some((trash, is_dir)), .. } =
                entry.change
            {
                unlink(&self.trash, &trash, is_dir)?;
            }
        }
        Ok(())
    }
    fn undo(&self, change: Change) -> io::Result<()> {
        match change {
            Change::Created { at, is_dir } => unlink(&at.dir, &at.name, is_dir),
            Change::Removed { at, trash, .. } => self.restore(&trash, &at),
            Change::Renamed { from, to, replaced } => {
                renameat(&to.dir, to.name.as_os_str(), &from.dir, from.name.as_os_str())?;
                replaced.map_or(Ok(()), |(trash, _)| self.restore(&trash, &to))
            }
            Change::Exchanged { a, b } => {
                let flags = RenameFlags::RENAME_EXCHANGE;
                Ok(renameat2(&a.dir, a.name.as_os_str(), &b.dir, b.name.as_os_str(), flags)?)
            }
        }
    }
    fn restore(&self, trash: &OsStr, to: &EntryPath) -> io::Result<()> {
        Ok(renameat(&self.trash, trash, &to.dir, to.name.as_os_str())?)
    }
}

fn unlink(dir: &OwnedFd, name: &OsStr, is_dir: bool) -> io::Result<()> {
    let flag = if is_dir { UnlinkatFlags::RemoveDir } else { UnlinkatFlags::NoRemoveDir };
    Ok(unlinkat(dir, name, flag)?)
}
