//! The client's copy of the leased directories and their inodes.

use std::collections::BTreeMap;
use types::{InodeId, Layout, Nanos};
use wire::directories::InodeUpdate;
use wire::names::{Attr, FileKind, MetaOutcome};

/// A directory is released when nothing in it has been changed for this long.
pub(super) const IDLE_TIMEOUT: Nanos = Nanos::from_secs(5);

/// A directory and a name in it.
pub(super) type EntryName = (InodeId, Vec<u8>);

/// How much of an inode is decided here.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Cover {
    /// Nothing: other sessions may use it without a recall, or it has been removed.
    None,
    /// Its name. The ordinary path has changed its attributes or content.
    Name,
    /// Its name and its attributes.
    Full,
}

#[derive(Debug)]
pub(super) struct Node {
    pub attr: Attr,
    pub layout: Layout,
    pub cover: Cover,
    /// The directory that contains it.
    pub parent: InodeId,
    /// The last batch that changes it, or for a directory anything in it.
    pub batch: u64,
    /// The target of a symbolic link that was created here.
    pub target: Option<Box<[u8]>>,
}

impl Node {
    /// The directory whose lease applies to it.
    pub fn directory(&self) -> InodeId {
        if self.attr.kind == FileKind::Dir { self.attr.ino } else { self.parent }
    }
    /// Its attributes for a batch.
    pub fn update(&self) -> InodeUpdate {
        let Attr { ino, mode, uid, gid, atime, mtime, ctime, .. } = self.attr;
        InodeUpdate { ino, mode, uid, gid, atime, mtime, ctime, content: None }
    }
    pub fn outcome(&self) -> MetaOutcome {
        let inline = self.attr.kind == FileKind::Symlink;
        MetaOutcome::Attr { attr: self.attr.clone(), layout: self.layout, inline, zero: None }
    }
}

#[derive(Debug)]
pub(super) struct Directory {
    pub entries: BTreeMap<Vec<u8>, (InodeId, FileKind)>,
    pub has_xattrs: bool,
    pub idle_at: Nanos,
    /// Its release has been sent.
    pub is_released: bool,
}

#[derive(Debug, Default)]
pub(super) struct Tree {
    /// The leased directories, their entries other than directories, and removed inodes until that is committed.
    pub nodes: BTreeMap<InodeId, Node>,
    pub directories: BTreeMap<InodeId, Directory>,
}

impl Tree {
    /// Returns a directory unless its release has been sent.
    pub fn readable(&self, ino: InodeId) -> Option<&Directory> {
        self.directories.get(&ino).filter(|directory| !directory.is_released)
    }
    /// Returns an inode whose attributes are decided here.
    pub fn covered(&self, ino: InodeId) -> Option<&Node> {
        self.nodes.get(&ino).filter(|node| node.cover == Cover::Full && self.readable(node.directory()).is_some())
    }
    /// Returns an inode that other sessions can reach only through a directory that is leased here.
    pub fn covered_by_name(&self, ino: InodeId) -> Option<&Node> {
        self.nodes.get(&ino).filter(|node| node.attr.nlink == 1 && self.readable(node.parent).is_some())
    }
    pub fn find(&self, parent: InodeId, name: &[u8]) -> Option<(InodeId, FileKind)> {
        self.directories.get(&parent)?.entries.get(name).copied()
    }
    pub fn note_change(&mut self, ino: InodeId, batch: u64, now: Nanos) {
        let Some(node) = self.nodes.get_mut(&ino) else { return };
        node.batch = batch;
        let directory = node.directory();
        self.nodes.entry(directory).and_modify(|node| node.batch = batch);
        self.directories.entry(directory).and_modify(|directory| directory.idle_at = now + IDLE_TIMEOUT);
    }
    /// Points a name at an inode or removes it, and updates the directory as the metadata servers do.
    pub fn set_entry(&mut self, parent: InodeId, name: &[u8], entry: Option<(InodeId, FileKind)>, time: i64) {
        let (Some(directory), Some(node)) = (self.directories.get_mut(&parent), self.nodes.get_mut(&parent)) else {
            return;
        };
        let before = match entry {
            Some(entry) => directory.entries.insert(name.to_vec(), entry),
            None => directory.entries.remove(name),
        };
        let links = |entry: Option<(InodeId, FileKind)>| u32::from(entry.is_some_and(|e| e.1 == FileKind::Dir));
        node.attr.nlink = (node.attr.nlink + links(entry)).saturating_sub(links(before));
        (node.attr.size, node.attr.mtime, node.attr.ctime) = (directory.entries.len() as u64, time, time);
    }
    /// Drops a released directory with its inodes.
    pub fn remove_directory(&mut self, ino: InodeId) {
        let Some(directory) = self.directories.remove(&ino) else { return };
        self.nodes.remove(&ino);
        for (child, _) in directory.entries.into_values() {
            if self.nodes.get(&child).is_some_and(|node| node.directory() == ino) {
                self.nodes.remove(&child);
            }
        }
    }
    /// Returns the names that refer to these inodes, each with its inode.
    pub fn names_of(&self, is_wanted: impl Fn(InodeId) -> bool) -> Vec<(EntryName, InodeId)> {
        let all = self.directories.iter().flat_map(|(parent, d)| d.entries.iter().map(move |entry| (*parent, entry)));
        all.filter(|(_, (_, (ino, _)))| is_wanted(*ino))
            .map(|(parent, (name, (ino, _)))| ((parent, name.clone()), *ino))
            .collect()
    }
}
