//! Walks the directories of a backup, and stores their files and trees.
//!
//! One thread walks depth first and starts the reads, while the others wait for the data and pack it. The walk does not wait for a
//! directory's files. It queues the directory, whose tree is stored once they are complete. The queue is in post-order, so the trees
//! of a directory's subdirectories are the last that have been stored before its own.

use super::budget::{self, TREE_BYTES_MAX};
use super::content::{self, Zeros};
use super::links::SeenLinks;
use super::lookup;
use crate::format::node::{Node, encode_tree};
use crate::format::pack::BlobKind;
use crate::images::layout::SPARSE_MARKER_SIZE;
use crate::parallel::Shared;
use crate::storage::blobs::Blobs;
use crate::storage::packer::Packer;
use crate::storage::trees::TreeReader;
use crate::{
    DirectoryRequest, Entry, EntryKind, Error, Handle, Id, Monitor, PendingRead, Phase, Progress, Result,
    SourceDirectory, TreeSource,
};
use jiff::Timestamp;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, channel};

const TOO_MANY_ENTRIES: &str = "its entries are too many or too large for one tree; spread them over subdirectories";
const MAX_READS: usize = 128;
const MAX_READ_BYTES: usize = 32 << 20;
/// The walk pauses while the queued directories have more entries than this.
const MAX_QUEUED_NODES: usize = 1 << 16;

/// An earlier backup of a directory.
pub struct Base {
    pub root: Id,
    pub time: Timestamp,
}

pub struct Scanned {
    pub tree: Id,
    pub size: u64,
    pub files: u64,
    pub damaged: u64,
    pub skipped: u64,
}

/// Where the id of a blob belongs.
#[derive(Clone, Copy)]
struct Slot {
    directory: u64,
    node: usize,
    position: usize,
    length: usize,
}

/// A directory whose tree has not been stored yet.
struct Directory {
    path: String,
    nodes: Vec<Node>,
    reads: usize,
    /// The files whose content may be damaged, with their nodes. Content that was intact in the base still is.
    unchecked: Vec<(Handle, usize)>,
    /// The nodes of the files that cannot be read.
    skipped: BTreeSet<usize>,
    /// The nodes whose size has been counted under another name.
    further_links: BTreeSet<usize>,
}

/// A directory between the top and the walk's position.
struct Level {
    directory: u64,
    /// The subdirectories that are left, last first. Each has its node, and its tree in the base.
    subdirectories: Vec<(Handle, usize, Option<Id>)>,
}

struct Scan<'a, 'p, 's> {
    blobs: Blobs<'a>,
    packer: &'a Packer<'p>,
    source: &'s dyn TreeSource,
    monitor: &'a dyn Monitor,
    trees: TreeReader,
    zeros: Zeros,
    links: SeenLinks,
    started: Sender<(Slot, PendingRead<'s>)>,
    completed: Receiver<(Slot, io::Result<Result<Id>>)>,
    /// By the order in which they were entered.
    directories: HashMap<u64, Directory>,
    entered: u64,
    /// The files that are being read, by directory and node. Each has the number of its reads, and one more until all are started.
    open_files: HashMap<(u64, usize), (Handle, usize)>,
    queue: VecDeque<u64>,
    queued_nodes: usize,
    /// The trees whose parents have not been stored yet.
    stored: Vec<Id>,
    reads: usize,
    read_bytes: usize,
    totals: Totals,
}

#[derive(Clone, Copy, Default)]
struct Totals {
    size: u64,
    files: u64,
    damaged: u64,
    skipped: u64,
    read: u64,
    /// Unlike `size`, it counts a file for each of its links.
    listed: u64,
    /// The bytes that have been stored or skipped.
    done: u64,
    expected: u64,
}

/// Also returns the number of bytes that were read.
pub fn run(
    blobs: Blobs,
    packer: &Packer,
    request: &DirectoryRequest,
    bases: &[Option<Base>],
    monitor: &dyn Monitor,
) -> Result<(Vec<Scanned>, u64)> {
    let ((started, reads), (results, completed)) = (channel::<(Slot, PendingRead)>(), channel());
    let (reads, has_ended) = (Shared::new(reads), AtomicBool::new(false));
    let next = || reads.lock().recv().ok().filter(|_| !has_ended.load(Relaxed));
    std::thread::scope(|scope| {
        for results in vec![results; blobs.store.options.threads] {
            scope.spawn(move || {
                while let Some((slot, read)) = next() {
                    let data = read().and_then(|data| match data.len() == slot.length {
                        true => Ok(data),
                        false => Err(io::Error::other("it has changed during the backup")),
                    });
                    _ = results.send((slot, data.map(|data| packer.add(BlobKind::Data, &data))));
                }
            });
        }
        let mut scan = Scan {
            blobs,
            packer,
            source: request.source,
            monitor,
            trees: TreeReader::new(blobs.index),
            zeros: Zeros::default(),
            links: SeenLinks::default(),
            started,
            completed,
            directories: HashMap::new(),
            entered: 0,
            open_files: HashMap::new(),
            queue: VecDeque::new(),
            queued_nodes: 0,
            stored: Vec::new(),
            reads: 0,
            read_bytes: 0,
            totals: Totals { expected: request.expected_bytes, ..Totals::default() },
        };
        let all = request.directories.iter().zip(bases).map(|(top, base)| scan.walk(top, base.as_ref()));
        let scanned = all.collect::<Result<Vec<_>>>();
        has_ended.store(true, Relaxed);
        Ok((scanned?, scan.totals.read))
    })
}

impl Scan<'_, '_, '_> {
    fn walk(&mut self, top: &SourceDirectory, base: Option<&Base>) -> Result<Scanned> {
        self.links = SeenLinks::default();
        let (before, time) = (self.totals, base.map_or(0, |base| base.time.as_nanosecond()));
        let old = base.map_or(Ok(None), |base| lookup::find(&mut self.trees, self.blobs, base.root, &top.path()));
        let old = self.ignore_damage(old)?.and_then(|node| node.subtree);
        let mut levels = vec![self.enter(top.handle, top.path(), old, time)?];
        while let Some(level) = levels.last_mut() {
            let directory = level.directory;
            if let Some((handle, node, old)) = level.subdirectories.pop() {
                levels.push(self.enter(handle, self.path_of(directory, node), old, time)?);
            } else {
                levels.pop();
                self.queued_nodes += 1 + self.directories[&directory].nodes.len();
                self.queue.push_back(directory);
                self.store_trees(MAX_QUEUED_NODES)?;
            }
        }
        self.store_trees(0)?;
        let tree = self.stored.pop().expect("the top directory was queued last");
        let Totals { size, files, damaged, skipped, .. } = self.totals;
        Ok(Scanned {
            tree,
            size: size - before.size,
            files: files - before.files,
            damaged: damaged - before.damaged,
            skipped: skipped - before.skipped,
        })
    }

    /// Without its base, a directory is read completely.
    fn ignore_damage<T: Default>(&self, result: Result<T>) -> Result<T> {
        self.packer.avoid(&self.blobs.damaged_packs.lock());
        result.or_else(|error| if error.is_damage() { Ok(T::default()) } else { Err(error) })
    }

    fn path_of(&self, directory: u64, node: usize) -> String {
        let Directory { path, nodes, .. } = &self.directories[&directory];
        join(path, &nodes[node].entry)
    }

    fn report_skipped(&mut self, path: &str, cause: &io::Error) {
        self.totals.skipped += 1;
        self.source.on_skipped(&printable(path), cause);
    }

    /// Skips a file that cannot be read, or fails if the error does not concern that file alone.
    fn skip(&mut self, directory: u64, node: usize, error: io::Error) -> Result<()> {
        let path = self.path_of(directory, node);
        if error.kind() != io::ErrorKind::InvalidData {
            return Err(file_error(&path, error));
        }
        if self.directory(directory).skipped.insert(node) {
            self.report_skipped(&path, &error);
        }
        Ok(())
    }

    /// Returns a directory's entries by name, without those that are excluded or cannot be stored.
    fn list(&mut self, handle: Handle, path: &str) -> Result<Vec<(Handle, Entry)>> {
        let mut entries = self.source.list(handle).map_err(|error| file_error(path, error))?;
        entries.retain(|(_, entry)| !self.source.is_excluded(path, &entry.name));
        entries.sort_unstable_by(|(_, a), (_, b)| a.name.cmp(&b.name));
        let blob_size = self.blobs.store.options.blob_size;
        let Some(oversized) = budget::oversized(&entries, blob_size) else {
            self.report_skipped(path, &io::Error::other(TOO_MANY_ENTRIES));
            return Ok(Vec::new());
        };
        for (_, entry) in oversized.iter().map(|position| &entries[*position]) {
            let cause = match content::geometry(entry.size, blob_size) {
                Some(_) => "the files of its directory are too large for one tree; spread them over subdirectories",
                None => "it is larger than 32 TiB",
            };
            self.report_skipped(&join(path, entry), &io::Error::other(cause));
        }
        remove_positions(&mut entries, &oversized.into_iter().collect());
        Ok(entries)
    }

    fn directory(&mut self, number: u64) -> &mut Directory {
        self.directories.get_mut(&number).expect("a directory stays until its reads have ended")
    }

    /// Lists a directory, and starts to read its new and changed files.
    fn enter(&mut self, handle: Handle, path: String, old: Option<Id>, old_time: i128) -> Result<Level> {
        let entries = self.list(handle, &path)?;
        let old = old.map_or(Ok(Vec::new()), |tree| lookup::list(&mut self.trees, self.blobs, tree));
        let mut old = self.ignore_damage(old)?;
        let (mut nodes, mut subdirectories, mut changed) = (Vec::new(), Vec::new(), Vec::new());
        let mut unchecked = Vec::new();
        let mut further_links = BTreeSet::new();
        for (position, (handle, entry)) in entries.into_iter().enumerate() {
            let old = old.binary_search_by(|old| old.entry.name.cmp(&entry.name)).ok().map(|found| &mut old[found]);
            let mut node = Node::from(entry);
            let is_reusable = |old: &Node| {
                content::is_unchanged(&node.entry, old, old_time)
                    && old.content.iter().all(|id| self.packer.can_reuse(BlobKind::Data, *id))
            };
            match (node.entry.kind, old) {
                (EntryKind::Directory, old) => subdirectories.push((handle, position, old.and_then(|old| old.subtree))),
                (EntryKind::File, Some(old)) if is_reusable(old) => {
                    node.content = std::mem::take(&mut old.content);
                    self.totals.done += node.entry.size;
                    unchecked.extend(old.entry.is_damaged.then_some((handle, position)));
                }
                (EntryKind::File, _) if node.entry.size > 0 => changed.push((handle, position)),
                _ => {}
            }
            if self.links.insert(&node.entry) {
                self.totals.size = self.totals.size.saturating_add(node.entry.size);
            } else {
                further_links.insert(position);
            }
            self.totals.listed = self.totals.listed.saturating_add(node.entry.size);
            self.totals.files += 1;
            nodes.push(node);
        }
        drop(old);
        self.entered += 1;
        let directory = self.entered;
        unchecked.extend(&changed);
        self.directories
            .insert(directory, Directory { path, nodes, reads: 0, unchecked, skipped: BTreeSet::new(), further_links });
        changed.into_iter().try_for_each(|(handle, node)| self.read_file(handle, directory, node))?;
        self.report_progress()?;
        subdirectories.reverse();
        Ok(Level { directory, subdirectories })
    }

    fn read_file(&mut self, file: Handle, directory: u64, node: usize) -> Result<()> {
        let size = self.directories[&directory].nodes[node].entry.size;
        let geometry = content::geometry(size, self.blobs.store.options.blob_size).expect("larger files are skipped");
        let mut has_data = vec![geometry.slot_count() == 1; geometry.slot_count()];
        if geometry.slot_count() > 1 {
            let mut mark = |range| has_data[geometry.slots(range)].fill(true);
            if let Err(error) = self.source.allocated(file, size, &mut mark) {
                self.skip(directory, node, error)?;
            }
        }
        self.open_files.insert((directory, node), (file, 1));
        let mut has_marker = false;
        for (slot, has_data) in has_data.into_iter().enumerate() {
            let (offset, length) = (geometry.offset(slot), geometry.length(slot));
            if self.directories[&directory].skipped.contains(&node) {
                self.totals.done += size - offset;
                break;
            } else if has_data {
                self.start_read(file, directory, node, offset, length)?;
                continue;
            }
            let is_marker = length.is_multiple_of(SPARSE_MARKER_SIZE) && !std::mem::replace(&mut has_marker, true);
            let blob_size = if is_marker { SPARSE_MARKER_SIZE } else { length };
            let id = self.store_zeros(blob_size)?;
            self.directory(directory).nodes[node].content.extend(vec![id; length / blob_size]);
            self.totals.done += length as u64;
        }
        self.release_file(directory, node);
        Ok(())
    }

    fn store_zeros(&mut self, length: usize) -> Result<Id> {
        match self.zeros.id(length).filter(|id| self.packer.contains(BlobKind::Data, *id)) {
            Some(id) => Ok(id),
            None => self.packer.add(BlobKind::Data, &vec![0; length]),
        }
    }

    fn start_read(&mut self, file: Handle, directory: u64, node: usize, offset: u64, length: usize) -> Result<()> {
        while self.reads >= MAX_READS || self.read_bytes >= MAX_READ_BYTES {
            self.complete_read()?;
        }
        self.totals.read += length as u64;
        self.report(Phase::ReadFiles, self.totals.read, self.totals.read)?;
        (self.reads, self.read_bytes) = (self.reads + 1, self.read_bytes + length);
        self.open_files.entry((directory, node)).and_modify(|(_, reads)| *reads += 1);
        let Directory { nodes, reads, .. } = self.directory(directory);
        *reads += 1;
        let slot = Slot { directory, node, position: nodes[node].content.len(), length };
        nodes[node].content.push(Id([0; 32]));
        let read = self.source.read(file, offset..offset + length as u64);
        self.started.send((slot, read)).expect("the receiver outlives the scan");
        // With a low rate limit, the reads in flight never reach their limit.
        while let Ok((slot, result)) = self.completed.try_recv() {
            self.on_completed(slot, result)?;
        }
        Ok(())
    }

    fn complete_read(&mut self) -> Result<()> {
        let (slot, result) = self.completed.recv().expect("another thread panicked");
        self.on_completed(slot, result)
    }

    fn on_completed(&mut self, slot: Slot, result: io::Result<Result<Id>>) -> Result<()> {
        let Slot { directory, node, position, length } = slot;
        match result {
            Ok(id) => self.directory(directory).nodes[node].content[position] = id?,
            Err(error) => self.skip(directory, node, error)?,
        }
        self.directory(directory).reads -= 1;
        (self.reads, self.read_bytes) = (self.reads - 1, self.read_bytes - length);
        self.totals.done += length as u64;
        self.release_file(directory, node);
        self.report_progress()
    }

    fn release_file(&mut self, directory: u64, node: usize) {
        let (file, reads) = self.open_files.remove(&(directory, node)).expect("the file is open");
        match reads {
            1 => self.source.close(file),
            _ => _ = self.open_files.insert((directory, node), (file, reads - 1)),
        }
    }

    /// Stores the trees that are complete, and waits for more until at most `leave` nodes are queued.
    fn store_trees(&mut self, leave: usize) -> Result<()> {
        while let Some(&next) = self.queue.front() {
            if self.directories[&next].reads == 0 {
                self.queue.pop_front();
                let directory = self.directories.remove(&next).expect("it has just been found");
                self.store_tree(directory)?;
            } else if self.queued_nodes > leave {
                self.complete_read()?;
            } else {
                break;
            }
        }
        Ok(())
    }

    fn store_tree(&mut self, directory: Directory) -> Result<()> {
        let Directory { path, mut nodes, mut unchecked, skipped, further_links, .. } = directory;
        self.queued_nodes -= 1 + nodes.len();
        unchecked.retain(|(_, node)| !skipped.contains(node));
        // The check follows the reads, because a read that waits for a lost chunk gets zeros once that loss is accepted.
        let files = Vec::from_iter(unchecked.iter().map(|&(file, node)| (file, nodes[node].entry.size)));
        let marks = self.source.are_damaged(&files).map_err(|error| file_error(&path, error))?;
        for ((_, node), is_damaged) in unchecked.into_iter().zip(marks) {
            nodes[node].entry.is_damaged = is_damaged;
            self.totals.damaged += u64::from(is_damaged);
        }
        for node in nodes.iter_mut().rev().filter(|node| node.entry.kind == EntryKind::Directory) {
            node.subtree = Some(self.stored.pop().expect("the subdirectories were queued first"));
        }
        self.totals.files -= skipped.len() as u64;
        self.totals.size -= skipped.difference(&further_links).map(|node| nodes[*node].entry.size).sum::<u64>();
        remove_positions(&mut nodes, &skipped);
        let tree = encode_tree(nodes);
        if tree.len() > TREE_BYTES_MAX {
            return Err(file_error(&path, io::Error::other(TOO_MANY_ENTRIES)));
        }
        self.stored.push(self.packer.add(BlobKind::Tree, &tree)?);
        Ok(())
    }

    fn report_progress(&self) -> Result<()> {
        self.report(Phase::BackUpFiles, self.totals.done, self.totals.expected.max(self.totals.listed))
    }

    fn report(&self, phase: Phase, done: u64, total: u64) -> Result<()> {
        self.monitor.report(Progress { phase, done, total }).continue_value().ok_or(Error::Cancelled)
    }
}

fn join(directory: &str, entry: &Entry) -> String {
    format!("{directory}/{}", String::from_utf8_lossy(&entry.name))
}

/// A name may contain line ends and escape sequences.
fn printable(path: &str) -> String {
    path.escape_debug().to_string()
}

fn file_error(path: &str, error: io::Error) -> Error {
    Error::File { path: printable(path), error }
}

fn remove_positions<T>(all: &mut Vec<T>, unwanted: &BTreeSet<usize>) {
    let mut positions = 0..;
    all.retain(|_| positions.next().is_some_and(|position| !unwanted.contains(&position)));
}
