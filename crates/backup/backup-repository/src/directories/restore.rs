//! Restores a tree in batches of entries. The blobs of a batch are fetched in the order of their packs, so that one request serves
//! many small files.

use super::content::{self, Zeros};
use super::links::{FileKey, key_of};
use super::lookup;
use crate::format::node::Node;
use crate::format::pack::BlobKind;
use crate::images::layout::{SPARSE_MARKER_SIZE, id_of_zeros};
use crate::images::restore::{OnDamage, Piece, fetch_all, write_sparse};
use crate::images::session::ReadSession;
use crate::integrity::check::check_directory;
use crate::parallel::{self, Shared};
use crate::storage::blobs::Blobs;
use crate::storage::index::RetainedIndex;
use crate::storage::store::Store;
use crate::storage::trees::TreeReader;
use crate::{Entry, Error, Handle, Id, Monitor, Phase, Progress, Result};
use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

const BATCH_ENTRIES: usize = 1024;

/// The destination of a restore. A directory is the first handle of each tuple.
pub trait TreeSink: Sync {
    /// Creates empty files, directories and other inodes. A sink that resumes a restore of the same backup returns those that exist.
    fn create(&self, new: &[(Handle, &Entry)]) -> io::Result<Vec<Handle>>;

    /// Gives further names to inodes.
    fn link(&self, links: &[(Handle, &[u8], Handle)]) -> io::Result<()>;

    /// Writes come from several threads and in any order, but never overlap. Zeros may be left out.
    fn write_at(&self, file: Handle, offset: u64, data: &[u8]) -> io::Result<()>;

    /// Gives inodes their sizes and attributes, and makes them durable. They get no further writes or entries.
    fn finish(&self, complete: &[(Handle, &Entry)]) -> io::Result<()>;

    /// Returns what an interrupted restore has written to a file, which may be too short. It is `None` for a new file.
    fn read_earlier(&self, _file: Handle, _offset: u64, _length: usize) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    /// A file has zeros in place of damaged data, or a directory lacks its entries. The path starts below the restored entry.
    fn on_damaged(&self, _path: &str) {}
}

/// What a restore has created, counted as in [`crate::DirectorySummary`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    pub size: u64,
    pub files: u64,
    /// The files and directories that are incomplete because of damage in the repository.
    pub damaged: u64,
}

impl Restored {
    /// Describes the damage, if there is any. `path` is where the entry has been restored.
    pub fn describe_damage(&self, path: &str) -> Option<String> {
        (self.damaged > 0).then(|| {
            format!(
                "`{path}` is damaged: the backup has lost data of {} of its files or directories, which the warnings name. \
                 `pstorage metadata report` lists the files until you clear their marks",
                self.damaged
            )
        })
    }
}

/// A directory or another entry of a backup. It holds a shared lock, so no prune can start.
pub struct PathReader {
    session: ReadSession,
    node: Node,
    on_damage: OnDamage,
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
        Ok(Self { node: node.ok_or_else(|| Error::NoSuchPath(path.into()))?, session, on_damage: OnDamage::Fail })
    }

    pub fn set_on_damage(&mut self, on_damage: OnDamage) {
        self.on_damage = on_damage;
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
            let listed = self.session.read(monitor, |blobs| lookup::list(&mut trees, blobs, tree));
            for node in self.on_damage.tolerate(listed)?.unwrap_or_default() {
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
        let mut restore = Restore::new(self, sink, monitor)?;
        restore.restore_batch(&[(parent, node)])?;
        restore.restored.files = u64::from(self.node.subtree.is_none());
        restore.run()
    }

    /// Gives an empty directory the entries and the attributes of this one.
    pub fn restore_into(&self, sink: &dyn TreeSink, directory: Handle, monitor: &dyn Monitor) -> Result<Restored> {
        let tree = self.node.subtree.ok_or(Error::InvalidArgument("only a directory can be restored into another"))?;
        let mut restore = Restore::new(self, sink, monitor)?;
        restore.paths.insert(directory, String::new());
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
    /// The paths of those directories, and of the ones that are being filled.
    paths: HashMap<Handle, String>,
    on_damage: OnDamage,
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
    length: usize,
    is_done: AtomicBool,
}

impl<'a> Restore<'a> {
    fn new(reader: &'a PathReader, sink: &'a dyn TreeSink, monitor: &'a dyn Monitor) -> Result<Self> {
        let (session, on_damage) = (&reader.session, reader.on_damage);
        let trees = session.read(monitor, |blobs| Ok(TreeReader::new(blobs.index)))?;
        let progress = Shared::new(Progress { phase: Phase::Restore, done: 0, total: 0 });
        let (zeros, unfilled, paths, linked, restored) = Default::default();
        Ok(Self { session, sink, monitor, trees, zeros, unfilled, paths, on_damage, linked, progress, restored })
    }

    fn path_of(&self, parent: Handle, entry: &Entry) -> String {
        let name = String::from_utf8_lossy(&entry.name);
        self.paths.get(&parent).map(|above| format!("{above}/{}", name.escape_debug())).unwrap_or_default()
    }

    fn report_damage(&mut self, path: &str) {
        self.restored.damaged += 1;
        self.sink.on_damaged(path);
    }

    fn run(mut self) -> Result<Restored> {
        while !self.unfilled.is_empty() {
            let (mut directories, mut nodes) = (Vec::new(), Vec::new());
            while nodes.len() + directories.len() < BATCH_ENTRIES
                && let Some((directory, entry, tree)) = self.unfilled.pop()
            {
                let listed = self.session.read(self.monitor, |blobs| lookup::list(&mut self.trees, blobs, tree));
                let listed = self.on_damage.tolerate(listed)?;
                if listed.is_none() {
                    self.report_damage(&self.paths[&directory].clone());
                }
                nodes.extend(listed.into_iter().flatten().map(|node| (directory, node)));
                directories.push((directory, entry));
            }
            nodes.chunks(BATCH_ENTRIES).try_for_each(|batch| self.restore_batch(batch))?;
            // A new entry would change a directory's times, and inherit its default access control list.
            let complete = Vec::from_iter(directories.iter().map(|(directory, entry)| (*directory, entry)));
            self.sink.finish(&complete).map_err(Error::TreeSink)?;
            for (directory, _) in &directories {
                self.paths.remove(directory);
            }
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
        for (&handle, (parent, node)) in handles.iter().zip(&new) {
            match node.subtree {
                Some(tree) => {
                    self.paths.insert(handle, self.path_of(*parent, &node.entry));
                    self.unfilled.push((handle, node.entry.clone(), tree));
                }
                None => others.push((handle, node)),
            }
            if let Some(key) = key_of(&node.entry) {
                self.linked.insert(key, (handle, node.entry.links - 1));
            }
        }
        self.link(&links)?;
        let damaged = self.write_content(&others)?;
        let mut marked = HashMap::new();
        for (handle, (parent, node)) in handles.iter().zip(&new).filter(|(handle, _)| damaged.contains(handle)) {
            self.report_damage(&self.path_of(*parent, &node.entry));
            marked.insert(*handle, Entry { is_damaged: true, ..node.entry.clone() });
        }
        let complete =
            Vec::from_iter(others.iter().map(|(handle, node)| (*handle, marked.get(handle).unwrap_or(&node.entry))));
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

    /// Returns the files that lack data because of damage.
    fn write_content(&mut self, files: &[(Handle, &Node)]) -> Result<HashSet<Handle>> {
        let (sink, monitor, on_damage) = (self.sink, self.monitor, self.on_damage);
        let (writes, threads) = self.session.read(monitor, |blobs| {
            Ok((plan_writes(blobs, &mut self.zeros, files, on_damage)?, blobs.store.options.threads))
        })?;
        parallel::for_each(threads, writes.iter(), |write| write.compare(sink))?;
        let pending = || writes.iter().enumerate().filter(|(_, write)| !write.is_done.load(Relaxed));
        let progress = &self.progress;
        progress.lock().total += pending().map(|(_, write)| write.length as u64).sum::<u64>();
        let advance = |bytes: usize| {
            let mut progress = progress.lock();
            progress.done += bytes as u64;
            monitor.report(*progress).continue_value().ok_or(Error::Cancelled)
        };
        advance(0)?;
        let result = self.session.read(monitor, |blobs| {
            fetch_all(blobs, pending().map(|(slot, write)| (slot, write.id)), on_damage, |Piece { slot, .. }, data| {
                let Write { id, file, offset, length, is_done } = &writes[*slot];
                if data.len() != *length {
                    return Err(blobs.report_malformed(BlobKind::Data, *id));
                }
                write_sparse(|offset, data| sink.write_at(*file, offset, data), *offset, data)
                    .map_err(Error::TreeSink)?;
                is_done.store(true, Relaxed);
                advance(data.len())
            })
        });
        on_damage.tolerate(result)?;
        Ok(pending().map(|(_, write)| write.file).collect())
    }
}

impl Write {
    /// Marks the write as done if an interrupted restore has made it.
    fn compare(&self, sink: &dyn TreeSink) -> Result<()> {
        if let Some(mut data) = sink.read_earlier(self.file, self.offset, self.length).map_err(Error::TreeSink)? {
            // A file gets its final hole only when it is finished.
            data.resize(self.length, 0);
            self.is_done.store(Id::of(&data) == self.id, Relaxed);
        }
        Ok(())
    }
}

/// Leaves out the blobs of zeros.
fn plan_writes(blobs: Blobs, zeros: &mut Zeros, files: &[(Handle, &Node)], on_damage: OnDamage) -> Result<Vec<Write>> {
    let mut writes = Vec::new();
    for &(file, node) in files {
        let mut offset = 0;
        for &id in &node.content {
            let length = match on_damage.tolerate(blobs.index.find(BlobKind::Data, id))? {
                Some(copies) => blobs.index.entries[copies.start].blob.plain_length(),
                None => length_of_missing(id, offset, node.entry.size, blobs.store.options.blob_size),
            };
            if zeros.id(length) != Some(id) {
                writes.push(Write { id, file, offset, length, is_done: AtomicBool::new(false) });
            }
            offset += length as u64;
        }
        if offset != node.entry.size {
            let name = String::from_utf8_lossy(&node.entry.name);
            let cause = format!("the backup has {offset} of the {} bytes of {name:?}", node.entry.size);
            return Err(Error::TreeSink(io::Error::other(cause)));
        }
    }
    Ok(writes)
}

/// Only the index has the lengths of blobs, but a backup cuts its files at fixed offsets.
fn length_of_missing(id: Id, offset: u64, size: u64, blob_size: usize) -> usize {
    static MARKER: LazyLock<Id> = LazyLock::new(|| id_of_zeros(SPARSE_MARKER_SIZE));
    let slot = content::geometry(size, blob_size).map_or(0, |geometry| geometry.blob_size);
    if id == *MARKER { SPARSE_MARKER_SIZE } else { size.saturating_sub(offset).min(slot as u64) as usize }
}
