//! Flushes. Every write acknowledged before a flush becomes durable on all members, or its loss is reported to the
//! application exactly once.

use crate::file::File;
use crate::{Client, ClientAnswer, ClientError};
use host::node::Effects;
use replica::sequencer::SeqOut;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId, Nanos, NodeId, Seq};
use wire::{DataCtl, Msg, ReplicaRequest};

const RESEND_INTERVAL: Nanos = Nanos::from_millis(500);
/// Retry interval while some chunks are not ready.
const NOT_READY_RETRY_INTERVAL: Nanos = Nanos::from_millis(5);
/// A flush with at most this many files, operations and chunks is rescanned on every event. A larger one waits
/// [`SCAN_DELAY_PER_ITEM`] per item between scans.
const UNTHROTTLED_ITEMS_MAX: usize = 256;
const SCAN_DELAY_PER_ITEM: Nanos = Nanos(5_000);
const REQUESTS_MAX: usize = 512;
/// Interval at which members that flush more slowly than others are reported.
const SLOW_REPORT_INTERVAL: Nanos = Nanos::from_millis(100);

/// What a flush waits for and how it reports lost writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// Waits for the disks; fails with the first loss.
    Durable,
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

impl Kind {
    fn reports_losses(self) -> bool {
        !matches!(self, Kind::Stage | Kind::WriteThrough | Kind::Periodic)
    }
}

/// Timer of the background flush.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Periodic {
    interval: Nanos,
    due: Nanos,
}

/// Fails the proxied writes to a file that wait for their flush. A flush through another client would not report the loss.
pub(crate) fn fail_write_throughs(flushes: &mut [Flushing], ino: InodeId) {
    let affected = flushes.iter_mut().filter(|flush| flush.kind == Kind::WriteThrough && flush.files.contains(&ino));
    affected.for_each(|flush| flush.error = Some(ClientError::WritesLost));
}

/// A flush in progress.
#[derive(Debug)]
pub(crate) struct Flushing {
    ticket: u64,
    files: BTreeSet<InodeId>,
    /// Unfinished writes that were submitted before the flush.
    before: BTreeSet<u64>,
    /// Files with dirty data, each with the dirty mark up to which it must be written out first.
    unwritten: BTreeMap<InodeId, u64>,
    /// The same marks once the write-out has begun. The write-out of inline data can be refused and must then be
    /// repeated.
    handed: BTreeMap<InodeId, u64>,
    targets: Option<BTreeMap<ChunkId, (InodeId, Seq)>>,
    kind: Kind,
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

impl Flushing {
    fn new(ticket: u64, kind: Kind, files: BTreeSet<InodeId>) -> Flushing {
        Flushing {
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

impl Client {
    /// Flushes acknowledged writes to disk in the background, once per `interval`.
    pub fn flush_every(&mut self, interval: Nanos) {
        self.periodic_flush = Some(Periodic { interval, due: self.now + interval });
    }
    /// Flushes a file before returning its write lease, and a write through a write proxy before it completes. The flush of
    /// another client that has a lease then has nothing of this one's left to cover.
    pub fn flush_before_returning_leases(&mut self) {
        self.flushes_before_return = true;
    }
    /// Returns true once the write lease may be returned.
    pub(crate) fn ensure_flushed_for_return(&mut self, ino: InodeId) -> bool {
        let needs_flush = |f: &&File| self.flushes_before_return && f.has_write_lease() && !f.unflushed.is_empty();
        match self.files.get(&ino).filter(needs_flush).map(|f| f.return_flush) {
            None => true,
            Some(Some(ticket)) => self.flushes.iter().all(|flush| flush.ticket != ticket),
            Some(None) => {
                let ticket = self.internal_ticket();
                self.file(ino).return_flush = Some(ticket);
                self.start_stage_flush(ticket, ino);
                false
            }
        }
    }
    pub(crate) fn start_flush(&mut self, ticket: u64, ino: Option<InodeId>) {
        self.begin_flush(ticket, Kind::Durable, ino);
    }
    pub(crate) fn start_write_out(&mut self, ticket: u64, ino: InodeId) {
        self.begin_flush(ticket, Kind::WriteOut, Some(ino));
    }
    pub(crate) fn start_sync_all(&mut self, ticket: u64) {
        self.begin_flush(ticket, Kind::PerFile, None);
    }
    fn begin_flush(&mut self, ticket: u64, kind: Kind, ino: Option<InodeId>) {
        let files: BTreeSet<InodeId> = match ino {
            Some(i) => [i].into(),
            None => self
                .unsynced
                .clone()
                .into_iter()
                .chain(self.ops.values().filter_map(|o| o.kind.modified_file()))
                .collect(),
        };
        let dirty = |i: &InodeId| self.files.get(i).filter(|f| f.is_dirty()).map(|f| (*i, f.dirty_mark));
        let unwritten = files.iter().filter_map(dirty).collect();
        let before = self.changes_of(&files);
        self.flushes.push(Flushing { before, unwritten, ..Flushing::new(ticket, kind, files) });
    }
    /// Starts the flush of a file's stage. It covers acknowledged records and does not wait for other operations.
    pub(crate) fn start_stage_flush(&mut self, ticket: u64, ino: InodeId) {
        self.flushes.push(Flushing::new(ticket, Kind::Stage, [ino].into()));
    }
    /// Starts the flush that ends the proxied write `ticket`.
    pub(crate) fn start_write_through(&mut self, ticket: u64, ino: InodeId) {
        self.flushes.push(Flushing::new(ticket, Kind::WriteThrough, [ino].into()));
    }
    fn changes_of(&self, files: &BTreeSet<InodeId>) -> BTreeSet<u64> {
        let of = |o: &crate::op::Op| o.kind.modified_file().is_some_and(|i| files.contains(&i));
        self.ops.iter().filter(|(_, o)| of(o)).map(|(t, _)| *t).collect()
    }
    /// Writes out the data that was dirty when the flush began, and makes the flush wait for those write-outs. Returns
    /// whether all of them have started.
    fn write_out_for_flush(&mut self, fl: &mut Flushing) -> bool {
        let mut handed = BTreeSet::new();
        for (ino, mark) in std::mem::take(&mut fl.unwritten) {
            self.write_out(ino);
            let Some(f) = self.files.get(&ino) else { continue };
            if !f.is_dirty() || f.handed_mark >= mark {
                handed.insert(ino);
                fl.handed.insert(ino, mark);
            } else if f.failed.is_some() && f.inline_data.is_some() {
                // The content could be stored neither inline nor in a chunk. Report that instead of retrying forever.
            } else {
                fl.unwritten.insert(ino, mark);
            }
        }
        if !handed.is_empty() {
            let outs = self.changes_of(&handed);
            fl.before.extend(outs.into_iter().filter(|t| t & crate::op::INTERNAL_TICKETS != 0));
        }
        fl.unwritten.is_empty()
    }

    /// Puts files whose write-out was refused back on the list. True if there are any.
    fn requeue_refused(&self, fl: &mut Flushing) -> bool {
        let refused =
            |(ino, mark): &(InodeId, u64)| self.files.get(ino).is_some_and(|f| f.is_dirty() && f.handed_mark < *mark);
        fl.unwritten.extend(std::mem::take(&mut fl.handed).into_iter().filter(refused));
        !fl.unwritten.is_empty()
    }
    /// Completes a flush. Losses are consumed only now, so that no later flush can succeed before they are reported.
    fn end_flush(&mut self, fl: &Flushing, lost: &mut BTreeMap<InodeId, ClientError>) {
        let mut losses = Vec::new();
        for ino in &fl.files {
            let Some(f) = self.files.get_mut(ino) else { continue };
            if fl.kind.reports_losses() {
                lost.extend(f.failed.take().map(|e| (*ino, e)));
                losses.extend(lost.get(ino).map(|e| (*ino, *e)));
            }
            f.flush_needs_lease &= fl.kind == Kind::WriteOut;
            if f.unflushed.is_empty() && !f.is_dirty() && f.failed.is_none() {
                self.unsynced.remove(ino);
                f.closing |= std::mem::take(&mut f.closes_after_flush);
            }
            if f.closing || f.return_flush.is_some() {
                self.dirty.insert(*ino);
            }
        }
        match fl.kind {
            Kind::PerFile => self.complete_op(fl.ticket, Ok(ClientAnswer::Synced(losses))),
            _ => self.op_part_done(fl.ticket, fl.error.or(losses.first().map(|l| l.1))),
        }
    }
    /// Starts the background flush when it is due. If one is still running it is extended to the newer writes, so that
    /// an unavailable chunk does not keep other files from being flushed.
    fn start_periodic_flush(&mut self) {
        let now = self.now;
        let Some(timer) = self.periodic_flush.as_mut().filter(|p| now >= p.due) else { return };
        timer.due = now + timer.interval;
        let has_unflushed = |ino: &&InodeId| self.files.get(ino).is_some_and(|f| !f.unflushed.is_empty());
        let files: BTreeSet<InodeId> = self.unsynced.iter().filter(has_unflushed).copied().collect();
        if let Some(running) = self.flushes.iter_mut().find(|f| f.kind == Kind::Periodic) {
            running.files.extend(files);
            running.targets = None;
            // The new targets have not been requested yet, so their servers are not late.
            (running.sent, running.late_at, running.rounds) = (Nanos::ZERO, Nanos::NEVER, 0);
        } else if !files.is_empty() {
            let ticket = self.internal_ticket();
            self.flushes.push(Flushing::new(ticket, Kind::Periodic, files));
        }
    }

    /// Sends due flush requests and completes finished flushes.
    pub(crate) fn pump_flushes(&mut self, fx: &mut Effects) {
        if self.flushes.is_empty() {
            return;
        }
        let mut flushes = std::mem::take(&mut self.flushes);
        let mut lost = BTreeMap::new();
        flushes.retain_mut(|f| !self.pump_flush(f, &mut lost, fx));
        // A loss is reported once, but concurrent flushes of the same file must not report success.
        for f in flushes.iter_mut().filter(|f| f.kind.reports_losses() && !lost.is_empty()) {
            f.error = f.error.or(f.files.iter().find_map(|ino| lost.get(ino)).copied());
        }
        flushes.append(&mut self.flushes);
        self.flushes = flushes;
    }
    /// Advances one flush and returns whether it has completed. `lost` collects the losses reported in this round.
    fn pump_flush(&mut self, fl: &mut Flushing, lost: &mut BTreeMap<InodeId, ClientError>, fx: &mut Effects) -> bool {
        if self.now < fl.scan_at {
            return false;
        }
        let handed = self.write_out_for_flush(fl);
        fl.before.retain(|t| self.ops.contains_key(t));
        // This runs for every message, and most messages change one item. Throttle the scans of a large flush so that
        // they take only a small share of the time.
        let items = fl.unwritten.len() + fl.before.len() + fl.targets.as_ref().map_or(0, BTreeMap::len);
        if items > UNTHROTTLED_ITEMS_MAX {
            fl.scan_at = self.now + Nanos(SCAN_DELAY_PER_ITEM.0 * items as u64);
        }
        if !handed || !fl.before.is_empty() || self.requeue_refused(fl) {
            return false;
        }
        if fl.kind == Kind::WriteOut {
            self.end_flush(fl, lost);
            return true;
        }
        let targets = fl.targets.get_or_insert_with(|| {
            let files = fl.files.iter().filter_map(|i| self.files.get(i));
            files.flat_map(|f| f.unflushed.iter().map(|(c, u)| (*c, (f.ino, u.1)))).collect()
        });
        let mut open = BTreeSet::new();
        targets.retain(|chunk, (ino, seq)| {
            let Some(f) = self.files.get_mut(ino) else { return false };
            if !f.unflushed.contains_key(chunk) {
                return false; // Flushed by another flush, or lost.
            }
            if f.lease.is_none() {
                open.insert(*ino);
                return true;
            }
            let index = f.indices.get(chunk).copied().unwrap_or(0);
            if f.chunks.get(&index).is_some_and(|c| c.id != *chunk) {
                f.unflushed.remove(chunk); // Another chunk is mapped at this index, so this one was truncated away.
                return false;
            }
            let at = f.sequencer(index).filter(|s| s.chunk() == *chunk);
            let done = at.is_some_and(|s| s.flushed() >= *seq);
            if done && f.unflushed.get(chunk).is_some_and(|u| u.1 <= *seq) {
                f.unflushed.remove(chunk);
            }
            !done
        });
        for ino in &open {
            if let Some(f) = self.files.get_mut(ino)
                && !f.flush_needs_lease
            {
                f.flush_needs_lease = true;
                self.dirty.insert(*ino);
            }
        }
        if targets.is_empty() {
            self.end_flush(fl, lost);
            return true;
        }
        if self.now >= fl.late_at {
            fl.late_at = self.now + SLOW_REPORT_INTERVAL;
            self.report_slow_members(targets, fx);
        }
        let again = if fl.incomplete { NOT_READY_RETRY_INTERVAL } else { RESEND_INTERVAL };
        if fl.sent == Nanos::ZERO || self.now.since(fl.sent) >= again {
            if fl.sent == Nanos::ZERO {
                fl.late_at = self.now + SLOW_REPORT_INTERVAL;
            }
            fl.sent = self.now;
            fl.rounds += u32::from(!fl.incomplete);
            let (targets, rounds) = (targets.clone(), fl.rounds);
            fl.incomplete = self.send_flushes(&targets, rounds, fx);
        }
        false
    }
    fn report_slow_members(&mut self, targets: &BTreeMap<ChunkId, (InodeId, Seq)>, fx: &mut Effects) {
        let now = self.now;
        for (chunk, (ino, seq)) in targets.iter().take(UNTHROTTLED_ITEMS_MAX) {
            let Some(f) = self.files.get_mut(ino) else { continue };
            let c = f.indices.get(chunk).and_then(|i| f.chunks.get_mut(i)).filter(|c| c.id == *chunk);
            let Some(s) = c.and_then(|c| c.seq.as_mut()) else { continue };
            let mut out = SeqOut::default();
            s.report_slow_flush(*seq, now, &mut out);
            if !out.view_changes.is_empty() {
                self.apply_sequencer_output(*ino, *chunk, out, fx);
            }
        }
    }
    fn send_flushes(&mut self, targets: &BTreeMap<ChunkId, (InodeId, Seq)>, rounds: u32, fx: &mut Effects) -> bool {
        let now = self.now;
        let mut by_cs: BTreeMap<CsId, Vec<ReplicaRequest>> = BTreeMap::new();
        let mut need_map = vec![];
        let mut waiting = false;
        let mut outs = vec![];
        for (chunk, (ino, _)) in targets {
            let Some(f) = self.files.get_mut(ino) else { continue };
            if f.lease.is_none() {
                waiting = true;
                continue;
            }
            let index = f.indices.get(chunk).copied().unwrap_or(0);
            let Some(c) = f.chunks.get_mut(&index).filter(|c| c.id == *chunk) else {
                need_map.push((*ino, index));
                continue;
            };
            let Some(s) = &mut c.seq else {
                need_map.push((*ino, index));
                continue;
            };
            for (cs, req) in s.flush_requests(now) {
                by_cs.entry(cs).or_default().push(req);
            }
            if rounds > 2 {
                let mut out = SeqOut::default();
                s.report_unflushed(now, &mut out);
                outs.push((*ino, *chunk, out));
            }
        }
        for (ino, chunk, out) in outs {
            self.apply_sequencer_output(ino, chunk, out, fx);
        }
        waiting |= !need_map.is_empty();
        for (ino, index) in need_map {
            self.chunk_ready(ino, index, false, fx);
        }
        for (cs, reqs) in by_cs {
            for part in reqs.chunks(REQUESTS_MAX) {
                let id = self.allocate_id();
                fx.send.push((NodeId::Cs(cs), Msg::Data(DataCtl::Flush { reqs: part.to_vec(), id })));
            }
        }
        self.wake = self.wake.min(now + Nanos::from_millis(if waiting { 5 } else { 20 }));
        waiting
    }
    /// Makes flushes that waited for a lease send their requests at once, because the lease may be held only briefly.
    /// The retry count restarts, as no server has been asked under this lease yet.
    pub(crate) fn flush_granted(&mut self, ino: InodeId) {
        for f in self.flushes.iter_mut().filter(|f| f.files.contains(&ino)) {
            f.sent = Nanos::ZERO;
            f.rounds = 0;
        }
    }
    /// Handles a broken connection to `cs`: flushes that involve the server are resent in the next turn, and it is reported
    /// to the leader.
    pub(crate) fn flush_reset(&mut self, cs: CsId, fx: &mut Effects) {
        let now = self.now;
        let mut wanted: BTreeSet<(ChunkId, InodeId)> = BTreeSet::new();
        let is_on_server = |(chunk, ino): &(ChunkId, InodeId)| {
            let c = self.files.get(ino).and_then(|f| f.chunks.get(f.indices.get(chunk)?));
            c.is_some_and(|c| c.view.members.iter().chain(&c.view.joiner).any(|m| m.cs == cs))
        };
        for f in &mut self.flushes {
            let targets = f.targets.iter().flatten().map(|(chunk, (ino, _))| (*chunk, *ino));
            for target in targets.filter(is_on_server) {
                f.sent = Nanos::ZERO;
                wanted.insert(target);
            }
        }
        for (chunk, ino) in wanted {
            let Some(f) = self.files.get_mut(&ino) else { continue };
            let Some(c) = f.indices.get(&chunk).and_then(|i| f.chunks.get_mut(i)).filter(|c| c.id == chunk) else {
                continue;
            };
            if let Some(s) = c.seq.as_mut().filter(|_| c.view.members.iter().any(|m| m.cs == cs)) {
                let mut out = SeqOut::default();
                s.report_unresponsive(cs, now, &mut out);
                self.apply_sequencer_output(ino, chunk, out, fx);
            }
        }
    }
    /// Drops the unflushed records of a file that can no longer be opened.
    pub(crate) fn abandon_unflushed(&mut self, ino: InodeId) {
        if let Some(f) = self.files.get_mut(&ino) {
            f.unflushed.clear();
            f.unflushed_before.clear();
        }
    }
    pub(crate) fn tick_flushes(&mut self, fx: &mut Effects) {
        self.start_periodic_flush();
        self.pump_flushes(fx);
    }
}
