//! `st_blocks` of sparse files.
//!
//! The leader knows only which chunks a file has. The holes within them are known to the chunk servers, and asking those about
//! every file would make `ls -l` slow. The mount asks about the files that lack a chunk, and those in which it has made a hole.

use crate::generations::Generations;
use crate::pending::Continuation;
use crate::system::{FileSystem, Shell, is_writing};
use client::{ClientAnswer, ClientError, ClientOp, SnapshotOp};
use std::collections::BTreeSet;
use std::ops::Range;
use types::{InodeId, Nanos};
use wire::file_snapshots::SnapshotId;
use wire::names::{Attr, FileKind};

const BLOCK: u64 = types::BLOCK as u64;
/// A file whose chunks can hold more bytes is not counted, because each chunk costs a query.
const COUNTED_BYTES_MAX: u64 = 64 << 30;
/// How long `stat` waits for a count.
const TIMEOUT: Nanos = Nanos::from_secs(1);
/// A count misses what another host has buffered, so it expires even if the attributes stay the same.
const VALIDITY: Nanos = Nanos::from_secs(5);
/// For this long after a count, this mount's writes are added to it. Some databases call `fstat` for each transaction.
const EXTRAPOLATION: Nanos = Nanos::from_secs(1);
/// No count starts while this many have timed out and still wait for a server.
const OVERDUE_MAX: usize = 8;

/// The size and the mtime of a file.
type Version = (u64, i64);

#[derive(Clone, Copy, Debug)]
struct Count {
    /// `None` if the count has failed.
    bytes: Option<u64>,
    /// `None` if this mount has written since.
    version: Option<Version>,
    at: Nanos,
}

/// A count in progress, for which a GETATTR or STATX waits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counting {
    pub ino: InodeId,
    is_statx: bool,
    version: Version,
    started: Nanos,
    offset: u64,
    bytes: u64,
}

impl Counting {
    pub fn is_overdue(&self, now: Nanos) -> bool {
        now.since(self.started) >= TIMEOUT
    }
}

#[derive(Debug, Default)]
pub(crate) struct BlockCounts {
    /// The files that may have holes, with their latest counts.
    files: Generations<InodeId, Option<Count>, 4096>,
    overdue: BTreeSet<InodeId>,
}

impl BlockCounts {
    fn note_write(&mut self, ino: InodeId, offset: u64, length: usize) {
        if let Some(Some(count)) = self.files.get_mut(&ino) {
            let touched = (offset % BLOCK + length as u64).next_multiple_of(BLOCK);
            count.bytes = count.bytes.map(|bytes| bytes.saturating_add(touched));
            count.version = None;
        }
    }
    fn discard_count(&mut self, ino: InodeId) {
        if let Some(count) = self.files.get_mut(&ino) {
            *count = None;
        }
    }
    fn note_hole(&mut self, ino: InodeId) {
        if self.files.get(&ino).is_none() {
            self.files.insert(ino, None);
        }
    }
}

impl FileSystem {
    /// Records how an operation that is about to be submitted changes the blocks of its file.
    pub(crate) fn note_block_change(&mut self, op: &ClientOp, sh: &impl Shell) {
        match *op {
            ClientOp::Write { ino, offset, ref data, .. } | ClientOp::WritePage { ino, offset, ref data } => {
                self.note_extent(ino, offset..offset.saturating_add(data.len() as u64), sh);
                self.block_counts.note_write(ino, offset, data.len());
            }
            ClientOp::Append { ino, ref data, .. } => self.block_counts.note_write(ino, 0, data.len()),
            ClientOp::Truncate { ino, size } => {
                self.note_extent(ino, size..size, sh);
                self.block_counts.discard_count(ino);
            }
            ClientOp::Zero { ino, discard, .. } => {
                if discard {
                    self.block_counts.note_hole(ino);
                }
                self.block_counts.discard_count(ino);
            }
            ClientOp::Drop { ino } => _ = self.block_counts.files.remove(&ino),
            _ => {}
        }
    }
    /// Records a hole if a change starts a block or more beyond the end of the file.
    fn note_extent(&mut self, ino: InodeId, changed: Range<u64>, sh: &impl Shell) {
        let file = self.open.get_mut(&ino);
        let size = sh.view(ino).map(|view| view.size).or(file.as_ref().map(|file| file.known_size)).unwrap_or(0);
        if let Some(file) = file {
            file.known_size = size.max(changed.end);
        }
        if changed.start.saturating_sub(size) >= BLOCK {
            self.block_counts.note_hole(ino);
        }
    }

    /// Returns the best known figure for the bytes that a sparse file occupies.
    pub(crate) fn allocated_bytes(&self, attr: &Attr, sh: &impl Shell) -> Option<u64> {
        let count = self.block_counts.files.get(&attr.ino).copied().flatten();
        count.filter(|_| is_countable(attr, sh)).and_then(|count| count.bytes).or(sh.details(attr.ino).allocated)
    }

    /// Returns true if a file may have holes within its chunks, and has no current count.
    pub(crate) fn needs_count(&self, attr: &Attr, sh: &impl Shell) -> bool {
        let known = self.block_counts.files.get(&attr.ino);
        let may_have_holes = known.is_some() || sh.details(attr.ino).allocated.is_some();
        let is_current = |count: Count| match count.version {
            Some(counted) => counted == version_of(attr, sh) && self.now.since(count.at) < VALIDITY,
            None => is_writing(attr.ino, sh) && self.now.since(count.at) < EXTRAPOLATION,
        };
        may_have_holes && is_countable(attr, sh) && !known.copied().flatten().is_some_and(is_current)
    }

    /// Replies to a GETATTR or STATX that may come from stat(2), after a count if the file needs one.
    pub(crate) fn reply_stat(&mut self, unique: u64, attr: &Attr, is_statx: bool, sh: &mut impl Shell) {
        if self.needs_count(attr, sh) {
            let (ino, overdue) = (attr.ino, &self.block_counts.overdue);
            if !overdue.contains(&ino) && overdue.len() < OVERDUE_MAX {
                let version = version_of(attr, sh);
                let counting = Counting { ino, is_statx, version, started: self.now, offset: 0, bytes: 0 };
                return self.query_extents(unique, counting, sh);
            }
            self.block_counts.discard_count(ino);
        }
        self.reply_attr(unique, attr, is_statx, sh);
    }

    fn query_extents(&mut self, unique: u64, counting: Counting, sh: &mut impl Shell) {
        let Counting { ino, offset, version: (size, _), .. } = counting;
        let length = size - offset;
        // Only the query under a lease sees buffered writes, but acquiring a lease would interrupt a writer on another host.
        let op = match is_writing(ino, sh) {
            true => ClientOp::FirstExtents { ino, offset, length },
            false => ClientOp::Snapshot(SnapshotOp::Extents { snapshot: SnapshotId::current(ino), offset, length }),
        };
        self.submit(sh, unique, op, Continuation::Counting(Box::new(counting)));
    }

    pub(crate) fn continue_count(
        &mut self,
        unique: u64,
        mut counting: Counting,
        answer: Result<ClientAnswer, ClientError>,
        sh: &mut impl Shell,
    ) {
        let Ok(ClientAnswer::Extents(extents)) = answer else { return self.end_count(unique, counting, None, sh) };
        // Without extents, the file ends before the size that its writer has reported.
        let Some(last) = extents.last() else { return self.end_count(unique, counting, None, sh) };
        counting.offset = last.offset + last.length;
        counting.bytes += extents.iter().filter(|e| e.data).map(|e| e.length.next_multiple_of(BLOCK)).sum::<u64>();
        let (size, _) = counting.version;
        if counting.offset >= size {
            self.end_count(unique, counting, Some(counting.bytes), sh);
        } else if counting.is_overdue(self.now) {
            self.end_count(unique, counting, None, sh);
        } else {
            self.query_extents(unique, counting, sh);
        }
    }

    /// Lets a request go on without its count, whose query stays pending.
    pub(crate) fn abandon_count(&mut self, unique: u64, counting: Counting, sh: &mut impl Shell) {
        self.block_counts.overdue.insert(counting.ino);
        self.end_count(unique, counting, None, sh);
    }
    pub(crate) fn end_abandoned_count(&mut self, ino: InodeId) {
        self.block_counts.overdue.remove(&ino);
    }

    fn end_count(&mut self, unique: u64, counting: Counting, bytes: Option<u64>, sh: &mut impl Shell) {
        let Counting { ino, is_statx, version: version @ (size, _), .. } = counting;
        self.block_counts.files.remove(&ino);
        let is_dense = bytes.is_some_and(|bytes| bytes >= size) && sh.details(ino).allocated.is_none();
        if !is_dense {
            self.block_counts.files.insert(ino, Some(Count { bytes, version: Some(version), at: self.now }));
        }
        // The attributes may have changed during the count.
        self.get_attributes(unique, ino, is_statx, sh);
    }
}

fn version_of(attr: &Attr, sh: &impl Shell) -> Version {
    let own = sh.view(attr.ino).filter(|_| is_writing(attr.ino, sh));
    own.map_or((attr.size, attr.mtime), |view| (view.size, view.mtime))
}

fn is_countable(attr: &Attr, sh: &impl Shell) -> bool {
    let (size, _) = version_of(attr, sh);
    let in_chunks = sh.details(attr.ino).allocated.unwrap_or(size);
    attr.kind == FileKind::File && size > BLOCK && in_chunks <= COUNTED_BYTES_MAX
}
