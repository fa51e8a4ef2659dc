//! Cuts files into blobs, and decides which files need not be read.

use crate::format::node::Node;
use crate::images::geometry::Geometry;
use crate::images::layout::id_of_zeros;
use crate::options::MAX_BLOB_SIZE;
use crate::{Entry, EntryKind, Id};
use std::collections::BTreeMap;

/// A tree lists the blobs of all its files and is processed in memory, so a file with more blobs than this gets larger ones.
const SMALL_BLOBS_MAX: u64 = 4096;

pub fn geometry(size: u64, blob_size: usize) -> Option<Geometry> {
    let factor = if size > SMALL_BLOBS_MAX * blob_size as u64 { 4 } else { 1 };
    Geometry::choose(size, MAX_BLOB_SIZE.min(blob_size * factor))
}

/// Whether a file still has the content that it had in the backup of `old_time`, in nanoseconds since 1970.
///
/// A write never moves a file's times backwards. It thus leaves no trace on a file whose modification time is in the future.
pub fn is_unchanged(new: &Entry, old: &Node, old_time: i128) -> bool {
    let key = |entry: &Entry| (entry.inode, entry.size, entry.mtime, entry.ctime);
    old.entry.kind == EntryKind::File && key(new) == key(&old.entry) && i128::from(new.mtime) < old_time
}

/// Remembers the ids of the blobs of zeros that fill a whole slot.
#[derive(Default)]
pub struct Zeros(BTreeMap<usize, Id>);

impl Zeros {
    pub fn id(&mut self, length: usize) -> Option<Id> {
        let is_slot = crate::options::is_valid_blob_size(length);
        is_slot.then(|| *self.0.entry(length).or_insert_with(|| id_of_zeros(length)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_sign_of_a_change_makes_a_file_be_read() {
        let entry = Entry { inode: 1, size: 2, mtime: 3, ctime: 4, ..Entry::default() };
        let old = Node::from(entry.clone());
        assert!(is_unchanged(&entry, &old, 4) && !is_unchanged(&entry, &old, 3));
        let changes: [fn(&mut Entry); 4] = [|e| e.inode = 0, |e| e.size = 0, |e| e.mtime = 0, |e| e.ctime = 0];
        for change in changes {
            let mut changed = entry.clone();
            change(&mut changed);
            assert!(!is_unchanged(&changed, &old, 4));
        }
    }
}
