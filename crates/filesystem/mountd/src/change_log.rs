//! The memory in which a mount with `metadata=writeback` logs its unsent changes. Its guard shares it.
//!
//! It consists of two memory files, of which one is empty except while it replaces the other. A file holds entries, each with
//! its length in front. A kill can cut off the last one, which nothing depended on yet.

use client::LogStore;
use rustix::fs::{MemfdFlags, memfd_create};
use std::fs::File;
use std::io::{self, IoSlice, Read, Seek, Write};
use std::os::fd::AsRawFd;

/// Holds the numbers of the two descriptors that the mount inherits.
const VARIABLE: &str = "PSTORAGE_MOUNT_CHANGE_LOG";
const NAME: &str = "pstorage-changes";

pub(crate) struct ChangeLog {
    active: File,
    spare: File,
    has_failed: bool,
}

impl ChangeLog {
    /// Creates an empty log, which child processes inherit.
    pub fn create() -> io::Result<ChangeLog> {
        let file = || memfd_create(NAME, MemfdFlags::empty()).map(File::from);
        Ok(ChangeLog { active: file()?, spare: file()?, has_failed: false })
    }
    /// The environment variable with which a child finds the log.
    pub fn variable(&self) -> (&'static str, String) {
        (VARIABLE, format!("{} {}", self.active.as_raw_fd(), self.spare.as_raw_fd()))
    }
    /// Opens and empties the guard's log. Returns `None` if this process has no guard.
    pub fn inherit() -> Option<ChangeLog> {
        let open = |number: &str| {
            let path = format!("/proc/self/fd/{number}");
            std::fs::read_link(&path).ok()?.to_str()?.strip_prefix("/memfd:")?.strip_prefix(NAME)?;
            let file = File::options().append(true).open(path).ok()?;
            file.set_len(0).ok().map(|()| file)
        };
        let numbers = std::env::var(VARIABLE).ok()?;
        let (active, spare) = numbers.split_once(' ')?;
        Some(ChangeLog { active: open(active)?, spare: open(spare)?, has_failed: false })
    }

    /// Returns the complete entries. If both files have some, the mount was killed during a replacement, and either will do.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        let first = entries(&self.active)?;
        if first.is_empty() { entries(&self.spare) } else { Ok(first) }
    }

    fn check(&mut self, result: io::Result<()>) -> bool {
        if let Err(e) = &result {
            // An outdated log would undo later changes. Shrinking a memory file does not fail.
            let _ = (self.active.set_len(0), self.spare.set_len(0));
            if !self.has_failed {
                tracing::warn!(
                    "cannot log unsent changes, so killing this mount would lose them: {e}; free some memory"
                );
            }
        }
        self.has_failed = result.is_err();
        result.is_ok()
    }
}

fn entries(mut file: &File) -> io::Result<Vec<u8>> {
    let (mut stored, mut joined) = (Vec::new(), Vec::new());
    file.rewind()?;
    file.read_to_end(&mut stored)?;
    let mut rest = &stored[..];
    while let Some((length, after)) = rest.split_first_chunk()
        && let Some((entry, after)) = after.split_at_checked(u64::from_le_bytes(*length) as usize)
    {
        joined.extend_from_slice(entry);
        rest = after;
    }
    Ok(joined)
}

fn write_entry(mut file: &File, entry: &[u8]) -> io::Result<()> {
    let length = (entry.len() as u64).to_le_bytes();
    let written = file.write_vectored(&[IoSlice::new(&length), IoSlice::new(entry)])?;
    if written == length.len() + entry.len() { Ok(()) } else { Err(io::ErrorKind::OutOfMemory.into()) }
}

impl LogStore for ChangeLog {
    fn append(&mut self, bytes: &[u8]) -> bool {
        self.check(write_entry(&self.active, bytes))
    }
    fn replace(&mut self, bytes: &[u8]) -> bool {
        std::mem::swap(&mut self.active, &mut self.spare);
        self.check(write_entry(&self.active, bytes).and_then(|()| self.spare.set_len(0)))
    }
}
