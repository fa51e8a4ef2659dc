//! The per-file queue of modifications. Changes are dequeued in submission order once nothing earlier blocks them, and
//! each turns into write pieces, buffered bytes or a metadata call.

use crate::file::{Content, File, Piece};
use crate::op::OpKind;
use crate::quota::Verdict;
use crate::retry::Lookup;
use crate::share::PriorAttempt;
use crate::stage::Stage;
use crate::{Client, ClientAnswer, ClientError};
use bytes::Bytes;
use host::node::Effects;
use marks::mark;
use types::{BLOCK, InodeId, Nanos};
use wire::names::MetaError;

/// Maximum length of a zero record. Four of them may be outstanding per chunk.
pub(crate) const ZERO_MAX: u32 = 4 << 20;
/// A longer range is zeroed in steps of this size, so that memory use does not grow with the size of a sparse file.
const ZERO_STEP: u64 = 1024 * ZERO_MAX as u64;

/// A queued change.
#[derive(Debug)]
pub(crate) struct QueuedChange {
    pub ticket: u64,
    pub since: Nanos,
    pub change: Change,
    /// Set if the change was sent to a write proxy or came from a shared writer, so it may already have been applied.
    pub attempt: Option<PriorAttempt>,
    /// A dirty page that the front end can drop only after it has been written.
    pub page: bool,
    /// Earlier steps of this change have started. It counts as one part of its operation until the last step starts.
    pub has_started: bool,
}

impl QueuedChange {
    pub fn new(ticket: u64, since: Nanos, change: Change) -> QueuedChange {
        QueuedChange { ticket, since, change, attempt: None, page: false, has_started: false }
    }
}

/// A modification of a file.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// A write at offset `at`, or an append if that is `None`.
    Write {
        at: Option<u64>,
        data: Bytes,
        buffered: bool,
    },
    CompareWrite {
        offset: u64,
        expected: Bytes,
        data: Bytes,
    },
    Zero {
        offset: u64,
        length: u64,
        discard: bool,
        keep_size: bool,
    },
    Truncate {
        size: u64,
    },
}

impl Change {
    /// Returns by how many bytes the change extends the file.
    fn growth(&self, f: &File) -> u64 {
        let end = match self {
            Change::Write { at, data, .. } => at.unwrap_or(f.planned_end()).saturating_add(data.len() as u64),
            Change::Zero { offset, length, keep_size: false, .. } => offset.saturating_add(*length),
            Change::Truncate { size } => *size,
            Change::Zero { .. } | Change::CompareWrite { .. } => 0,
        };
        end.saturating_sub(f.planned_end())
    }
}

/// The result of trying to start the change at the front of the queue.
enum StartResult {
    /// The change was started and leaves the queue.
    Started,
    /// The change cannot start yet.
    Wait,
    /// The operation ends with this result and changes nothing.
    Finished(Result<ClientAnswer, ClientError>),
}

impl Client {
    /// Starts as many queued changes as possible, then issues their pieces.
    pub(crate) fn pump_writes(&mut self, ino: InodeId, fx: &mut Effects) {
        loop {
            let Some(f) = self.files.get(&ino) else { return };
            if !f.has_write_lease() || !f.stage.is_none() {
                break;
            }
            let Some(w) = f.changes.front() else { break };
            if f.is_for_next_lease(w.since) && !f.changes.iter().any(|w| w.page) {
                mark!("client.left-for-the-next-lease");
                break;
            }
            let (ticket, since, change, tried) = (w.ticket, w.since, w.change.clone(), w.attempt);
            let is_part = w.has_started || tried.is_some_and(|t| t.part);
            let charge = f.quota.map(|directory| (directory, change.growth(f))).filter(|(_, growth)| *growth > 0);
            match self.start_change(ino, ticket, since, change, tried, fx) {
                StartResult::Started => {
                    charge.into_iter().for_each(|(directory, growth)| self.quotas.spend(directory, ino, growth));
                    self.pop_change(ino);
                    if is_part {
                        self.op_part_done(ticket, None);
                    }
                }
                StartResult::Wait => break,
                StartResult::Finished(answer) => {
                    self.pop_change(ino);
                    self.complete_op(ticket, answer);
                }
            }
        }
        // A change that runs in steps starts its next step once the pieces of the previous one have been issued.
        let awaits_step = |f: &File| f.changes.front().is_some_and(|w| w.has_started) && !f.pieces.is_empty();
        let was_waiting = self.files.get(&ino).is_some_and(awaits_step);
        self.pump_pieces(ino, fx);
        if was_waiting && self.files.get(&ino).is_some_and(|f| f.pieces.is_empty()) {
            self.dirty.insert(ino);
        }
    }
    fn pop_change(&mut self, ino: InodeId) {
        if let Some(f) = self.files.get_mut(&ino) {
            f.changes.pop_front();
        }
    }
    fn start_change(
        &mut self,
        ino: InodeId,
        ticket: u64,
        since: Nanos,
        change: Change,
        tried: Option<PriorAttempt>,
        fx: &mut Effects,
    ) -> StartResult {
        let Some(f) = self.files.get(&ino) else { return StartResult::Wait };
        let max_size = u64::from(u32::MAX) << f.layout.chunk_log2;
        let (offset, end) = match &change {
            Change::Write { at, data, .. } => {
                let at = at.unwrap_or(f.dequeued_end.max(f.end()));
                (at, at.saturating_add(data.len() as u64))
            }
            Change::CompareWrite { offset, data, .. } => (*offset, offset.saturating_add(data.len() as u64)),
            Change::Zero { offset, length, .. } => (*offset, offset.saturating_add(*length)),
            Change::Truncate { size } => (*size, *size),
        };
        if end > max_size {
            return StartResult::Finished(Err(ClientError::Meta(MetaError::TooLarge)));
        }
        if !self.ensure_location_known(ino) {
            return StartResult::Wait;
        }
        if let Some(t) = tried.filter(|_| self.cfg.rules.retries_known) {
            match self.look_up_operation(ino, &t, matches!(change, Change::Write { at: None, .. }), since, fx) {
                Lookup::Pending => return StartResult::Wait,
                Lookup::Unknown => {
                    self.require_own_lease(ticket);
                    return StartResult::Finished(Err(ClientError::LeaseLost));
                }
                Lookup::Superseded => {
                    self.drop_superseded_request(ticket);
                    return StartResult::Started;
                }
                Lookup::Applied { at, placed } => {
                    self.complete_applied(ino, ticket, at, placed, t.part);
                    return StartResult::Started;
                }
                Lookup::NotApplied => {}
            }
        }
        if let Some(result) = self.enforce_terms(ino, ticket, since, &change) {
            return result;
        }
        if let Change::Write { data, buffered: true, .. } = &change
            && let Some(taken) = self.try_inline_write(ino, ticket, offset, data)
        {
            return if taken { StartResult::Started } else { StartResult::Wait };
        }
        if !matches!(change, Change::Truncate { .. }) && !self.ensure_in_chunks(ino) {
            return StartResult::Wait;
        }
        let Some(f) = self.files.get(&ino) else { return StartResult::Wait };
        let grows = match &change {
            Change::Zero { keep_size, .. } => !keep_size && end > f.end(),
            Change::Write { .. } => true,
            Change::CompareWrite { .. } => false,
            Change::Truncate { size } => *size > f.end(),
        };
        if grows && f.zero.is_some_and(|z| end > z.0) {
            self.start_zeroing(ino);
            return StartResult::Wait;
        }
        match change {
            Change::Write { data, buffered: true, .. } => self.start_buffered_write(ino, ticket, offset, data, since),
            Change::Write { data, .. } if self.cfg.is_write_proxy() => {
                self.start_proxied_write(ino, ticket, offset, data, since, tried)
            }
            Change::Write { data, .. } => self.start_direct_write(ino, ticket, offset, data, since),
            Change::CompareWrite { expected, data, .. } => {
                self.start_compare_write(ino, ticket, offset, (expected, data), since, tried, fx)
            }
            Change::Zero { discard, keep_size, .. } => {
                self.start_zero(ino, ticket, since, (offset, end), discard, keep_size, fx)
            }
            Change::Truncate { size } => self.start_truncate(ino, ticket, size, fx),
        }
    }

    /// Applies the file's flags and quota to a change. Returns `None` if it may start.
    fn enforce_terms(&mut self, ino: InodeId, ticket: u64, since: Nanos, change: &Change) -> Option<StartResult> {
        let f = self.files.get(&ino)?;
        let error = if f.flags.allows_change(matches!(change, Change::Write { at: None, .. })) {
            let (directory, growth) = (f.quota?, change.growth(f));
            match (growth > 0).then(|| self.quotas.check(directory, ino, growth, since, self.now))? {
                Verdict::Allow => return None,
                Verdict::Wait => return Some(StartResult::Wait),
                Verdict::Refuse => MetaError::QuotaExceeded,
            }
        } else {
            MetaError::NotPermitted
        };
        // The replies of a write proxy cannot carry these errors, so a shared writer finds them under its own lease.
        self.require_own_lease(ticket);
        Some(StartResult::Finished(Err(ClientError::Meta(error))))
    }

    fn start_buffered_write(
        &mut self,
        ino: InodeId,
        ticket: u64,
        offset: u64,
        data: Bytes,
        since: Nanos,
    ) -> StartResult {
        match self.buffer_write(ino, offset, &data) {
            crate::writeout::Room::Yes => {
                self.set_append_offset(ticket, offset);
                self.complete_immediately(ticket);
                StartResult::Started
            }
            crate::writeout::Room::Later => StartResult::Wait,
            crate::writeout::Room::Through => self.start_direct_write(ino, ticket, offset, data, since),
        }
    }
    fn start_direct_write(&mut self, ino: InodeId, ticket: u64, offset: u64, data: Bytes, since: Nanos) -> StartResult {
        let record_max = self.cfg.record_max;
        let end = offset + data.len() as u64;
        let Some(f) = self.files.get(&ino) else { return StartResult::Wait };
        if f.buffer.overlaps(offset, end) {
            self.write_out(ino);
        }
        self.set_append_offset(ticket, offset);
        let Some(f) = self.files.get_mut(&ino) else { return StartResult::Wait };
        f.dequeued_end = f.dequeued_end.max(end);
        let pieces = split_write(ticket, offset, data, f.layout.chunk_log2, record_max, since, false);
        let n = pieces.len();
        f.pieces.extend(pieces);
        if let Some(op) = self.ops.get_mut(&ticket) {
            op.left += n;
        }
        if n == 0 {
            self.complete_immediately(ticket);
        }
        StartResult::Started
    }
    /// Starts a shared writer's write as a single record that carries its operation id.
    fn start_proxied_write(
        &mut self,
        ino: InodeId,
        ticket: u64,
        offset: u64,
        data: Bytes,
        since: Nanos,
        tried: Option<PriorAttempt>,
    ) -> StartResult {
        let Some(f) = self.files.get_mut(&ino) else { return StartResult::Wait };
        let end = offset + data.len() as u64;
        let Some(t) = tried else { return StartResult::Finished(Err(ClientError::LeaseLost)) };
        let Some(piece) = one_record(ticket, offset, data, f.layout.chunk_log2, since) else {
            self.require_own_lease(ticket);
            return StartResult::Finished(Err(ClientError::LeaseLost));
        };
        f.dequeued_end = f.dequeued_end.max(end);
        let op = (t.op, piece.offset);
        self.set_append_offset(ticket, offset);
        self.add_piece(ino, Piece { op, ..piece });
        StartResult::Started
    }
    /// Starts a compare-and-write as a single record. For a shared writer the record carries the operation id.
    fn start_compare_write(
        &mut self,
        ino: InodeId,
        ticket: u64,
        offset: u64,
        (expected, data): (Bytes, Bytes),
        since: Nanos,
        tried: Option<PriorAttempt>,
        fx: &mut Effects,
    ) -> StartResult {
        let end = offset + data.len() as u64;
        let Some(f) = self.files.get(&ino) else { return StartResult::Wait };
        let Some(piece) = one_record(ticket, offset, data, f.layout.chunk_log2, since) else {
            return StartResult::Finished(Err(ClientError::Meta(MetaError::Invalid)));
        };
        let size = f.end().max(f.dequeued_end);
        if end > size {
            if !self.ensure_size_confirmed(ino, since, fx) {
                return StartResult::Wait;
            }
            mark!("client.compared-past-the-end");
            return StartResult::Finished(Ok(ClientAnswer::Differs(size.saturating_sub(offset))));
        }
        if f.buffer.overlaps(offset, end) {
            self.write_out(ino);
        }
        let op = tried.filter(|_| self.cfg.is_write_proxy()).map_or_else(Default::default, |t| (t.op, piece.offset));
        let file_end = Some(0); // A compare-and-write never extends the file.
        self.add_piece(ino, Piece { expected: Some(expected), file_end, op, ..piece });
        StartResult::Started
    }
    /// Returns whether the leader has confirmed the lease, and so the file size, since `since`. If not, requests that
    /// confirmation. No chunk read lease covers the range beyond the end of the file (R3).
    fn ensure_size_confirmed(&mut self, ino: InodeId, since: Nanos, fx: &mut Effects) -> bool {
        let confirmed = self.files.get(&ino).is_some_and(|f| f.confirmed_at >= since);
        if !confirmed {
            self.request_map(ino, 0, false, fx);
        }
        confirmed
    }
    /// Queues a piece and makes its operation wait for it.
    fn add_piece(&mut self, ino: InodeId, piece: Piece) {
        if let Some(op) = self.ops.get_mut(&piece.ticket) {
            op.left += 1;
        }
        if let Some(f) = self.files.get_mut(&ino) {
            f.pieces.push_back(piece);
        }
    }
    fn start_zero(
        &mut self,
        ino: InodeId,
        ticket: u64,
        since: Nanos,
        (offset, end): (u64, u64),
        discard: bool,
        keep_size: bool,
        fx: &mut Effects,
    ) -> StartResult {
        self.write_out(ino);
        let Some(f) = self.files.get(&ino) else { return StartResult::Wait };
        let size = f.end().max(f.dequeued_end);
        let busy = !f.pieces.is_empty() || f.in_flight > 0 || f.writing_out > 0;
        let step_end = (offset + 1).next_multiple_of(ZERO_STEP);
        if end - offset > ZERO_STEP && step_end < end.min(size) {
            if f.pieces.is_empty() {
                self.start_zero_step(ino, step_end);
            }
            return StartResult::Wait;
        }
        if keep_size && end > size && !self.ensure_size_confirmed(ino, since, fx) {
            return StartResult::Wait;
        }
        let grow = !keep_size && end > size;
        if grow && busy {
            return StartResult::Wait; // The new size is sent to the leader only when no write is in flight.
        }
        let n = self.add_zeros(ino, ticket, since, offset, end.min(size), discard);
        if let Some(op) = self.ops.get_mut(&ticket) {
            op.left += n + usize::from(grow);
        }
        if grow {
            self.call_truncate(ino, ticket, end);
        } else if n == 0 && self.ops.get(&ticket).is_some_and(|op| op.left == 0) {
            self.complete_immediately(ticket);
        }
        StartResult::Started
    }
    /// Starts the first queued change, which zeroes a long range, up to `step_end`. The rest stays in the queue.
    fn start_zero_step(&mut self, ino: InodeId, step_end: u64) {
        let Some(w) = self.files.get_mut(&ino).and_then(|f| f.changes.front_mut()) else { return };
        let Change::Zero { offset, length, discard, .. } = &mut w.change else { return };
        let (ticket, since, start, discard) = (w.ticket, w.since, *offset, *discard);
        (*offset, *length) = (step_end, *length - (step_end - start));
        let is_first = !std::mem::replace(&mut w.has_started, true);
        let pieces = self.add_zeros(ino, ticket, since, start, step_end, discard);
        if let Some(op) = self.ops.get_mut(&ticket) {
            op.left += pieces + usize::from(is_first);
        }
    }
    /// Queues zero pieces for `start..end`, which must lie within the file. Returns the number of pieces.
    pub(crate) fn add_zeros(
        &mut self,
        ino: InodeId,
        ticket: u64,
        since: Nanos,
        start: u64,
        end: u64,
        discard: bool,
    ) -> usize {
        let Some(f) = self.files.get_mut(&ino) else { return 0 };
        let size = f.end().max(f.dequeued_end);
        let pieces = split_zeros(ticket, start, end, size, f.layout.chunk_log2, discard, since);
        let n = pieces.len();
        f.pieces.extend(pieces);
        self.dirty.insert(ino);
        n
    }
    fn start_truncate(&mut self, ino: InodeId, ticket: u64, size: u64, fx: &mut Effects) -> StartResult {
        if !self.ensure_written_out(ino) {
            return StartResult::Wait;
        }
        let Some(f) = self.files.get_mut(&ino) else { return StartResult::Wait };
        if !f.pieces.is_empty() || !f.is_settled() {
            return StartResult::Wait;
        }
        let _ = fx;
        f.stage = Stage::Truncating;
        self.call_truncate(ino, ticket, size);
        StartResult::Started
    }

    /// Records the offset of an append, which is returned to the application.
    pub(crate) fn set_append_offset(&mut self, ticket: u64, offset: u64) {
        if let Some(op) = self.ops.get_mut(&ticket)
            && let OpKind::Append { at, .. } = &mut op.kind
        {
            *at = Some(offset);
        }
    }
    /// Completes an operation that has no pieces.
    pub(crate) fn complete_immediately(&mut self, ticket: u64) {
        if let Some(op) = self.ops.get_mut(&ticket) {
            op.left += 1;
        }
        self.op_part_done(ticket, None);
    }

    /// Handles queued pieces after a new lease under which other clients may have written. Appends with no issued piece
    /// are requeued to get a new offset. Partly issued appends and write-outs fail.
    pub(crate) fn requeue_appends(&mut self, ino: InodeId) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        let mut waiting = vec![];
        let mut lost = vec![];
        let ops = &mut self.ops;
        f.pieces.retain(|p| {
            let Some(op) = ops.get_mut(&p.ticket) else { return false };
            match &mut op.kind {
                OpKind::Append { at, data, whole, .. } => {
                    if *whole {
                        if at.take().is_some() {
                            op.left = 0;
                            waiting.push((p.ticket, p.since, data.clone()));
                        }
                    } else {
                        lost.push(p.ticket);
                    }
                    false
                }
                OpKind::WriteOut { .. } => {
                    lost.push(p.ticket);
                    false
                }
                _ => true,
            }
        });
        for (ticket, since, data) in waiting.into_iter().rev() {
            let change = Change::Write { at: None, data, buffered: false };
            f.changes.push_front(QueuedChange::new(ticket, since, change));
        }
        for t in lost {
            self.op_part_done(t, Some(ClientError::LeaseLost));
        }
    }
    /// Completes a queued operation with the leader's reply to its size change.
    pub(crate) fn complete_truncate(&mut self, ticket: u64, result: Result<ClientAnswer, ClientError>) {
        match (result, self.ops.get(&ticket).map(|o| &o.kind)) {
            (Err(e), _) => self.op_part_done(ticket, Some(e)),
            (Ok(_), Some(OpKind::Change { .. })) => self.op_part_done(ticket, None),
            (Ok(a), _) => self.complete_op(ticket, Ok(a)),
        }
    }
}

/// Splits a write at chunk boundaries and at multiples of `record_max`.
#[allow(clippy::too_many_arguments)]
pub(crate) fn split_write(
    ticket: u64,
    mut offset: u64,
    mut data: Bytes,
    chunk_log2: u8,
    record_max: u32,
    since: Nanos,
    acknowledged: bool,
) -> Vec<Piece> {
    let mut pieces = vec![];
    let chunk_bytes = 1u64 << chunk_log2;
    while !data.is_empty() {
        let index = (offset >> chunk_log2) as u32;
        let within = (offset & (chunk_bytes - 1)) as u32;
        let to_chunk_end = chunk_bytes - u64::from(within);
        let to_record_end = u64::from(record_max - within % record_max);
        let n = (data.len() as u64).min(to_chunk_end).min(to_record_end);
        let content = Content::Data(data.split_to(n as usize));
        pieces.push(Piece {
            ticket,
            index,
            offset: within,
            content,
            expected: None,
            file_end: None,
            since,
            acknowledged,
            op: Default::default(),
        });
        offset += n;
    }
    pieces
}

/// Builds a single piece of any length. Returns `None` if the data crosses a chunk boundary.
fn one_record(ticket: u64, offset: u64, data: Bytes, chunk_log2: u8, since: Nanos) -> Option<Piece> {
    let mut pieces = split_write(ticket, offset, data, chunk_log2, u32::MAX, since, false);
    let first = pieces.pop();
    first.filter(|_| pieces.is_empty())
}

/// Splits the zeroing of `start..end` in a file of `size` bytes into partial blocks at the edges and whole blocks in
/// between. Everything beyond the end of the file is already zero, so the last block counts as whole.
pub(crate) fn split_zeros(
    ticket: u64,
    start: u64,
    end: u64,
    size: u64,
    chunk_log2: u8,
    discard: bool,
    since: Nanos,
) -> Vec<Piece> {
    let block = u64::from(BLOCK);
    let end = if end >= size { end.next_multiple_of(block) } else { end };
    let chunk_bytes = 1u64 << chunk_log2;
    let mut pieces = vec![];
    let mut at = start;
    while at < end {
        let (index, within) = ((at >> chunk_log2) as u32, (at & (chunk_bytes - 1)) as u32);
        let in_block = at % block;
        let (n, content) = if in_block > 0 || end - at < block {
            let n = (block - in_block).min(end - at);
            (n, Content::Edge { length: n as u32 })
        } else {
            let n = (end / block * block - at).min(u64::from(ZERO_MAX)).min(chunk_bytes - u64::from(within));
            (n, Content::Zero { length: n as u32, discard })
        };
        // Zeroing never extends the file.
        pieces.push(Piece {
            ticket,
            index,
            offset: within,
            content,
            expected: None,
            file_end: Some(0),
            since,
            acknowledged: false,
            op: Default::default(),
        });
        at += n;
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(p: &[Piece]) -> Vec<(u32, u32, u32, bool)> {
        p.iter().map(|p| (p.index, p.offset, p.content.length(), matches!(p.content, Content::Zero { .. }))).collect()
    }

    #[test]
    fn zeros_are_split_at_blocks_chunks_and_records() {
        let z = |a, b, size| shape(&split_zeros(1, a, b, size, 20, true, Nanos::ZERO));
        assert_eq!(z(0, 4096, 1 << 30), [(0, 0, 4096, true)]);
        assert_eq!(z(100, 200, 1 << 30), [(0, 100, 100, false)]);
        assert_eq!(z(100, 8192 + 5, 1 << 30), [(0, 100, 3996, false), (0, 4096, 4096, true), (0, 8192, 5, false)]);
        // The last block of the file counts as whole.
        assert_eq!(z(4096, 8192 + 5, 8192 + 5), [(0, 4096, 8192, true)]);
        let m = 1u32 << 20;
        assert_eq!(
            z(u64::from(m) - 4096, 2 * u64::from(m) + 4096, 1 << 30),
            [(0, m - 4096, 4096, true), (1, 0, m, true), (2, 0, 4096, true)]
        );
        let big = split_zeros(1, 0, 64 << 20, 64 << 20, 26, false, Nanos::ZERO);
        assert_eq!((big.len(), big[0].content.length()), (16, ZERO_MAX));
        assert!(z(5, 5, 10).is_empty());
    }
}
