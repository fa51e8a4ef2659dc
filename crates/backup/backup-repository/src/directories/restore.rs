//! Restores a tree in batches of entries. The blobs of a batch are fetched in the order of their packs, so that one request serves
//! many small files.

use super::content::Zeros;
use super::links::{FileKey, key_of};
use super::lookup;
use crate::format::node::Node;
use crate::format::pack::BlobKind;
use crate::images::restore::{Piece, fetch_all, write_sparse};
use crate::images::session::ReadSession;
use crate::integrity::check::check_directory;
use crate::parallel::Shared;
use crate::storage::blobs::Blobs;
use crate::storage::index::RetainedIndex;
use crate::storage::store::Store;
use crate::storage::trees::TreeReader;
use crate::{Entry, Error, Handle, Id, Monitor, Phase, Progress, Result};
use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const BATCH_ENTRIES: usize = 1024;

/// The destination of a restore. A directory is the first handle of each tuple.
pub trait TreeSink: Sync {
    /// Creates empty files, directories and other inodes.
    fn create(&self, new: &[(Handle, &Entry)]) -> io::Result<Vec<Handle>>;

    /// Gives further names to inodes.
    fn link(&self, links: &[(Handle, &[u8], Handle)]) -> io::Result<()>;

    /// Writes come from several threads and in any order, but never overlap. Zeros may be left out.
    fn write_at(&self, file: Handle, offset: u64, data: &[u8]) -> io::Result<()>;

    /// Gives inodes their sizes and attributes, and makes them durable. They get no further writes or entries.
    fn finish(&self, complete: &[(Handle, &Entry)]) -> io::Result<()>;
}

/// What a restore has created, counted as in [`crate::DirectorySummary`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    pub size: u64,
    pub files: u64,
}

/// A directory or another entry of a backup. It holds a shared lock, so no prune can start.
pub struct PathReader {
    session: ReadSession,
    node: Node,
}

impl PathReader {
    pub(crate) fn open(
        store: &Arc<Store>,
        index: &Arc<RetainedIndex>,
        backup: Id,
        path: &str,
        monitor: &dyn Monitor,
    ) -> Result<Self> {
        let session = ReadSession::open(store, index, backup, monitor)?;
        if let Some(summary) = session.backup.directory(path) {
            session.read(monitor, |blobs| check_directory(blobs, &session.backup, summary))?;
        }
        let node = session
            .read(monitor, |blobs| lookup::find(&mut TreeReader::new(blobs.index), blobs, session.backup.tree, path))?;
        Ok(Self { node: node.ok_or_else(|| Error::NoSuchPath(path.into()))?, session })
    }

    pub fn entry(&self) -> &Entry {
        &self.node.entry
    }

    /// Returns the sum of the sizes of its files, with their holes. It reads all trees below the entry.
    pub fn size(&self, monitor: &dyn Monitor) -> Result<u64> {
        let mut trees = self.session.read(monitor, |blobs| Ok(TreeReader::new(blobs.index)))?;
        let mut unread = Vec::from_iter(self.node.subtree);
        let mut size = if unread.is_empty() { self.node.entry.size } else { 0 };
        while let Some(tree) = unread.pop() {
            for node in self.session.read(monitor, |blobs| lookup::list(&mut trees, blobs, tree))? {
                match node.subtree {
                    Some(below) => unread.push(below),
                    None => size = size.saturating_add(node.entry.size),
                }
            }
        }
        Ok(size)
    }

    /// Creates the entry in a directory, under `name`. After an error, the sink holds a part of it.
    pub fn restore(&self, sink: &dyn TreeSink, parent: Handle, name: &[u8], monitor: &dyn Monitor) -> Result<Restored> {
        let mut node = self.node.clone();
        node.entry.name = name.into();
        let mut restore = Restore::new(&self.session, sink, monitor)?;
        restore.restore_batch(&[(parent, node)])?;
        restore.restored.files = u64::from(self.node.subtree.is_none());
        restore.run()
    }

    /// Gives an empty directory the entries and the attributes of this one.
    pub fn restore_into(&self, sink: &dyn TreeSink, directory: Handle, monitor: &dyn Monitor) -> Result<Restored> {
        let tree = self.node.subtree.ok_or(Error::InvalidArgument("only a directory can be restored into another"))?;
        let mut restore = Restore::new(&self.session, sink, monitor)?;
        restore.unfilled.push((directory, self.node.entry.clone(), tree));
        restore.run()
    }
}

struct Restore<'a> {
    session: &'a ReadSession,
    sink: &'a dyn TreeSink,
    monitor: &'a dyn Monitor,
    trees: TreeReader,
    zeros: Zeros,
    /// The directories that have been created, and are still empty.
    unfilled: Vec<(Handle, Entry, Id)>,
    /// The inodes that have further links, with the number of those links.
    linked: HashMap<FileKey, (Handle, u64)>,
    /// The total is that of the blobs which have been found so far.
    progress: Shared<Progress>,
    restored: Restored,
}

/// A blob, and its place in a file.
struct Write {
    id: Id,
    file: Handle,
    offset: u64,
    is_done: AtomicBool,
}

impl<'a> Restore<'a> {
    fn new(session: &'a ReadSession, sink: &'a dyn TreeSink, monitor: &'a dyn Monitor) -> Result<Self> {
        let trees = session.read(monitor, |blobs| Ok(TreeReader::new(blobs.index)))?;
        let progress = Shared::new(Progress { phase: Phase::Restore, done: 0, total: 0 });
        let (zeros, unfilled, linked, restored) = Default::default();
        Ok(Self { session, sink, monitor, trees, zeros, unfilled, linked, progress, restored })
    }

    fn run(mut self) -> Result<Restored> {
        while !self.unfilled.is_empty() {
            let (mut directories, mut nodes) = (Vec::new(), Vec::new());
            while nodes.len() + directories.len() < BATCH_ENTRIES
                && let Some((directory, entry, tree)) = self.unfilled.pop()
            {
                let listed = self.session.read(self.monitor, |blobs| lookup::list(&mut self.trees, blobs, tree))?;
                nodes.extend(listed.into_iter().map(|node| (directory, node)));
                directories.push((directory, entry));
            }
            nodes.chunks(BATCH_ENTRIES).try_for_each(|batch| self.restore_batch(batch))?;
            // A new entry would change a directory's times, and inherit its default access control list.
            let complete = Vec::from_iter(directories.iter().map(|(directory, entry)| (*directory, entry)));
            self.sink.finish(&complete).map_err(Error::TreeSink)?;
        }
        Ok(self.restored)
    }

    fn restore_batch(&mut self, batch: &[(Handle, Node)]) -> Result<()> {
        let mut seen = HashSet::new();
        let (links, new): (Vec<_>, Vec<_>) = batch.iter().partition(|(_, Node { entry, .. })| {
            key_of(entry).is_some_and(|key| self.linked.contains_key(&key) || !seen.insert(key))
        });
        let entries = Vec::from_iter(new.iter().map(|(parent, node)| (*parent, &node.entry)));
        let handles = self.sink.create(&entries).map_err(Error::TreeSink)?;
        let mut others = Vec::new();
        for (handle, (_, node)) in handles.into_iter().zip(new) {
            match node.subtree {
                Some(tree) => self.unfilled.push((handle, node.entry.clone(), tree)),
                None => others.push((handle, node)),
            }
            if let Some(key) = key_of(&node.entry) {
                self.linked.insert(key, (handle, node.entry.links - 1));
            }
        }
        self.link(&links)?;
        self.write_content(&others)?;
        let complete = Vec::from_iter(others.iter().map(|(handle, node)| (*handle, &node.entry)));
        self.sink.finish(&complete).map_err(Error::TreeSink)?;
        self.restored.files += batch.len() as u64;
        self.restored.size =
            others.iter().map(|(_, node)| node.entry.size).fold(self.restored.size, u64::saturating_add);
        Ok(())
    }

    fn link(&mut self, nodes: &[&(Handle, Node)]) -> Result<()> {
        let keys = Vec::from_iter(nodes.iter().filter_map(|(_, node)| key_of(&node.entry)));
        let links =
            nodes.iter().zip(&keys).map(|((parent, node), key)| (*parent, &node.entry.name[..], self.linked[key].0));
        self.sink.link(&Vec::from_iter(links)).map_err(Error::TreeSink)?;
        for key in keys {
            if let Some((handle, left @ 2..)) = self.linked.remove(&key) {
                self.linked.insert(key, (handle, left - 1));
            }
        }
        Ok(())
    }

    fn write_content(&mut self, files: &[(Handle, &Node)]) -> Result<()> {
        let (writes, bytes) = self.session.read(self.monitor, |blobs| plan_writes(blobs, &mut self.zeros, files))?;
        let (sink, monitor, progress) = (self.sink, self.monitor, &self.progress);
        progress.lock().total += bytes;
        let advance = |bytes: usize| {
            let mut progress = progress.lock();
            progress.done += bytes as u64;
            monitor.report(*progress).continue_value().ok_or(Error::Cancelled)
        };
        advance(0)?;
        self.session.read(monitor, |blobs| {
            let pending = writes.iter().enumerate().filter(|(_, write)| !write.is_done.load(Relaxed));
            fetch_all(blobs, pending.map(|(slot, write)| (slot, write.id)), |Piece { slot, .. }, data| {
                let Write { file, offset, is_done, .. } = &writes[*slot];
                write_sparse(|offset, data| sink.write_at(*file, offset, data), *offset, data)
                    .map_err(Error::TreeSink)?;
                is_done.store(true, Relaxed);
                advance(data.len())
            })
        })
    }
}

/// Leaves out the blobs of zeros. Also returns the size of the others.
fn plan_writes(blobs: Blobs, zeros: &mut Zeros, files: &[(Handle, &Node)]) -> Result<(Vec<Write>, u64)> {
    let (mut writes, mut bytes) = (Vec::new(), 0);
    for &(file, node) in files {
        let mut offset = 0;
        for &id in &node.content {
            let length = blobs.index.entries[blobs.index.find(BlobKind::Data, id)?.start].blob.plain_length();
            if zeros.id(length) != Some(id) {
                writes.push(Write { id, file, offset, is_done: AtomicBool::new(false) });
                bytes += length as u64;
            }
            offset += length as u64;
        }
        if offset != node.entry.size {
            let name = String::from_utf8_lossy(&node.entry.name);
            let cause = format!("the backup has {offset} of the {} bytes of {name:?}", node.entry.size);
            return Err(Error::TreeSink(io::Error::other(cause)));
        }
    }
    Ok((writes, bytes))
}
