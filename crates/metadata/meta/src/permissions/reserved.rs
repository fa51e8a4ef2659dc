//! The directories that hold the cluster's configuration, and the files in them.

use super::subtrees::Subtrees;
use crate::reserved_names::NAMES;
use meta_state::{ROOT, State};
use std::collections::BTreeMap;
use types::InodeId;
use wire::names::{Attr, MetaOp, MetaOutcome};
use wire::volume::DIRECTORY;
use wire::volume::deleted::{DELETED_DIRECTORY, DeletedName};

#[derive(Debug)]
struct Listing {
    /// The directory's attributes when it was listed.
    attr: Attr,
    /// Each with one of its names.
    files: BTreeMap<InodeId, Vec<u8>>,
}

/// A listing of each reserved directory that exists. An inode records only the directory of its newest link, so a volume with
/// a hard link elsewhere cannot be recognized from its inode.
#[derive(Debug, Default)]
pub(crate) struct Reserved {
    listings: [Option<Listing>; NAMES.len()],
    /// The log index at which the listings were last checked.
    index: u64,
    /// The listings for the directory patterns of scoped keys.
    pub(super) subtrees: Subtrees,
}

impl Reserved {
    /// Lists the directories that have changed.
    pub(super) fn refresh(&mut self, state: &State) {
        if std::mem::replace(&mut self.index, state.position().index) == self.index {
            return;
        }
        for (name, listing) in NAMES.into_iter().zip(&mut self.listings) {
            *listing = match state.query(&MetaOp::Lookup { parent: ROOT, name: name.into() }) {
                Ok(MetaOutcome::Attr { attr, .. }) => {
                    listing.take().filter(|old| old.attr == attr).or_else(|| Some(list(state, attr)))
                }
                _ => None,
            };
        }
    }

    pub(super) fn directories(&self) -> impl Iterator<Item = InodeId> {
        self.listings.iter().flatten().map(|listing| listing.attr.ino)
    }

    pub(super) fn is_directory(&self, ino: InodeId) -> bool {
        self.directories().any(|directory| directory == ino)
    }

    /// Whether the inode is a reserved directory or has a link in one.
    pub(super) fn contains(&self, ino: InodeId) -> bool {
        self.listings.iter().flatten().any(|listing| listing.attr.ino == ino || listing.files.contains_key(&ino))
    }

    /// Whether the entry is in a reserved directory or names one. It need not exist.
    pub(super) fn contains_entry(&self, parent: InodeId, name: &[u8]) -> bool {
        self.is_directory(parent) || (parent == ROOT && NAMES.iter().any(|reserved| reserved.as_bytes() == name))
    }

    pub(super) fn is_in(&self, directory: &str, ino: InodeId) -> bool {
        self.listing(directory).is_some_and(|listing| listing.files.contains_key(&ino))
    }

    pub(super) fn volume_directory(&self) -> Option<InodeId> {
        self.listing(DIRECTORY).map(|listing| listing.attr.ino)
    }

    pub(super) fn volume_name(&self, ino: InodeId) -> Option<&[u8]> {
        self.listing(DIRECTORY)?.files.get(&ino).map(Vec::as_slice)
    }

    pub(super) fn deleted_name(&self, ino: InodeId) -> Option<DeletedName> {
        DeletedName::parse(self.listing(DELETED_DIRECTORY)?.files.get(&ino)?)
    }

    pub(super) fn files_in(&self, directory: &str) -> impl Iterator<Item = InodeId> {
        self.listing(directory).into_iter().flat_map(|listing| listing.files.keys().copied())
    }

    fn listing(&self, directory: &str) -> Option<&Listing> {
        self.listings[NAMES.iter().position(|name| *name == directory)?].as_ref()
    }
}

fn list(state: &State, attr: Attr) -> Listing {
    let (mut files, mut after) = (BTreeMap::new(), Vec::new());
    while let Ok(MetaOutcome::Names { mut entries, end }) =
        state.query(&MetaOp::Readdir { ino: attr.ino, after, limit: u32::MAX })
    {
        files.extend(entries.iter().map(|entry| (entry.attr.ino, entry.name.clone())));
        let Some(last) = entries.pop().filter(|_| !end) else { break };
        after = last.name;
    }
    Listing { attr, files }
}
