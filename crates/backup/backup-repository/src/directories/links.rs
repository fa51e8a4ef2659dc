//! Recognises the names that belong to one file.

use crate::{Entry, EntryKind};
use std::collections::HashMap;

/// The number alone is not enough, because two files can share it after a restore of the metadata.
pub type FileKey = (u64, u64, i64, i64);

/// Returns `None` for an entry that has no other name.
pub fn key_of(entry: &Entry) -> Option<FileKey> {
    let has_links = entry.links > 1 && entry.kind != EntryKind::Directory;
    has_links.then_some((entry.inode, entry.size, entry.mtime, entry.ctime))
}

/// The table then takes about 40 MiB.
const SEEN_MAX: usize = 900_000;

/// The files of which only some names have been seen, with the number of the others. A file that has a name outside the backup
/// stays to the end. Beyond [`SEEN_MAX`] files, every name counts as a first one, which only overstates the backup's size.
#[derive(Default)]
pub struct SeenLinks(HashMap<FileKey, u64>);

impl SeenLinks {
    /// Returns whether this is the first name of its file.
    pub fn insert(&mut self, entry: &Entry) -> bool {
        let Some(key) = key_of(entry) else { return true };
        let unseen = self.0.remove(&key);
        if let left @ 2.. = unseen.unwrap_or(entry.links)
            && self.0.len() < SEEN_MAX
        {
            self.0.insert(key, left - 1);
        }
        unseen.is_none()
    }
}
