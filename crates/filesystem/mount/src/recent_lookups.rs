//! Recently looked-up names and their inodes. In most cases this shows whether a name being unlinked refers to an open
//! file.

use crate::generations::Generations;
use types::InodeId;

/// The number of names that are certainly kept.
const REMEMBERED: usize = 1 << 14;

#[derive(Debug)]
struct Lookup {
    ino: InodeId,
    /// The last thread that received this inode for the name.
    thread: Option<u32>,
    /// The name was seen with another inode before, which some thread may still hold.
    is_contested: bool,
}

#[derive(Debug, Default)]
pub(crate) struct RecentLookups {
    names: Generations<(InodeId, Vec<u8>), Lookup, REMEMBERED>,
}
impl RecentLookups {
    pub fn insert(&mut self, parent: InodeId, name: &[u8], ino: InodeId) {
        let key = (parent, name.to_vec());
        let lookup = match self.names.remove(&key) {
            Some(same) if same.ino == ino => same,
            other => Lookup { ino, thread: None, is_contested: other.is_some() },
        };
        self.names.insert(key, lookup);
    }
    /// Returns true if threads may have received different inodes for the name.
    pub fn is_contested(&self, parent: InodeId, name: &[u8]) -> bool {
        self.names.get(&(parent, name.to_vec())).is_some_and(|l| l.is_contested)
    }
    /// Records that `thread` has received the name's inode.
    pub fn set_thread(&mut self, parent: InodeId, name: &[u8], thread: u32) {
        if let Some(lookup) = self.names.get_mut(&(parent, name.to_vec())) {
            lookup.thread = Some(thread);
        }
    }
    /// Records that `thread` looks the name up again, which supersedes what it received before.
    pub fn clear_thread(&mut self, parent: InodeId, name: &[u8], thread: u32) {
        if let Some(lookup) = self.names.get_mut(&(parent, name.to_vec())) {
            lookup.thread.take_if(|t| *t == thread);
        }
    }
    /// Returns the name's inode if `thread` was the last to receive it. Another thread's lookup says nothing about the
    /// inode that the kernel checked for this one.
    pub fn seen_by(&self, parent: InodeId, name: &[u8], thread: u32) -> Option<InodeId> {
        self.names.get(&(parent, name.to_vec())).filter(|l| l.thread == Some(thread)).map(|l| l.ino)
    }
    pub fn remove(&mut self, parent: InodeId, name: &[u8]) {
        self.names.remove(&(parent, name.to_vec()));
    }
    /// Returns the inode the name referred to when it was last seen.
    pub fn get(&self, parent: InodeId, name: &[u8]) -> Option<InodeId> {
        self.names.get(&(parent, name.to_vec())).map(|l| l.ino)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_NAMES: u64 = 2 * REMEMBERED as u64;

    #[test]
    fn stays_bounded() {
        let mut r = RecentLookups::default();
        for i in 0..MAX_NAMES + 10 {
            r.insert(InodeId(1), &i.to_le_bytes(), InodeId(i));
        }
        assert_eq!(r.get(InodeId(1), &0u64.to_le_bytes()), None);
        assert_eq!(r.get(InodeId(1), &(MAX_NAMES + 9).to_le_bytes()), Some(InodeId(MAX_NAMES + 9)));
        r.remove(InodeId(1), &(MAX_NAMES + 9).to_le_bytes());
        assert_eq!(r.get(InodeId(1), &(MAX_NAMES + 9).to_le_bytes()), None);
    }
}
