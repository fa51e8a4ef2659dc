//! The [details](wire::details) that came with the attributes of inodes.

use std::collections::BTreeMap;
use types::InodeId;
use wire::details::Details;
use wire::names::MetaOutcome;

/// Maximum number of inodes. Beyond it, all are dropped.
const INODES_MAX: usize = 1 << 16;

#[derive(Clone, Copy, Debug, Default)]
struct Known {
    details: Details,
    is_outdated: bool,
}

/// The details from the latest reply about each inode. They are valid for as long as the attributes in that reply.
#[derive(Debug, Default)]
pub struct DetailsCache(BTreeMap<InodeId, Known>);

impl DetailsCache {
    /// Returns the details of an inode.
    pub fn get(&self, ino: InodeId) -> Details {
        self.0.get(&ino).map(|known| known.details).unwrap_or_default()
    }
    /// Returns true if this client has allocated a chunk since, so that a new query may show another allocation.
    pub fn is_outdated(&self, ino: InodeId) -> bool {
        self.0.get(&ino).is_some_and(|known| known.is_outdated)
    }

    /// Records a reply. Returns true if the details of other inodes were dropped to make room.
    pub(crate) fn update(&mut self, outcome: &MetaOutcome, details: Vec<(InodeId, Details)>) -> bool {
        let is_full = self.0.len() + details.len() > INODES_MAX;
        if is_full {
            self.0.clear();
        }
        for attr in outcome.inodes() {
            self.0.remove(&attr.ino);
        }
        self.0.extend(details.into_iter().map(|(ino, details)| (ino, Known { details, is_outdated: false })));
        is_full
    }
    /// Records that an inode has the default details.
    pub(crate) fn remove(&mut self, ino: InodeId) {
        self.0.remove(&ino);
    }
    pub(crate) fn chunk_allocated(&mut self, ino: InodeId, index: u32) {
        // The first chunk of a file without holes changes nothing.
        if index > 0 || self.0.contains_key(&ino) {
            self.0.entry(ino).or_default().is_outdated = true;
        }
    }
}
