//! Recently looked-up names and their inodes. In most cases this shows whether a name being unlinked refers to an open
//! file.

use std::collections::BTreeMap;
use types::InodeId;

/// Maximum number of names. Beyond it, all are dropped.
const MAX_NAMES: usize = 1 << 16;

#[derive(Debug)]
struct Lookup {
    ino: InodeId,
    /// The last thread that received this inode for the name.
    thread: Option<u32>,
}

#[derive(Debug, Default)]
pub(crate) struct RecentLookups {
    names: BTreeMap<(InodeId, Vec<u8>), Lookup>,
}
impl RecentLookups {
    pub fn insert(&mut self, parent: InodeId, name: &[u8], ino: InodeId) {
        if self.names.len() >= MAX_NAMES {
            self.names.clear();
        }
        let lookup = self.names.entry((parent, name.to_vec())).or_insert(Lookup { ino, thread: None });
        if lookup.ino != ino {
            *lookup = Lookup { ino, thread: None };
        }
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

    #[test]
    fn stays_bounded() {
        let mut r = RecentLookups::default();
        for i in 0..MAX_NAMES as u64 + 10 {
            r.insert(InodeId(1), &i.to_le_bytes(), InodeId(i));
        }
        assert!(r.names.len() <= MAX_NAMES);
        assert_eq!(r.get(InodeId(1), &(MAX_NAMES as u64 + 9).to_le_bytes()), Some(InodeId(MAX_NAMES as u64 + 9)));
        r.remove(InodeId(1), &(MAX_NAMES as u64 + 9).to_le_bytes());
        assert_eq!(r.get(InodeId(1), &(MAX_NAMES as u64 + 9).to_le_bytes()), None);
    }
}
