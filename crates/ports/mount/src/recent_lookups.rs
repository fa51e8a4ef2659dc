//! Recently looked-up names and their inodes. In most cases this shows whether a name being unlinked refers to an open
//! file.

use std::collections::BTreeMap;
use types::InodeId;

/// Maximum number of names. Beyond it, all are dropped.
const MAX_NAMES: usize = 1 << 16;

#[derive(Debug, Default)]
pub(crate) struct RecentLookups {
    names: BTreeMap<(InodeId, Vec<u8>), InodeId>,
}
impl RecentLookups {
    pub fn insert(&mut self, parent: InodeId, name: &[u8], ino: InodeId) {
        if self.names.len() >= MAX_NAMES {
            self.names.clear();
        }
        self.names.insert((parent, name.to_vec()), ino);
    }
    pub fn remove(&mut self, parent: InodeId, name: &[u8]) {
        self.names.remove(&(parent, name.to_vec()));
    }
    /// Returns the inode the name referred to when it was last seen.
    pub fn get(&self, parent: InodeId, name: &[u8]) -> Option<InodeId> {
        self.names.get(&(parent, name.to_vec())).copied()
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
