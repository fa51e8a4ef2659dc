//! The bytes and inodes below every directory. They are kept for all directories, so that neither setting a quota nor moving a
//! tree has to visit that tree. A change costs one step per directory above it.
//!
//! An inode counts in the directory of its newest link. If that directory is removed while the inode lives on, through
//! another link or because it is open, a row retains the directory's place in the tree until nothing counts there.

use super::ROOT;
use super::record::{Footprint, has_details};
use crate::kv::Kv;
use crate::table::{self, KeyBuf, REMOVED_DIRECTORY, Row, RowError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::InodeId;
use wire::details::Usage;

#[derive(Serialize, Deserialize)]
struct RemovedDirectory {
    parent: InodeId,
}
impl Row for RemovedDirectory {}

fn removed_key(directory: InodeId) -> KeyBuf {
    KeyBuf::table(REMOVED_DIRECTORY).u64(directory.0)
}

/// Like [`Usage`], and wide enough for any number of the largest files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Total {
    bytes: u128,
    files: u64,
}

impl Total {
    fn of_inode(size: u64) -> Total {
        Total { bytes: size.into(), files: 1 }
    }
    fn plus(self, other: Total) -> Total {
        Total { bytes: self.bytes.saturating_add(other.bytes), files: self.files.saturating_add(other.files) }
    }
    fn minus(self, other: Total) -> Total {
        Total { bytes: self.bytes.saturating_sub(other.bytes), files: self.files.saturating_sub(other.files) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Node {
    parent: InodeId,
    below: Total,
    is_removed: bool,
}

impl Node {
    fn new(parent: InodeId) -> Node {
        Node { parent, below: Total::default(), is_removed: false }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UsageTree {
    nodes: BTreeMap<InodeId, Node>,
}

/// Builds a [`UsageTree`] from the inodes, in any order and in time proportional to their number.
#[derive(Default)]
pub(super) struct UsageLoader {
    nodes: BTreeMap<InodeId, Node>,
    direct: BTreeMap<InodeId, Total>,
}

impl UsageLoader {
    pub fn add(&mut self, ino: InodeId, inode: Footprint) {
        if inode.is_directory {
            self.nodes.insert(ino, Node::new(inode.parent));
        }
        if ino != ROOT {
            let total = self.direct.entry(inode.parent).or_default();
            *total = total.plus(Total::of_inode(inode.size));
        }
    }
    pub fn finish<K: Kv>(self, kv: &K) -> Result<UsageTree, RowError> {
        let UsageLoader { mut nodes, direct } = self;
        table::read_all::<RemovedDirectory, K>(kv, REMOVED_DIRECTORY, |mut k, row| {
            nodes.insert(InodeId(k.u64()?), Node { is_removed: true, ..Node::new(row.parent) });
            k.end(())
        })?;
        let mut unfinished_children: BTreeMap<InodeId, u64> = BTreeMap::new();
        for (ino, node) in &mut nodes {
            node.below = direct.get(ino).copied().unwrap_or_default();
            if *ino != ROOT {
                *unfinished_children.entry(node.parent).or_default() += 1;
            }
        }
        let mut finished: Vec<InodeId> =
            nodes.keys().filter(|ino| !unfinished_children.contains_key(ino)).copied().collect();
        while let Some(ino) = finished.pop() {
            let Some(child) = nodes.get(&ino).copied().filter(|_| ino != ROOT) else { continue };
            if let (Some(parent), Some(left)) =
                (nodes.get_mut(&child.parent), unfinished_children.get_mut(&child.parent))
            {
                parent.below = parent.below.plus(child.below);
                *left -= 1;
                finished.extend((*left == 0).then_some(child.parent));
            }
        }
        Ok(UsageTree { nodes })
    }
}

impl UsageTree {
    /// Returns what is below a directory, or nothing for another inode.
    pub fn below(&self, directory: InodeId) -> Usage {
        let total = self.total_below(directory);
        Usage { bytes: total.bytes.try_into().unwrap_or(u64::MAX), files: total.files }
    }
    fn total_below(&self, directory: InodeId) -> Total {
        self.nodes.get(&directory).map_or_else(Total::default, |node| node.below)
    }
    /// Returns a directory and those above it. The length is limited because a corrupt state may contain a cycle.
    pub(crate) fn ancestors(&self, directory: InodeId) -> impl Iterator<Item = InodeId> {
        let parent = |ino: &InodeId| self.nodes.get(ino).map(|node| node.parent).filter(|parent| parent != ino);
        std::iter::successors(self.nodes.contains_key(&directory).then_some(directory), parent).take(self.nodes.len())
    }
    fn update(&mut self, mut directory: InodeId, added: Total, removed: Total) {
        for _ in 0..self.nodes.len() {
            let Some(node) = self.nodes.get_mut(&directory) else { return };
            node.below = node.below.plus(added).minus(removed);
            if node.parent == directory {
                return;
            }
            directory = node.parent;
        }
    }
    fn subtract<K: Kv>(&mut self, kv: &mut K, mut directory: InodeId, removed: Total) {
        self.update(directory, Total::default(), removed);
        while let Some(node) =
            self.nodes.get(&directory).copied().filter(|node| node.is_removed && node.below.files == 0)
        {
            self.nodes.remove(&directory);
            kv.delete(&removed_key(directory));
            directory = node.parent;
        }
    }

    pub(super) fn insert(&mut self, ino: InodeId, inode: Footprint) {
        if inode.is_directory {
            self.nodes.insert(ino, Node::new(inode.parent));
        }
        if ino != ROOT {
            self.update(inode.parent, Total::of_inode(inode.size), Total::default());
        }
    }
    pub(super) fn change<K: Kv>(&mut self, kv: &mut K, ino: InodeId, before: Footprint, after: Footprint) {
        let (old, new) = (Total::of_inode(before.size), Total::of_inode(after.size));
        if before.parent != after.parent {
            let below = self.total_below(ino);
            self.nodes.entry(ino).and_modify(|node| node.parent = after.parent);
            self.update(after.parent, new.plus(below), Total::default());
            self.subtract(kv, before.parent, old.plus(below));
        } else if old != new {
            self.update(after.parent, new, old);
        }
    }
    pub(super) fn remove<K: Kv>(&mut self, kv: &mut K, ino: InodeId, inode: Footprint) {
        let mut removed = Total::of_inode(inode.size);
        match self.nodes.get_mut(&ino) {
            Some(node) if node.below.files > 0 && has_details(kv) => {
                node.is_removed = true;
                table::put(kv, &removed_key(ino), &RemovedDirectory { parent: node.parent });
            }
            Some(node) => {
                removed = removed.plus(node.below);
                self.nodes.remove(&ino);
            }
            None => {}
        }
        self.subtract(kv, inode.parent, removed);
    }
}
