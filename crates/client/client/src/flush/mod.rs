//! Flushes. Every write acknowledged before a flush becomes durable on all members, or its loss is reported to the
//! application exactly once.

mod requests;

use crate::durability::FlushNotice;
use crate::env::is_internal;
use crate::files::{File, FilesHandler};
use crate::op::{ClientAnswer, ClientError};
use host::node::Effects;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, InodeId, Nanos, Seq};

/// A flush with at most this many files, operations and chunks is rescanned on every event. A larger one waits
/// [`SCAN_DELAY_PER_ITEM`] per item between scans.
const UNTHROTTLED_ITEMS_MAX: usize = 256;
const SCAN_DELAY_PER_ITEM: Nanos = Nanos(5_000);

/// What a flush waits for and how it reports lost writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FlushKind {
    /// Waits for the disks; fails with the first loss.
    Durable,
    /// The same, but it does not wait for the application's unfinished writes.
    Acknowledged,
    /// Waits for the disks; lists the losses per file.
    PerFile,
    /// Waits only until the servers have acknowledged; fails with the first loss.
    WriteOut,
    /// Part of a file's stage. Leaves losses for the application's next flush.
    Stage,
    /// Part of a write through a write proxy, which fails if the proxy reports a loss. Leaves losses for the next flush.
    WriteThrough,
    /// Started by the timer. Leaves losses for the application's next flush.
    Periodic,
}

impl FlushKind {
    fn reports_losses(self) -> bool {
        !matches!(self, FlushKind::Stage | FlushKind::WriteThrough | FlushKind::Periodic)
    }
}

/// The chunks that a flush is waiting for, each with its file and the record that must become durable.
type Targets = BTreeMap<ChunkId, (InodeId, Seq)>;
/// The losses that flushes have taken from their files in one round.
type Losses = BTreeMap<InodeId, ClientError>;

/// A flush in progress.
#[derive(Debug)]
struct Flush {
    ticket: u64,
    kind: FlushKind,
    files: BTreeSet<InodeId>,
    /// Unfinished writes that were submitted before the flush, except for long zeroings.
    before: BTreeSet<u64>,
    /// Files with dirty data, each with the dirty mark up to which it must be written out first.
    unwritten: BTreeMap<InodeId, u64>,
    /// The same marks once the write-out has begun. The write-out of inline data can be refused and must then be
    /// repeated.
    handed: BTreeMap<InodeId, u64>,
    /// Set once all earlier writes have been acknowledged.
    targets: Option<Targets>,
    /// A loss that a concurrent flush has reported.
    error: Option<ClientError>,
    sent: Nanos,
    /// When slow members are reported next.
    late_at: Nanos,
    /// When the flush's pending items are scanned next.
    scan_at: Nanos,
    rounds: u32,
    /// Some chunks were not ready when the requests were last sent.
    incomplete: bool,
}

impl Flush {
    fn new(ticket: u64, kind: FlushKind, files: BTreeSet<InodeId>) -> Flush {
        Flush {
            ticket,
            files,
            before: BTreeSet::new(),
            unwritten: BTreeMap::new(),
            handed: BTreeMap::new(),
            targets: None,
            kind,
            error: None,
            sent: Nanos::ZERO,
            late_at: Nanos::NEVER,
            scan_at: Nanos::ZERO,
            rounds: 0,
            incomplete: false,
        }
    }
}

/// The flushes in progress, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Flushes(Vec<Flush>);

/// Starts and advances flushes.
pub(crate) struct FlushHandler<'a> {
    flushes: &'a mut Vec<Flush>,
    files: FilesHandler<'a>,
}

impl<'a> FlushHandler<'a> {
    /// Creates the handler, and brings the flushes up to date with what has happened to the files.
    pub fn new(flushes: &'a mut Flushes, files: FilesHandler<'a>) -> FlushHandler<'a> {
        let flushes = &mut flushes.0;
        for (ino, notice) in files.data.schedule.take_notices() {
            let of_file = flushes.iter_mut().filter(|flush| flush.files.contains(&ino));
            match notice {
                FlushNotice::FlushRecords { ticket } => {
                    flushes.push(Flush::new(ticket, FlushKind::Stage, [ino].into()))
                }
                FlushNotice::WriteThrough { ticket } => {
                    flushes.push(Flush::new(ticket, FlushKind::WriteThrough, [ino].into()));
                }
                // A flush through another client would not report the loss.
                FlushNotice::ProxyLostWrites => of_file
                    .filter(|flush| flush.kind == FlushKind::WriteThrough)
                    .for_each(|flush| flush.error = Some(ClientError::WritesLost)),
                // Send at once, because the lease may be held only briefly. The retry count restarts, as no server has
                // been asked under this lease yet.
                FlushNotice::Granted => of_file.for_each(|flush| (flush.sent, flush.rounds) = (Nanos::ZERO, 0)),
            }
        }
        FlushHandler { flushes, files }
    }
    fn file(&self, ino: InodeId) -> Option<&File> {
        self.files.files.get(ino)
    }
    fn now(&self) -> Nanos {
        self.files.env.now()
    }

    /// Starts an application's flush of one file, or of all files.
    pub fn start(&mut self, ticket: u64, kind: FlushKind, ino: Option<InodeId>) {
        if let (FlushKind::Durable | FlushKind::Acknowledged, Some(ino)) = (kind, ino) {
            self.files.with_file(ino, |file| file.on_flush_requested());
        }
        let files: BTreeSet<InodeId> = match ino {
            Some(ino) => [ino].into(),
            None => self.files.data.schedule.unsynced().chain(self.files.ops.modifications().map(|m| m.1)).collect(),
        };
        let dirty_mark = |ino: &InodeId| {
            let buffer = self.file(*ino)?.buffer();
            buffer.is_dirty().then_some((*ino, buffer.dirty_mark()))
        };
        let unwritten = files.iter().filter_map(dirty_mark).collect();
        let mut before: BTreeSet<u64> = self.modifications_of(&files).collect();
        if kind == FlushKind::Durable {
            // They have not been acknowledged, and can take minutes.
            let zeroings = files.iter().filter_map(|ino| self.file(*ino)).flat_map(File::long_zeroings);
            zeroings.for_each(|ticket| _ = before.remove(&ticket));
        } else if kind == FlushKind::Acknowledged {
            // Write-outs carry buffered writes, which have been acknowledged.
            before.retain(|ticket| is_internal(*ticket));
        }
        self.flushes.push(Flush { before, unwritten, ..Flush::new(ticket, kind, files) });
    }
    /// Returns the tickets of the operations that modify these files.
    fn modifications_of(&self, files: &BTreeSet<InodeId>) -> impl Iterator<Item = u64> {
        self.files.ops.modifications().filter(|(_, ino)| files.contains(ino)).map(|(ticket, _)| ticket)
    }
    /// Starts the background flush when it is due. If one is still running it is extended to the newer writes, so that
    /// an unavailable chunk does not keep other files from being flushed.
    pub fn start_periodic(&mut self) {
        let now = self.now();
        if !self.files.data.schedule.take_periodic_turn(now) {
            return;
        }
        let has_unflushed = |ino: &InodeId| self.file(*ino).is_some_and(|file| !file.unflushed().is_empty());
        let files: BTreeSet<InodeId> = self.files.data.schedule.unsynced().filter(has_unflushed).collect();
        if let Some(running) = self.flushes.iter_mut().find(|flush| flush.kind == FlushKind::Periodic) {
            running.files.extend(files);
            running.targets = None;
            // The new targets have not been requested yet, so their servers are not late.
            (running.sent, running.late_at, running.rounds) = (Nanos::ZERO, Nanos::NEVER, 0);
        } else if !files.is_empty() {
            self.flushes.push(Flush::new(self.files.env.internal_ticket(), FlushKind::Periodic, files));
        }
    }

    /// Sends due flush requests and completes finished flushes.
    pub fn advance_all(&mut self, fx: &mut Effects) {
        if self.flushes.is_empty() {
            return;
        }
        let mut flushes = std::mem::take(self.flushes);
        let mut losses = Losses::new();
        flushes.retain_mut(|flush| {
            let is_done = self.advance(flush, fx);
            if is_done {
                self.finish(flush, &mut losses);
            }
            !is_done
        });
        // A loss is reported once, but concurrent flushes of the same file must not report success.
        for flush in flushes.iter_mut().filter(|flush| flush.kind.reports_losses() && !losses.is_empty()) {
            flush.error = flush.error.or(flush.files.iter().find_map(|ino| losses.get(ino)).copied());
        }
        *self.flushes = flushes;
    }
    /// Advances one flush and returns whether it has nothing more to wait for.
    fn advance(&mut self, flush: &mut Flush, fx: &mut Effects) -> bool {
        if self.now() < flush.scan_at {
            return false;
        }
        self.write_out(flush);
        flush.before.retain(|ticket| self.files.ops.contains(*ticket));
        // This runs for every message, and most messages change one item. Throttle the scans of a large flush so that
        // they take only a small share of the time.
        let items = flush.unwritten.len() + flush.before.len() + flush.targets.as_ref().map_or(0, Targets::len);
        if items > UNTHROTTLED_ITEMS_MAX {
            flush.scan_at = self.now() + Nanos(SCAN_DELAY_PER_ITEM.0 * items as u64);
        }
        if !flush.unwritten.is_empty() || !flush.before.is_empty() || self.requeue_refused(flush) {
            return false;
        }
        if flush.kind == FlushKind::WriteOut {
            return true;
        }
        let targets = flush.targets.get_or_insert_with(|| self.targets_of(&flush.files));
        targets.retain(|chunk, (ino, record)| {
            self.files.with_file(*ino, |file| file.check_flushed(*chunk, *record)) == Some(false)
        });
        if targets.is_empty() {
            return true;
        }
        self.request(flush, fx);
        false
    }
    /// Writes out the data that was dirty when the flush began, and makes the flush wait for those write-outs.
    fn write_out(&mut self, flush: &mut Flush) {
        let mut handed = BTreeSet::new();
        for (ino, mark) in std::mem::take(&mut flush.unwritten) {
            self.files.with_file(ino, |file| file.writer().write_out());
            let Some(file) = self.file(ino) else { continue };
            if file.buffer().is_handed_over(mark) {
                handed.insert(ino);
                flush.handed.insert(ino, mark);
            } else if file.unflushed().has_error() && file.buffer().inline_content().is_some() {
                // The content could be stored neither inline nor in a chunk. Report that instead of retrying forever.
            } else {
                flush.unwritten.insert(ino, mark);
            }
        }
        if !handed.is_empty() {
            flush.before.extend(self.modifications_of(&handed).filter(|ticket| is_internal(*ticket)));
        }
    }
    /// Puts files whose write-out was refused back on the list. Returns true if there are any.
    fn requeue_refused(&self, flush: &mut Flush) -> bool {
        let is_refused =
            |(ino, mark): &(InodeId, u64)| self.file(*ino).is_some_and(|f| !f.buffer().is_handed_over(*mark));
        flush.unwritten.extend(std::mem::take(&mut flush.handed).into_iter().filter(is_refused));
        !flush.unwritten.is_empty()
    }
    fn targets_of(&self, files: &BTreeSet<InodeId>) -> Targets {
        let known = files.iter().filter_map(|ino| Some((*ino, self.file(*ino)?)));
        known.flat_map(|(ino, file)| file.unflushed().records().map(move |(chunk, seq)| (chunk, (ino, seq)))).collect()
    }
    /// Completes a flush. Losses are consumed only now, so that no later flush can succeed before they are reported.
    fn finish(&mut self, flush: &Flush, losses: &mut Losses) {
        let (ticket, now) = (flush.ticket, self.now());
        let mut own = Vec::new();
        for &ino in &flush.files {
            self.files.with_file(ino, |file| {
                if flush.kind.reports_losses() {
                    losses.extend(file.take_flush_error().map(|error| (ino, error)));
                    own.extend(losses.get(&ino).map(|error| (ino, *error)));
                }
                file.on_flush_ended(ticket, flush.kind != FlushKind::WriteOut);
            });
        }
        let error = flush.error.or(own.first().map(|(_, error)| *error));
        match (flush.kind, flush.files.first()) {
            (FlushKind::PerFile, _) => _ = self.files.ops.complete(ticket, Ok(ClientAnswer::Synced(own)), now),
            // These are part of a write, and cover only its file.
            (FlushKind::Stage | FlushKind::WriteThrough, Some(ino)) => {
                self.files.with_replied_file(*ino, |file| file.writer().finish_part(ticket, error));
            }
            _ => _ = self.files.ops.finish_part(ticket, error, now),
        }
    }
}
