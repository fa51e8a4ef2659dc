//! Finds the entry of a directory below which another directory lies.
//!
//! Following the parents would let a client slow the leader down with a deep tree, and testing every entry would be slow with
//! thousands of entries. The entries are therefore cached in the order of the tree, for a binary search. Each result is verified
//! against the state, so the cache needs no invalidation.

use crate::volumes;
use meta_state::State;
use std::cell::RefCell;
use std::collections::BTreeMap;
use types::InodeId;
use wire::names::FileKind;

/// The cache is emptied before a listing would take it beyond this many entries.
const ENTRIES_MAX: usize = 1 << 18;

#[derive(Debug)]
struct Listing {
    /// The log index at which it was read.
    index: u64,
    /// Sorted by [`State::tree_position`].
    subdirectories: Vec<(InodeId, Vec<u8>)>,
}

impl Listing {
    fn read(state: &State, parent: InodeId) -> Listing {
        let entries =
            volumes::entries_after(state, parent, Vec::new()).filter(|entry| entry.attr.kind == FileKind::Dir);
        let mut subdirectories = Vec::from_iter(entries.map(|entry| (entry.attr.ino, entry.name)));
        subdirectories.sort_by_cached_key(|(ino, _)| state.tree_position(*ino));
        Listing { index: state.position().index, subdirectories }
    }

    fn find(&self, state: &State, parent: InodeId, directory: InodeId) -> Option<Vec<u8>> {
        let position = state.tree_position(directory);
        let count = self.subdirectories.partition_point(|(ino, _)| state.tree_position(*ino) <= position);
        let (top, name) = self.subdirectories[..count].last()?;
        (state.is_within(*top, directory) && state.subdirectory(parent, name) == Some(*top)).then(|| name.clone())
    }
}

#[derive(Debug, Default)]
pub(super) struct Subtrees(RefCell<BTreeMap<InodeId, Listing>>);

impl Subtrees {
    /// Returns the name of the entry of `parent` that is `directory` or one of its ancestors.
    pub fn entry_above(&self, state: &State, parent: InodeId, directory: InodeId) -> Option<Vec<u8>> {
        if directory == parent || !state.is_within(parent, directory) {
            return None;
        }
        let mut listings = self.0.borrow_mut();
        if let Some(listing) = listings.get(&parent) {
            let found = listing.find(state, parent, directory);
            if found.is_some() || listing.index == state.position().index {
                return found;
            }
        }
        listings.remove(&parent);
        let listing = Listing::read(state, parent);
        if listings.values().chain([&listing]).map(|listing| listing.subdirectories.len() + 1).sum::<usize>()
            > ENTRIES_MAX
        {
            listings.clear();
        }
        listings.entry(parent).or_insert(listing).find(state, parent, directory)
    }
}
