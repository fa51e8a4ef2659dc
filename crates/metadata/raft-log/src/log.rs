//! The open log. Appends are grouped into batches, of which one at a time is written and flushed. Segment
//! preallocation, snapshot files, superblock updates and file removal run concurrently with them.

mod snapshots;

pub use snapshots::SnapshotPurpose;

use crate::block::{BLOCK, Identity, SUPER, SegmentHead, SuperBlock, segment_name};
use crate::check::Check;
use crate::error::{Corruption, LogError};
use crate::record::{
    BATCH_HEAD, Base, ENTRY_MAX, HardState, LogEntry, PREAMBLE, RECORD_HEAD, Record, batch_span, write_buffer,
};
use crate::rules::LogRules;
use crate::sector;
use crate::snapshot_writer::{SnapshotFile, Snapshots};
use bytes::Bytes;
use host::buffer::AlignedBuf;
use host::disk::{DiskDone, DiskError, DiskErrorKind, DiskOp, FileId, Tag};
use std::collections::{BTreeMap, VecDeque};

/// Identifies an append or a snapshot. The caller assigns increasing values.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

/// Changes that become durable atomically.
#[derive(Clone, Default, Debug)]
pub struct Append {
    /// The staged snapshot from a peer replaces the whole log. Any entries follow it.
    pub restart: bool,
    /// Consecutive entries of at most [`ENTRY_MAX`] bytes each. They may overwrite a suffix of the log.
    pub entries: Vec<LogEntry>,
    /// The new hard state, if it changed.
    pub hard: Option<HardState>,
}

/// The completion of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Done {
    /// This append and all earlier ones are durable.
    Persisted(Ticket),
    /// A local snapshot is durable, and the log now starts at this base.
    SnapshotSaved(Ticket, Base),
    /// A snapshot from a peer is durable. The log is unchanged until an append installs it.
    SnapshotStaged(Ticket),
    /// A snapshot was abandoned for the given reason. The log is unchanged.
    SnapshotAbandoned(Ticket, String),
    /// [`Log::read_snapshot`] has finished. It has no data if the read failed.
    SnapshotRead(Ticket, Option<Bytes>),
    /// [`Log::check`] has finished and found this corruption.
    Checked(Ticket, Vec<Corruption>),
    /// [`Log::stop`] has finished. The log must not be used any more.
    Stopped(Ticket),
}

/// Counters since the log was opened.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct LogStats {
    /// Batches made durable.
    pub batches: u64,
    /// Appends in those batches.
    pub appends: u64,
    /// The on-disk size of those batches, including padding.
    pub bytes: u64,
    /// Segments started.
    pub segments: u64,
    /// Files removed.
    pub removed: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Seg {
    pub number: u64,
    pub file: FileId,
    pub first_seq: u64,
    /// The length of the segment's durable prefix in bytes.
    pub end: u64,
    pub max_index: u64,
}

/// Maximum size of a batch in bytes, unless a single append is larger.
const MAX_BATCH_BYTES: usize = 4 << 20;

enum Item {
    Append {
        ticket: Ticket,
        append: Append,
        /// The index and term of the snapshot from which the log restarts.
        restart: Option<(u64, u64)>,
    },
    /// A hard state update that does not justify a flush of its own.
    CommitUpdate(HardState),
    /// A base record for a local snapshot whose file is durable.
    Base { ticket: Ticket, base: Base },
}
impl Item {
    fn bytes(&self) -> usize {
        match self {
            Item::Append { append, .. } => {
                append.entries.iter().map(|e| RECORD_HEAD + e.data.len()).sum::<usize>() + PREAMBLE
            }
            Item::Base { .. } | Item::CommitUpdate(_) => PREAMBLE,
        }
    }
}

enum NextSegment {
    None,
    Creating { number: u64, size: u64 },
    Ready { number: u64, size: u64, file: FileId },
}

struct InFlightBatch {
    tickets: Vec<Ticket>,
    snapshots: Vec<(Ticket, Base)>,
    bytes: u64,
    /// The batch is the first of its segment.
    starts_segment: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpKind {
    Batch,
    BatchFlush,
    SegmentCreate,
    SnapCreate,
    SnapPiece,
    SnapFlush,
    /// A read of this many bytes of snapshot data.
    SnapRead(Ticket, usize),
    Remove,
    Super,
    SuperFlush,
    Check,
}

/// An open log. Its inputs are [`Self::append`], [`Self::begin_snapshot`], [`Self::stop`], [`Self::complete`] and
/// [`Self::retry`]; [`Self::poll`] returns its effects.
pub struct Log {
    rules: LogRules,
    id: Identity,
    pub(crate) sup: SuperBlock,
    pub(crate) super_file: FileId,
    pub(crate) super_busy: bool,
    pub(crate) super_wanted: bool,
    segs: VecDeque<Seg>,
    file: FileId,
    size: u64,
    at: u64,
    next_segment: NextSegment,
    /// The segment size that the waiting batch needs.
    need: Option<u64>,
    seq: u64,
    hard: HardState,
    base: Base,
    next_index: u64,
    queue: VecDeque<Item>,
    in_flight: Option<InFlightBatch>,
    pub(crate) snapshots: Snapshots,
    trash: VecDeque<String>,
    trash_busy: bool,
    stop: Option<Ticket>,
    stopped: bool,
    full: Option<DiskError>,
    failed: Option<LogError>,
    tags: BTreeMap<Tag, OpKind>,
    next_tag: u64,
    done: Vec<Done>,
    stats: LogStats,
    pub(crate) check: Option<Check>,
    /// Segments up to this number may be corrupt, so nothing more is written to them.
    pub(crate) corrupt_through: u64,
}

impl Log {
    pub(crate) fn from_recovery(
        sup: SuperBlock,
        super_file: FileId,
        segs: Vec<Seg>,
        (file, size, at): (FileId, u64, u64),
        seq: u64,
        (hard, base, next_index): (HardState, Base, u64),
        rules: LogRules,
        snapshot: SnapshotFile,
    ) -> Log {
        Log {
            rules,
            id: sup.id,
            sup,
            super_file,
            super_busy: false,
            super_wanted: false,
            segs: segs.into(),
            file,
            size,
            at,
            next_segment: NextSegment::None,
            need: None,
            seq,
            hard,
            base,
            next_index,
            queue: VecDeque::new(),
            in_flight: None,
            snapshots: Snapshots::new(snapshot),
            trash: VecDeque::new(),
            trash_busy: false,
            stop: None,
            stopped: false,
            full: None,
            failed: None,
            tags: BTreeMap::new(),
            next_tag: 0,
            done: Vec::new(),
            stats: LogStats::default(),
            check: None,
            corrupt_through: 0,
        }
    }
    /// Returns the segments that contain durable data.
    pub(crate) fn durable_segments(&self) -> impl Iterator<Item = Seg> + '_ {
        self.segs.iter().copied().filter(|s| s.end > 0)
    }
    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.is_some()
    }
    pub(crate) fn push_done(&mut self, done: Done) {
        self.done.push(done);
    }
    /// Returns true if a segment is known to be corrupt. Only a snapshot that moves the base past it removes it.
    pub fn has_corrupt_segments(&self) -> bool {
        self.segs.front().is_some_and(|s| s.number <= self.corrupt_through)
    }

    /// Queues an append, which completes with [`Done::Persisted`].
    ///
    /// Panics on caller bugs: an entry larger than [`ENTRY_MAX`], a restart without a staged snapshot, or an append after
    /// [`Self::stop`].
    pub fn append(&mut self, ticket: Ticket, append: Append) {
        assert!(self.stop.is_none(), "append after stop");
        assert!(append.entries.iter().all(|e| e.data.len() <= ENTRY_MAX), "an entry is larger than {ENTRY_MAX} bytes");
        let restart = append.restart.then(|| self.snapshots.install().expect("a restart needs a staged snapshot"));
        self.queue.push_back(Item::Append { ticket, append, restart });
    }

    /// Queues a hard state in which only `commit` has changed. It becomes durable with the next batch. Losing it is
    /// safe, because the commit index can be learned again.
    pub fn update_commit(&mut self, hard: HardState) {
        if let Some(Item::CommitUpdate(h)) = self.queue.back_mut() {
            *h = hard;
        } else if self.stop.is_none() {
            self.queue.push_back(Item::CommitUpdate(hard));
        }
    }

    /// Shuts down cleanly: makes everything queued durable, then sets the clean flag in the superblock. An unfinished
    /// snapshot is discarded.
    pub fn stop(&mut self, ticket: Ticket) {
        self.discard_snapshot();
        self.stop.get_or_insert(ticket);
    }

    /// Retries file creation after the disk was full. Call it periodically.
    pub fn retry(&mut self) {
        self.full = None;
    }

    /// Returns the error that is blocking appends if the disk has no space for the next segment or a peer's snapshot.
    pub fn disk_full_error(&self) -> Option<&DiskError> {
        self.full.as_ref()
    }
    /// Returns the error if the log has failed. A failure is permanent, and the process must exit.
    pub fn failure(&self) -> Option<&LogError> {
        self.failed.as_ref()
    }
    /// Returns the counters.
    pub fn stats(&self) -> LogStats {
        self.stats
    }
    /// Returns true if nothing is queued or in flight.
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.in_flight.is_none() && self.snapshots.backlog().is_none() && self.tags.is_empty()
    }

    pub(crate) fn submit(&mut self, what: OpKind, op: DiskOp, ops: &mut Vec<(Tag, DiskOp)>) {
        self.next_tag += 1;
        let tag = Tag(self.next_tag);
        self.tags.insert(tag, what);
        ops.push((tag, op));
    }

    /// Appends the disk operations to start to `ops`, and completed requests to `done`.
    pub fn poll(&mut self, ops: &mut Vec<(Tag, DiskOp)>, done: &mut Vec<Done>) {
        if self.failed.is_none() && !self.stopped {
            self.step_snapshot(ops);
            self.start_batch(ops);
            self.preallocate_segment(ops);
            self.remove_one(ops);
            self.write_super(ops);
            self.step_check(ops);
        }
        done.append(&mut self.done);
    }

    fn start_batch(&mut self, ops: &mut Vec<(Tag, DiskOp)>) {
        let notes = self.queue.iter().all(|i| matches!(i, Item::CommitUpdate(_)));
        if self.in_flight.is_some() || notes && self.stop.is_none() {
            return;
        }
        let (mut n, mut bytes) = (0, 0);
        for item in &self.queue {
            bytes += item.bytes();
            if n > 0 && bytes > MAX_BATCH_BYTES {
                bytes -= item.bytes();
                break;
            }
            n += 1;
        }
        if n == 0 {
            return;
        }
        // This is an upper bound: each item counts its own base and hard state, and a new segment repeats both.
        let span = sector::span(BATCH_HEAD + bytes + PREAMBLE) as u64;
        let corrupt = self.segs.back().is_some_and(|s| s.number <= self.corrupt_through);
        let begin = self.at + span > self.size || corrupt;
        if begin {
            let want = (BLOCK as u64 + span).max(self.sup.segment_bytes);
            match self.next_segment {
                NextSegment::Ready { size, .. } if size >= want => {}
                _ => {
                    self.need = Some(want);
                    return;
                }
            }
        }
        let mut flight = InFlightBatch { tickets: Vec::new(), snapshots: Vec::new(), bytes: 0, starts_segment: begin };
        let mut records = Vec::new();
        if begin {
            records.push(Record::Base { base: self.base, restart: false });
            records.extend(self.rules.segments_repeat_state.then_some(Record::Hard(self.hard)));
        }
        let (mut max_index, next_index) = (0, self.next_index);
        for item in self.queue.drain(..n) {
            match item {
                Item::Append { ticket, append, restart } => {
                    if let Some((index, term)) = restart {
                        self.base = Base { index, term, first: index + 1, prev_term: term };
                        self.next_index = index + 1;
                        records.push(Record::Base { base: self.base, restart: true });
                    }
                    // Write the hard state first, so that an entry never precedes its term in the log.
                    if let Some(h) = append.hard {
                        self.hard = h;
                        records.extend(self.rules.votes_stored.then_some(Record::Hard(h)));
                    }
                    for e in append.entries {
                        max_index = max_index.max(e.index);
                        self.next_index = e.index + 1;
                        records.push(Record::Entry(e));
                    }
                    flight.tickets.push(ticket);
                }
                Item::CommitUpdate(hard) => {
                    self.hard = hard;
                    records.push(Record::Hard(hard));
                }
                Item::Base { ticket, base } if base.index > self.base.index => {
                    self.base = base;
                    records.push(Record::Base { base, restart: false });
                    flight.snapshots.push((ticket, base));
                }
                Item::Base { ticket, base } => {
                    let why = format!("a snapshot from a peer superseded the one at index {}", base.index);
                    self.done.push(Done::SnapshotAbandoned(ticket, why));
                }
            }
        }
        if records.is_empty() && flight.tickets.is_empty() {
            return;
        }
        let mut head = None;
        if begin
            && let NextSegment::Ready { number, size, file } =
                std::mem::replace(&mut self.next_segment, NextSegment::None)
        {
            (self.file, self.size, self.at) = (file, size, 0);
            self.segs.push_back(Seg { number, file, first_seq: self.seq, end: 0, max_index: 0 });
            self.stats.segments += 1;
            head = Some(SegmentHead { id: self.id, number, first_seq: self.seq, next_index }.encode());
        }
        let seg = self.segs.back_mut().expect("a log always has an active segment");
        seg.max_index = seg.max_index.max(max_index);
        let number = seg.number;
        debug_assert!(batch_span(&records) as u64 <= span, "the batch fits its computed upper bound");
        let data = write_buffer(head, self.id, number, self.seq, self.at, &records);
        flight.bytes = data.len() as u64;
        let op = DiskOp::Write { file: self.file, offset: self.at, data: vec![data] };
        self.at += flight.bytes;
        self.seq += 1;
        if !self.rules.base_before_removal {
            self.remove_obsolete_files();
        }
        self.in_flight = Some(flight);
        self.submit(OpKind::Batch, op, ops);
    }

    fn preallocate_segment(&mut self, ops: &mut Vec<(Tag, DiskOp)>) {
        if self.full.is_some() || self.stop.is_some() && self.need.is_none() {
            return;
        }
        let want = self.need.unwrap_or(0).max(self.sup.segment_bytes);
        let number = match self.next_segment {
            NextSegment::None => self.segs.back().map_or(1, |s| s.number) + 1,
            NextSegment::Ready { number, size, .. } if size < want => {
                self.trash.push_back(segment_name(number));
                number + 1
            }
            _ => return,
        };
        self.next_segment = NextSegment::Creating { number, size: want };
        self.submit(OpKind::SegmentCreate, DiskOp::Create { name: segment_name(number), size: want }, ops);
    }

    fn remove_one(&mut self, ops: &mut Vec<(Tag, DiskOp)>) {
        // Remove files one at a time and oldest first, so that the remaining segments are always a suffix of the log.
        if self.trash_busy {
            return;
        }
        if let Some(name) = self.trash.pop_front() {
            self.trash_busy = true;
            self.submit(OpKind::Remove, DiskOp::Remove { name }, ops);
        }
    }

    fn write_super(&mut self, ops: &mut Vec<(Tag, DiskOp)>) {
        if self.super_busy {
            return;
        }
        let ending = self.stop.is_some() && self.is_idle() && self.trash.is_empty() && !self.trash_busy;
        if !ending && !self.super_wanted {
            return;
        }
        self.super_wanted = false;
        self.super_busy = true;
        self.sup.generation += 1;
        self.sup.clean = ending;
        let open = self.in_flight.is_some() && self.rules.durable_seq_is_durable;
        self.sup.durable_seq = self.seq - 1 - u64::from(open);
        let data = vec![AlignedBuf::from_slice(&self.sup.encode()).freeze()];
        let op = DiskOp::Write { file: self.super_file, offset: self.sup.offset(), data };
        self.submit(OpKind::Super, op, ops);
    }

    fn batch_done(&mut self) {
        let flight = self.in_flight.take().expect("a batch is in flight until its flush completes");
        // Record the durable sequence number in the superblock once per segment.
        self.super_wanted |= flight.starts_segment;
        self.stats.batches += 1;
        self.stats.appends += flight.tickets.len() as u64;
        self.stats.bytes += flight.bytes;
        self.done.extend(flight.tickets.into_iter().map(Done::Persisted));
        self.done.extend(flight.snapshots.into_iter().map(|(t, b)| Done::SnapshotSaved(t, b)));
        if let Some(s) = self.segs.back_mut() {
            s.end = self.at;
        }
        // The base is durable in the active segment, so files before it can be removed.
        self.remove_obsolete_files();
    }
    fn remove_obsolete_files(&mut self) {
        while let Some(old) = self.snapshots.drop_older(self.base.index) {
            self.trash.push_back(old);
        }
        while self.segs.len() > 1 && self.segs[0].max_index < self.base.first {
            let old = self.segs.pop_front().expect("length was checked");
            self.trash.push_back(segment_name(old.number));
        }
    }

    /// Handles the completion of a disk operation from [`Self::poll`]. Unknown tags are ignored.
    pub fn complete(&mut self, tag: Tag, result: DiskDone, ops: &mut Vec<(Tag, DiskOp)>) {
        let Some(what) = self.tags.remove(&tag) else { return };
        if self.failed.is_some() {
            return;
        }
        match (what, result) {
            (OpKind::Check, result) => self.check_read(result),
            (OpKind::SnapCreate | OpKind::SnapPiece | OpKind::SnapFlush, result) => {
                self.complete_snapshot_op(what, result)
            }
            (OpKind::SnapRead(ticket, len), DiskDone::Data(data)) => {
                self.done.push(Done::SnapshotRead(ticket, Some(data.slice(..len))))
            }
            // The file may have been removed meanwhile. Otherwise the next scrub reports the error.
            (OpKind::SnapRead(ticket, _), _) => self.done.push(Done::SnapshotRead(ticket, None)),
            (_, DiskDone::Failed(e)) => self.handle_disk_error(what, e),
            (OpKind::Batch, _) if !self.rules.report_after_flush => self.batch_done(),
            (OpKind::Batch, _) => self.submit(OpKind::BatchFlush, DiskOp::Flush { file: self.file }, ops),
            (OpKind::BatchFlush, _) => self.batch_done(),
            (OpKind::SegmentCreate, DiskDone::Created(file)) => {
                if let NextSegment::Creating { number, size } = self.next_segment {
                    self.next_segment = NextSegment::Ready { number, size, file };
                    self.need = None;
                }
            }
            (OpKind::Remove, _) => {
                self.trash_busy = false;
                self.stats.removed += 1;
            }
            (OpKind::Super, _) => self.submit(OpKind::SuperFlush, DiskOp::Flush { file: self.super_file }, ops),
            (OpKind::SuperFlush, _) => {
                self.super_busy = false;
                if let Some(ticket) = self.stop.filter(|_| self.sup.clean) {
                    self.stopped = true;
                    self.done.push(Done::Stopped(ticket));
                }
            }
            (OpKind::SegmentCreate, other) => {
                let detail = format!("unexpected result {other:?} while creating a Raft log file");
                self.failed = Some(LogError::Disk(DiskError { kind: DiskErrorKind::Io, detail }));
            }
        }
    }

    fn handle_disk_error(&mut self, what: OpKind, e: DiskError) {
        match (what, e.kind) {
            (OpKind::SegmentCreate, DiskErrorKind::Full) => {
                self.next_segment = NextSegment::None;
                self.full = Some(e);
            }
            // The file is already gone, which is the desired outcome.
            (OpKind::Remove, DiskErrorKind::Missing) => self.trash_busy = false,
            _ => {
                let detail = match what {
                    OpKind::Super | OpKind::SuperFlush => format!("`{SUPER}`: {}", e.detail),
                    _ => e.detail,
                };
                self.failed = Some(LogError::Disk(DiskError { kind: e.kind, detail }));
            }
        }
    }
}
