//! The bytes and inodes below every directory. They are kept for all directories, so that neither setting a quota nor moving a
//! tree has to visit that tree. No operation takes longer in a deeply nested directory.
//!
//! An inode counts in the directory of its newest link. If that directory is removed while the inode lives on, through
//! another link or because it is open, a row retains the directory's place in the tree until nothing counts there.

use super::ROOT;
use super::forest::{Forest, Node, Total};
use super::record::{Footprint, has_details};
use super::surcharge::charged;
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

const NOTHING: Total = Total { bytes: 0, files: 0, units: 0 };

fn weight(inode: Footprint) -> Total {
    Total { bytes: inode.size.into(), files: 1, units: inode.units }
}

#[derive(Clone, Debug, Default)]
pub struct UsageTree {
    forest: Forest,
    nodes: BTreeMap<InodeId, Node>,
    /// The parents of the removed directories.
    removed: BTreeMap<InodeId, InodeId>,
    /// The directories that have a quota. They are marked in the forest.
    limited: BTreeMap<Node, InodeId>,
    /// The directories that are marked for snapshots. The forest has the same mark for them.
    marked: BTreeMap<Node, InodeId>,
}

/// The shape of the forest's treaps depends on the history, so only the results are compared.
impl PartialEq for UsageTree {
    fn eq(&self, other: &UsageTree) -> bool {
        let describe = |tree: &UsageTree, (&ino, &node): (&InodeId, &Node)| {
            let above = (tree.limited_from(ino).next(), tree.marked_from(ino));
            (ino, tree.forest.total(node), tree.forest.descendants(node), above)
        };
        let own = self.nodes.iter().map(|entry| describe(self, entry));
        self.removed == other.removed && own.eq(other.nodes.iter().map(|entry| describe(other, entry)))
    }
}

impl Eq for UsageTree {}

/// Builds a [`UsageTree`] from the inodes, in any order.
#[derive(Default)]
pub(super) struct UsageLoader {
    /// Each directory with its parent.
    directories: Vec<(InodeId, InodeId)>,
    direct: BTreeMap<InodeId, Total>,
}

impl UsageLoader {
    pub fn add(&mut self, ino: InodeId, inode: Footprint) {
        self.directories.extend(inode.is_directory.then_some((ino, inode.parent)));
        if ino != ROOT {
            let total = self.direct.entry(inode.parent).or_default();
            total.bytes += u128::from(inode.size);
            total.files += 1;
            total.units += inode.units;
        }
    }
    pub fn finish<K: Kv>(self, kv: &K) -> Result<UsageTree, RowError> {
        let (UsageLoader { mut directories, direct }, mut tree) = (self, UsageTree::default());
        table::read_all::<RemovedDirectory, K>(kv, REMOVED_DIRECTORY, |mut k, row| {
            tree.removed.insert(InodeId(k.u64()?), row.parent);
            k.end(())
        })?;
        directories.extend(tree.removed.iter().map(|(ino, parent)| (*ino, *parent)));
        tree.nodes = directories.iter().map(|(ino, _)| (*ino, tree.forest.insert())).collect();
        direct.into_iter().for_each(|(directory, total)| tree.update(directory, total, NOTHING));
        directories.into_iter().for_each(|(ino, parent)| tree.set_parent(ino, parent));
        Ok(tree)
    }
}

impl UsageTree {
    /// Returns what is below a directory, or nothing for another inode.
    pub fn below(&self, directory: InodeId) -> Usage {
        let total = self.nodes.get(&directory).map_or(NOTHING, |node| self.forest.total(*node));
        Usage { bytes: total.bytes.try_into().unwrap_or(u64::MAX), files: total.files }
    }
    /// Like [`Self::below`], as quotas count it.
    pub(super) fn charged_below<K: Kv>(&self, kv: &K, directory: InodeId) -> Usage {
        let Total { bytes, files, units } = self.nodes.get(&directory).map_or(NOTHING, |node| self.forest.total(*node));
        charged(kv, Usage { bytes: bytes.try_into().unwrap_or(u64::MAX), files }, units)
    }
    /// Returns true if `directory` is `top` or one of its descendants.
    pub(crate) fn contains(&self, top: InodeId, directory: InodeId) -> bool {
        self.nodes
            .get(&top)
            .zip(self.nodes.get(&directory))
            .is_some_and(|(top, node)| self.forest.contains(*top, *node))
    }
    pub(crate) fn position(&self, directory: InodeId) -> Option<u32> {
        self.nodes.get(&directory).map(|node| self.forest.position(*node))
    }
    /// Returns those with a quota among a directory and the ones above it, nearest first.
    pub(super) fn limited_from(&self, directory: InodeId) -> impl Iterator<Item = InodeId> {
        let node = self.nodes.get(&directory).filter(|_| !self.limited.is_empty());
        let marked = node.into_iter().flat_map(|node| self.forest.marked_ancestors(*node));
        marked.filter_map(|node| self.limited.get(&node).copied())
    }
    /// Returns a test of whether a directory or one of its descendants has a quota.
    pub(crate) fn quota_path_test(&self) -> impl Fn(InodeId) -> bool {
        let is_ancestor = self.forest.ancestor_test(self.limited.keys().copied());
        move |directory| !self.limited.is_empty() && self.nodes.get(&directory).is_some_and(|node| is_ancestor(*node))
    }
    pub(super) fn set_limited(&mut self, directory: InodeId, is_limited: bool) {
        let Some(&node) = self.nodes.get(&directory) else { return };
        self.forest.set_mark(node, is_limited || self.marked.contains_key(&node));
        match is_limited {
            true => self.limited.insert(node, directory),
            false => self.limited.remove(&node),
        };
    }
    /// Returns the directory that is marked for snapshots among a directory and the ones above it.
    pub(crate) fn marked_from(&self, directory: InodeId) -> Option<InodeId> {
        let node = if self.marked.is_empty() { None } else { self.nodes.get(&directory) };
        self.forest.marked_ancestors(*node?).find_map(|node| self.marked.get(&node).copied())
    }
    pub(super) fn set_marked(&mut self, directory: InodeId, is_marked: bool) {
        let Some(&node) = self.nodes.get(&directory) else { return };
        self.forest.set_mark(node, is_marked || self.limited.contains_key(&node));
        match is_marked {
            true => self.marked.insert(node, directory),
            false => self.marked.remove(&node),
        };
    }
    fn set_parent(&mut self, directory: InodeId, parent: InodeId) {
        if let Some(node) = self.nodes.get(&directory) {
            self.forest.set_parent(*node, self.nodes.get(&parent).copied());
        }
    }
    fn update(&mut self, directory: InodeId, added: Total, removed: Total) {
        self.nodes.get(&directory).into_iter().for_each(|node| self.forest.update(*node, added, removed));
    }
    fn subtract<K: Kv>(&mut self, kv: &mut K, mut directory: InodeId, removed: Total) {
        self.update(directory, NOTHING, removed);
        while let Some(&parent) = self.removed.get(&directory).filter(|_| self.below(directory).files == 0) {
            self.removed.remove(&directory);
            self.forget(directory);
            kv.delete(&removed_key(directory));
            directory = parent;
        }
    }
    fn forget(&mut self, directory: InodeId) {
        self.set_marked(directory, false);
        self.nodes.remove(&directory).into_iter().for_each(|node| self.forest.remove(node));
    }

    pub(super) fn insert(&mut self, ino: InodeId, inode: Footprint) {
        if inode.is_directory {
            self.nodes.insert(ino, self.forest.insert());
            self.set_parent(ino, inode.parent);
        }
        if ino != ROOT {
            self.update(inode.parent, weight(inode), NOTHING);
        }
    }
    pub(super) fn change<K: Kv>(&mut self, kv: &mut K, ino: InodeId, before: Footprint, after: Footprint) {
        if before.parent != after.parent {
            self.set_parent(ino, after.parent);
            self.update(after.parent, weight(after), NOTHING);
            self.subtract(kv, before.parent, weight(before));
        } else if ino != ROOT && weight(before) != weight(after) {
            self.update(after.parent, weight(after), weight(before));
        }
    }
    pub(super) fn remove<K: Kv>(&mut self, kv: &mut K, ino: InodeId, inode: Footprint) {
        if inode.is_directory {
            self.set_limited(ino, false);
            if self.below(ino).files > 0 && has_details(kv) {
                self.removed.insert(ino, inode.parent);
                table::put(kv, &removed_key(ino), &RemovedDirectory { parent: inode.parent });
            } else {
                self.forget(ino);
            }
        }
        self.subtract(kv, inode.parent, weight(inode));
    }
}
