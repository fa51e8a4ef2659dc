//! The client's state of one file: its lease, its chunks, and its queued and in-flight operations.

use crate::FileView;
use crate::buffer::Buffer;
use crate::change::QueuedChange;
use crate::inline::{Inline, InlineData};
use crate::share::{ProxyRequest, Shared};
use crate::stage::Stage;
use bytes::Bytes;
use replica::ops::Ops;
use replica::sequencer::Sequencer;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{ChunkId, CsId, InodeId, Layout, LeaseEpoch, Nanos, OpId, Seq, View};
use wire::details::InodeFlags;
use wire::meta::{ChunkLoss, FileEnd};
use wire::share::RecordLocation;
use wire::{CompletedOp, LeaseKind, WriteKind, WriteMsg};

/// A lease that this client holds.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    pub kind: LeaseKind,
    pub epoch: LeaseEpoch,
    /// When the leader was last asked to take over one of the file's chunks.
    pub takeover_requested_at: Nanos,
    /// When it was granted.
    pub since: Nanos,
    /// For a write proxy, the share epoch whose operations it may execute.
    pub share: LeaseEpoch,
}

/// A chunk of a leased file.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub id: ChunkId,
    pub view: View,
    /// The sequencer, created once the position of all members is known.
    pub seq: Option<Sequencer>,
    /// The last record according to the leader. If set, only the applied operations are missing, and one member's reply
    /// suffices.
    pub known_last: Option<Seq>,
    /// The position that each member has reported, used if the leader does not know the last record.
    pub positions: BTreeMap<CsId, (LeaseEpoch, Seq)>,
    /// The shared-writer operations reported by the first member to reply. They become `ops` once the position is
    /// known.
    pub reported_ops: Vec<CompletedOp>,
    pub ops: Option<Ops>,
    pub queried_at: Nanos,
    pub since: Nanos,
    /// Blocks locked by a read-modify-write, as (offset, length, token).
    pub locked: Vec<(u32, u32, u64)>,
    /// A member of this view refused a write because its disk is full.
    pub full: bool,
}

impl Chunk {
    /// Whether one more record of `length` bytes fits. Space is reserved for partial writes that are still reading.
    pub fn has_capacity(&self, length: u32) -> bool {
        let reserved = self.locked.iter().map(|(_, length, _)| u64::from(*length)).sum();
        self.seq.as_ref().is_some_and(|s| s.has_capacity_after(self.locked.len(), reserved, length))
    }
    /// Whether the chunk has a pending timer or is waiting for a reply.
    fn is_busy(&self) -> bool {
        match &self.seq {
            Some(s) => !s.is_idle() || s.joiner().is_some() || s.has_unannounced_stable(),
            None => self.queried_at != Nanos::ZERO || self.view.joiner.is_some(),
        }
    }
}

/// What a piece writes to its range.
#[derive(Clone, Debug)]
pub(crate) enum Content {
    Data(Bytes),
    /// Zeros over whole blocks. Unallocated blocks stay unallocated.
    Zero {
        length: u32,
        discard: bool,
    },
    /// Zeros over part of a block. Written only if that part is not already zero.
    Edge {
        length: u32,
    },
}

impl Content {
    /// Number of bytes covered.
    pub fn length(&self) -> u32 {
        match self {
            Content::Data(d) => d.len() as u32,
            Content::Zero { length, .. } | Content::Edge { length } => *length,
        }
    }
    /// Recovers the content of a record that was not applied and must be reissued.
    pub fn from_record(msg: WriteMsg) -> Content {
        let length = msg.header.length;
        match msg.header.kind {
            WriteKind::Zero => Content::Zero { length, discard: false },
            WriteKind::Discard => Content::Zero { length, discard: true },
            _ => Content::Data(msg.payload),
        }
    }
}

/// The part of a change that lies within one chunk and has not been issued yet.
#[derive(Debug)]
pub(crate) struct Piece {
    pub ticket: u64,
    pub index: u32,
    pub offset: u32,
    pub content: Content,
    /// For a compare-and-write, the content that must currently be there.
    pub expected: Option<Bytes>,
    /// The minimum file size after this piece, if that differs from the piece's end.
    pub file_end: Option<u64>,
    /// When the piece was requested. The absence of its chunk must be confirmed after that time.
    pub since: Nanos,
    /// The write has been acknowledged to the application, so reads must see it.
    pub acknowledged: bool,
    /// The shared writer's operation and its offset in the chunk. The id is the default for this client's own writes.
    pub op: (OpId, u32),
}

impl Piece {
    /// The minimum file size once this piece is written. Zeroing never extends the file.
    pub fn file_end_after(&self, chunk_log2: u8) -> u64 {
        let end = (u64::from(self.index) << chunk_log2) + u64::from(self.offset) + u64::from(self.content.length());
        match self.content {
            Content::Data(_) => self.file_end.unwrap_or(end),
            Content::Zero { .. } | Content::Edge { .. } => 0,
        }
    }
}

/// An application that submits its next request within this time of the last completion counts as streaming.
const STREAMING_GAP: Nanos = Nanos::from_millis(2);
/// How long after the grant a streaming application may keep a lease that other clients are waiting for.
const STREAMING_HOLD: Nanos = Nanos::from_millis(10);
/// Requests begun within this time after a lease starts being returned are still served, because a front end needs some
/// reads and writes to drop its pages. Without a limit, an application that never pauses would hold the file forever.
const RETURN_GRACE: Nanos = Nanos::from_millis(10);

/// An in-doubt write: one that was in flight when its lease was revoked.
#[derive(Debug)]
pub(crate) struct InDoubtWrite {
    pub index: u32,
    pub chunk: ChunkId,
    pub epoch: LeaseEpoch,
    pub seq: Seq,
    pub token: u64,
    pub msg: WriteMsg,
    /// A member had no space for it and could not be replaced.
    pub full: bool,
}

/// A lease that was forcibly revoked while a front end had content cached under it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RevokedLease {
    /// The epoch in the leader's `Gone` message.
    pub epoch: LeaseEpoch,
    pub since: Nanos,
}

/// A chunk map request in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mapping {
    pub id: u64,
    pub first: u32,
    pub count: u32,
    pub allocate: bool,
    pub sent_at: Nanos,
}

/// The client's state of one file.
#[derive(Debug)]
pub(crate) struct File {
    pub ino: InodeId,
    pub lease: Option<Lease>,
    /// Highest epoch seen in any grant, recall or revocation. Grants up to this epoch are ignored (L8).
    pub ignore_grants_upto: LeaseEpoch,
    pub requested_lease: Option<LeaseKind>,
    /// When the lease was last requested. Requests are repeated because a grant can be lost in a leader change.
    pub requested_at: Nanos,
    pub layout: Layout,
    /// The flags that came with the write lease.
    pub flags: InodeFlags,
    /// The nearest directory above the file that limits its size.
    pub quota: Option<InodeId>,
    /// Whether the content is stored inline in the inode.
    pub inline: Inline,
    /// The content of a small file, if loaded.
    pub inline_data: Option<InlineData>,
    /// The file size including all issued writes.
    pub size: u64,
    /// The file size including all writes acknowledged to the application.
    pub acknowledged_end: u64,
    /// The file size including all dequeued changes.
    pub dequeued_end: u64,
    pub mtime: i64,
    pub truncate_gen: u32,
    pub end_dirty: bool,
    /// The file size at the time its lease was revoked, retained until the leader acknowledges it.
    pub unreported_end: Option<FileEnd>,
    /// The range left by a truncation. It must be durably zeroed before anything is written beyond its start.
    pub zero: Option<(u64, u64)>,
    /// That range has been zeroed. The leader learns this with the next size report.
    pub zeroed: bool,
    pub stage: Stage,
    /// Number of in-flight metadata calls that are valid only under the current lease.
    pub calls: u32,
    /// Chunks by index. They are boxed because most files have one, while a map node reserves space for eleven.
    pub chunks: BTreeMap<u32, Box<Chunk>>,
    /// Indices of chunks with a pending timer or reply.
    pub busy: BTreeSet<u32>,
    /// Indices without a chunk, and when the leader was queried. The result is valid only for reads begun before then.
    pub absent: BTreeMap<u32, Nanos>,
    /// The indexes of the chunks that have no usable replica, as reported under the current lease.
    pub lost: BTreeSet<u32>,
    /// Send time of the last answered request about this lease, which proves that the lease was held at that time.
    pub confirmed_at: Nanos,
    pub mapping: Option<Mapping>,
    /// After an out-of-space error, changes are not retried before this time.
    pub full_until: Nanos,
    /// Queued changes in submission order.
    pub changes: VecDeque<QueuedChange>,
    pub pieces: VecDeque<Piece>,
    /// Bytes acknowledged to the application that are not yet in `pieces`.
    pub buffer: Buffer,
    /// Counts buffered changes. `handed_mark` is its value at the last write-out.
    pub dirty_mark: u64,
    pub handed_mark: u64,
    /// Since when `buffer` or `inline_data` has been dirty.
    pub dirty_since: Option<Nanos>,
    /// Number of write-outs in flight.
    pub writing_out: u32,
    pub waiting_reads: VecDeque<u64>,
    /// Ids in `Client::reads` of read parts that are waiting to be sent.
    pub stalled_reads: BTreeSet<u64>,
    /// Writes issued and not acknowledged, read-modify-writes included.
    pub in_flight: usize,
    /// Epoch of the current or most recent lease.
    pub last_epoch: LeaseEpoch,
    /// The write lease `last_epoch` was revoked, and no leader has granted the file to another session since.
    pub reclaimable: bool,
    /// No other session has held the file between the previous lease and the current one.
    pub continued: bool,
    pub recalled: bool,
    /// When the return of the lease began. Requests submitted later wait for the next lease.
    pub draining_since: Option<Nanos>,
    /// The ticket of the flush that precedes the return of the lease.
    pub return_flush: Option<u64>,
    /// When the application's last read or write completed.
    pub served: Nanos,
    /// The next request followed immediately, so the application is streaming.
    pub streaming: bool,
    pub closing: bool,
    /// The file was closed with unflushed writes. The lease that their flush needs is returned afterwards.
    pub closes_after_flush: bool,
    pub returning: Option<Nanos>,
    /// The front end has content cached under the lease.
    pub cached: bool,
    /// When the front end was asked to drop that content.
    pub revoking: Option<Nanos>,
    /// The front end is dropping content cached under a revoked lease, and the leader is waiting for that.
    pub revoked: Option<RevokedLease>,
    /// A flush needs a lease.
    pub flush_needs_lease: bool,
    pub unflushed: BTreeMap<ChunkId, (LeaseEpoch, Seq)>,
    /// Records that were unflushed when a write proxy wrote to the same chunk under a later lease. They may have been
    /// lost in between, which only proxies and grants can report. They are tracked separately so that newer records do
    /// not hide the loss.
    pub unflushed_before: Vec<RecordLocation>,
    /// Indices of the chunks that have unflushed records.
    pub indices: BTreeMap<ChunkId, u32>,
    /// Writes that were in flight when the lease was revoked. The next lease shows whether they were applied.
    pub in_doubt: Vec<InDoubtWrite>,
    /// The error that the next flush must report.
    pub failed: Option<crate::ClientError>,
    /// The file's permanent data losses, according to the last grant.
    pub losses: Vec<ChunkLoss>,
    /// Set while the file is written through a write proxy.
    pub shared: Option<Shared>,
    /// The share epoch under which the write proxy last refused operations.
    pub refused: LeaseEpoch,
    /// Unanswered requests to the write proxy.
    pub proxy_requests: Vec<ProxyRequest>,
    /// A lower bound on the file size, as last reported by the write proxy or the leader.
    pub known_end: u64,
    /// The queued operations need a lease of this client's own instead of a write proxy.
    pub needs_own_lease: bool,
    /// Applications modify the file through memory mappings while other hosts use it, so reads also request a write
    /// lease. Under a read lease the kernel could not drop a dirty page, because it must write the page first.
    pub reads_need_write_lease: bool,
}

impl File {
    pub fn new(ino: InodeId, window: u32) -> File {
        File {
            ino,
            lease: None,
            ignore_grants_upto: LeaseEpoch::NONE,
            requested_lease: None,
            requested_at: Nanos::ZERO,
            layout: Layout::default(),
            flags: InodeFlags::default(),
            quota: None,
            inline: Inline::Unknown,
            inline_data: None,
            size: 0,
            acknowledged_end: 0,
            dequeued_end: 0,
            mtime: 0,
            truncate_gen: 0,
            end_dirty: false,
            unreported_end: None,
            zero: None,
            zeroed: false,
            stage: Stage::None,
            calls: 0,
            chunks: BTreeMap::new(),
            busy: BTreeSet::new(),
            absent: BTreeMap::new(),
            lost: BTreeSet::new(),
            confirmed_at: Nanos::ZERO,
            mapping: None,
            full_until: Nanos::ZERO,
            changes: VecDeque::new(),
            pieces: VecDeque::new(),
            buffer: Buffer::new(window),
            dirty_mark: 0,
            handed_mark: 0,
            dirty_since: None,
            writing_out: 0,
            waiting_reads: VecDeque::new(),
            stalled_reads: BTreeSet::new(),
            in_flight: 0,
            last_epoch: LeaseEpoch::NONE,
            reclaimable: false,
            continued: false,
            recalled: false,
            draining_since: None,
            return_flush: None,
            served: Nanos::ZERO,
            streaming: false,
            closing: false,
            closes_after_flush: false,
            returning: None,
            cached: false,
            revoked: None,
            revoking: None,
            flush_needs_lease: false,
            unflushed: BTreeMap::new(),
            unflushed_before: vec![],
            indices: BTreeMap::new(),
            in_doubt: vec![],
            failed: None,
            losses: vec![],
            shared: None,
            refused: LeaseEpoch::NONE,
            proxy_requests: vec![],
            known_end: 0,
            needs_own_lease: false,
            reads_need_write_lease: false,
        }
    }
    /// Whether a write lease is held.
    pub fn has_write_lease(&self) -> bool {
        self.lease.as_ref().is_some_and(|l| l.kind == LeaseKind::Write)
    }
    /// The revoked write lease that a new leader should continue. After news of a later grant that never arrived, the client
    /// cannot know who has held the file.
    pub fn revoked_lease(&self) -> Option<LeaseEpoch> {
        (self.reclaimable && self.ignore_grants_upto == self.last_epoch && self.has_unfinished_writes())
            .then_some(self.last_epoch)
    }
    /// Whether writes exist that fail if another session holds the file before this one does.
    pub fn has_unfinished_writes(&self) -> bool {
        !self.in_doubt.is_empty() || self.is_dirty() || self.pieces.iter().any(|p| p.acknowledged)
    }
    pub fn epoch(&self) -> Option<LeaseEpoch> {
        self.lease.as_ref().map(|l| l.epoch)
    }
    /// The lease, unless it is being returned.
    pub fn held(&self) -> Option<&Lease> {
        self.lease.as_ref().filter(|_| self.returning.is_none())
    }
    /// The file's attributes under the lease, even if the lease is being returned.
    pub fn view(&self) -> Option<FileView> {
        let Lease { kind, epoch, .. } = *self.lease.as_ref()?;
        let dirty = self.is_dirty() || self.writing_out > 0;
        Some(FileView { size: self.end(), mtime: self.mtime, kind, epoch, dirty })
    }
    pub fn sequencer(&self, index: u32) -> Option<&Sequencer> {
        self.chunks.get(&index).and_then(|c| c.seq.as_ref())
    }
    /// The kind of lease that the pending operations need.
    pub fn lease_for_pending_ops(&self) -> LeaseKind {
        if !self.changes.is_empty() || !self.pieces.is_empty() || !self.in_doubt.is_empty() {
            LeaseKind::Write
        } else if !self.waiting_reads.is_empty() || !self.stalled_reads.is_empty() || self.flush_needs_lease {
            LeaseKind::Read
        } else {
            LeaseKind::None
        }
    }
    /// The kind of lease needed for the pending operations and any dirty data.
    pub fn lease_needed(&self) -> LeaseKind {
        if self.is_dirty() { LeaseKind::Write } else { self.lease_for_pending_ops() }
    }
    /// Whether writes acknowledged to the application are still only in memory.
    pub fn is_dirty(&self) -> bool {
        !self.buffer.is_empty() || self.inline_data.as_ref().is_some_and(|s| s.dirty)
    }
    /// Records that the next flush must make this record durable.
    pub fn note_unflushed(&mut self, p: RecordLocation) {
        let u = self.unflushed.entry(p.chunk).or_insert((p.epoch, p.record));
        *u = (*u).max((p.epoch, p.record));
        self.indices.insert(p.chunk, p.index);
    }
    /// Records the submission of a read or write, to detect streaming.
    pub fn note_request(&mut self, now: Nanos) {
        self.streaming = self.served != Nanos::ZERO && now.since(self.served) < STREAMING_GAP;
    }
    /// Until when a recalled lease is retained although no operation is pending. This lets a streaming application
    /// complete several requests per lease instead of paying for a handover on each.
    pub fn retain_until(&self) -> Nanos {
        match &self.lease {
            Some(l) if self.streaming && self.draining_since.is_none() => {
                (l.since + STREAMING_HOLD).min(self.served + STREAMING_GAP)
            }
            _ => Nanos::ZERO,
        }
    }
    /// Whether a request submitted at `since` must wait for the next lease.
    pub fn is_for_next_lease(&self, since: Nanos) -> bool {
        self.draining_since.is_some_and(|t| since > t + RETURN_GRACE)
    }
    /// Whether write-outs or calls must still complete before the lease may be returned.
    pub fn has_pending_write_out(&self) -> bool {
        self.is_dirty() || self.writing_out > 0 || self.calls > 0 || self.pieces.iter().any(|p| p.acknowledged)
    }
    /// A measure of the work left before the lease can be returned: dirty blocks, pieces, records and calls. It
    /// decreases as the return makes progress.
    pub fn remaining_work(&self) -> u64 {
        let small = self.inline_data.as_ref().map_or(0, |s| u64::from(s.dirty));
        let blocks = self.buffer.bytes().div_ceil(u64::from(types::BLOCK)) + small;
        let acknowledged = self.pieces.iter().filter(|p| p.acknowledged);
        let pieces: u64 = acknowledged.map(|p| u64::from(p.content.length().div_ceil(types::BLOCK)) + 1).sum();
        blocks + pieces + self.in_flight as u64 + self.writing_out as u64 + u64::from(self.calls)
    }
    /// The file size as the application sees it.
    pub fn end(&self) -> u64 {
        self.size.max(self.acknowledged_end)
    }
    /// The file size once all dequeued changes have been written.
    pub fn planned_end(&self) -> u64 {
        self.end().max(self.dequeued_end)
    }
    /// Updates whether the chunk at `index` is in `busy`.
    pub fn update_busy(&mut self, index: u32) {
        if self.chunks.get(&index).is_some_and(|c| c.is_busy()) {
            self.busy.insert(index);
        } else {
            self.busy.remove(&index);
        }
    }
    /// Whether no record is in flight.
    pub fn is_settled(&self) -> bool {
        let quiet = |i: &u32| self.sequencer(*i).is_none_or(Sequencer::is_idle);
        self.in_flight == 0 && self.busy.iter().all(quiet)
    }
    /// Whether the file needs no timer processing.
    pub fn is_idle(&self) -> bool {
        self.in_flight == 0
            && self.busy.is_empty()
            && self.lease_for_pending_ops() == LeaseKind::None
            && self.proxy_requests.is_empty()
            && self.requested_lease.is_none()
            && self.returning.is_none()
            && self.stage.is_none()
            && (self.lease.is_some() || !self.is_dirty())
            && !self.recalled
            && !self.closing
    }
    /// Moves the last `n` pieces to the front. Used for the pieces of a stage, which all others wait for.
    pub fn prioritize_last(&mut self, n: usize) {
        self.pieces.rotate_right(n.min(self.pieces.len()));
    }
    /// Builds the size report for the leader.
    pub fn file_end(&self, epoch: LeaseEpoch) -> FileEnd {
        let (size, mtime, truncate_gen) = (self.size, self.mtime, self.truncate_gen);
        FileEnd { ino: self.ino, epoch, size, mtime, truncate_gen, zeroed: self.zeroed }
    }
    /// Saves the unreported size before the lease is dropped without being returned.
    pub fn save_unreported_end(&mut self) {
        let writer = self.lease.as_ref().filter(|l| l.kind == LeaseKind::Write && self.end_dirty);
        if let Some(l) = writer {
            self.unreported_end = Some(self.file_end(l.epoch));
        }
        self.end_dirty = false;
    }
    /// Returns the size reports that the leader may not have yet.
    pub fn unreported_ends(&self) -> impl Iterator<Item = FileEnd> + use<> {
        let now = self.epoch().filter(|_| self.has_write_lease() && self.end_dirty).map(|e| self.file_end(e));
        self.unreported_end.into_iter().chain(now)
    }
    /// Recomputes the size fields from a new base `size`, after a report from the leader or a failed write.
    pub fn reset_size(&mut self, size: u64) {
        let log2 = self.layout.chunk_log2;
        let end = |p: &Piece| (u64::from(p.index) << log2) + u64::from(p.offset) + u64::from(p.content.length());
        let data = |p: &&Piece| matches!(p.content, Content::Data(_));
        let acknowledged = self.pieces.iter().filter(data).filter(|p| p.acknowledged).map(end).max().unwrap_or(0);
        let taken = self.pieces.iter().filter(data).map(end).max().unwrap_or(0);
        let small = self.inline_data.as_ref().map_or(0, |s| s.content.len() as u64);
        self.size = size;
        self.acknowledged_end = size.max(acknowledged).max(self.buffer.end()).max(small);
        self.dequeued_end = self.acknowledged_end.max(taken);
    }
}
