//! The hard links that lie outside the directory which their inode records as its parent. With them, the first snapshot of a
//! directory finds the files that it shares with other directories, and need not walk a large tree.

use super::record::Inode;
use std::collections::BTreeMap;
use types::InodeId;

/// The number of such links by inode and directory. The directory `NONE` has an inode's total.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct ForeignLinks(BTreeMap<(InodeId, InodeId), u32>);

impl ForeignLinks {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the inodes that have such links, from `first` on.
    pub fn inodes_from(&self, first: InodeId) -> impl Iterator<Item = InodeId> {
        let keys = self.0.range((first, InodeId::NONE)..).map(|(key, _)| *key);
        keys.filter(|(_, directory)| !directory.is_some()).map(|(ino, _)| ino)
    }

    /// Returns the number of such links to an inode.
    pub fn total(&self, ino: InodeId) -> usize {
        self.count(ino, InodeId::NONE) as usize
    }

    /// Returns the directories that have such a link to an inode.
    pub fn directories(&self, ino: InodeId) -> impl Iterator<Item = InodeId> {
        let own = self.0.range((ino, InodeId::NONE)..=(ino, InodeId(u64::MAX)));
        own.map(|((_, directory), _)| *directory).filter(|directory| directory.is_some())
    }

    pub fn add(&mut self, ino: InodeId, directory: InodeId, count: u32) {
        for key in [(ino, directory), (ino, InodeId::NONE)].into_iter().filter(|_| count > 0) {
            *self.0.entry(key).or_default() += count;
        }
    }

    fn subtract(&mut self, ino: InodeId, directory: InodeId, count: u32) {
        for key in [(ino, directory), (ino, InodeId::NONE)] {
            match self.0.get_mut(&key) {
                Some(links) if *links > count => *links -= count,
                _ if count > 0 => _ = self.0.remove(&key),
                _ => {}
            }
        }
    }

    fn count(&self, ino: InodeId, directory: InodeId) -> u32 {
        self.0.get(&(ino, directory)).copied().unwrap_or(0)
    }

    /// Records that a link in `directory` is removed.
    pub fn on_unlinked(&mut self, ino: InodeId, inode: &Inode, directory: InodeId) {
        self.subtract(ino, directory, (inode.parent != directory).into());
    }

    /// Records that `to` becomes the parent. `links` counts the inode's links, without the one that `to` is getting.
    pub fn on_parent_changed(&mut self, ino: InodeId, links: u32, from: InodeId, to: InodeId) {
        if from != to && links > 0 {
            let in_parent = links.saturating_sub(self.count(ino, InodeId::NONE));
            self.subtract(ino, to, self.count(ino, to));
            self.add(ino, from, in_parent);
        }
    }
}
