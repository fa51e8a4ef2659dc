//! The path from an accepted record to its acknowledgement: shared ring, journal batches and flush rounds.

use crate::store::{BatchInfo, ChunkStore, Effects, Pending, QueuedRecord, Ticket};
use crate::table::OverlayContent;
use host::disk::DiskOp;
use journal::{BatchHeader, encode_batch, head_bytes};
use types::{BLOCK, ChunkId};

/// Maximum number of batches in flight: one being written and one queued at the device. Further records accumulate.
const BATCHES_MAX: usize = 2;
const BATCH_RECORDS: usize = 256;
const BATCH_BYTES: u64 = 1 << 20;

/// The condition under which a request is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AckLevel {
    /// The record survives a process crash.
    CrashSafe,
    /// The record survives a power loss.
    Durable,
}

impl ChunkStore {
    /// Queues a record for the journal. Also appends it to the shared ring if it is the ring's next record and fits.
    pub(crate) fn enqueue(&mut self, mut rec: QueuedRecord) {
        rec.cost = head_bytes(rec.head.encoded_len()) as u64 + u64::from(rec.head.payload_len);
        self.journal_reserved += rec.cost;
        if let Some(ring) = &mut self.ring {
            // After a record did not fit, the ring is reset as soon as the journal holds all earlier records.
            if ring.next() != rec.idx && self.journaled + 1 == rec.idx {
                ring.reset(rec.idx, self.superblock.open_count);
            }
            ring.append(rec.idx, &rec.head, &rec.payload);
        }
        self.queue.push_back(rec);
    }

    /// Returns the number up to which all records survive a process crash, not counting the data of redirected units.
    fn crash_safe_through(&self) -> u64 {
        self.ring.as_ref().map_or(0, |r| r.next() - 1).max(self.journaled)
    }

    /// Acknowledges `ticket` once record `idx` of `chunk` has reached `level`.
    pub(crate) fn ack_when(&mut self, ticket: Ticket, chunk: ChunkId, idx: u64, level: AckLevel, fx: &mut Effects) {
        let rules = self.options.rules;
        if !rules.ack_after_ring && level == AckLevel::CrashSafe {
            return self.acknowledge(ticket, fx);
        }
        if level == AckLevel::Durable || self.ring.is_none() {
            if idx <= self.durable || (idx <= self.journaled && !rules.ack_after_flush) {
                self.acknowledge(ticket, fx);
            } else {
                self.durable_waiters.insert((idx, ticket), ());
            }
            return;
        }
        let ready = self.unit_writes.range((chunk, 0)..=(chunk, idx)).next().is_none();
        if idx <= self.crash_safe_through() && ready {
            self.acknowledge(ticket, fx);
            return;
        }
        self.crash_safe_waiters.insert((chunk, idx), ticket);
        if idx > self.crash_safe_through() {
            self.journal_waiters.push_back((idx, chunk));
        }
    }
    fn ack_crash_safe(&mut self, chunk: ChunkId, fx: &mut Effects) {
        let first = self.unit_writes.range((chunk, 0)..=(chunk, u64::MAX)).next().map_or(u64::MAX, |f| f.0.1);
        let crash_safe = self.crash_safe_through();
        while let Some((&(c, idx), _)) = self.crash_safe_waiters.range((chunk, 0)..(chunk, first)).next() {
            if idx > crash_safe {
                break;
            }
            let t = self.crash_safe_waiters.remove(&(c, idx)).expect("the range lookup returned this key");
            self.acknowledge(t, fx);
        }
    }

    /// While `held` is true, no batches are formed and records accumulate as they would behind a slow disk. Call
    /// [`Self::idle`] afterwards to submit them.
    pub fn hold_batches(&mut self, held: bool) {
        self.batches_held = held;
    }
    /// Returns true if the queued records can be held longer: no request is waiting for their journal write, and the
    /// batch has space for more.
    pub fn can_delay_batch(&self) -> bool {
        let acknowledged = self.durable_waiters.is_empty() && self.crash_safe_through() + 1 == self.next_idx;
        acknowledged
            && self.durable_wanted <= self.durable
            && self.stopping.is_none()
            && self.journal_reserved < BATCH_BYTES / 2
    }

    /// Forms and submits batches from the queued records, up to the in-flight limit.
    pub(crate) fn form_batches(&mut self, fx: &mut Effects) {
        while !self.batches_held && self.writing < BATCHES_MAX && !self.queue.is_empty() {
            let (mut n, mut bytes) = (0, 0);
            for r in &self.queue {
                if n == BATCH_RECORDS || (n > 0 && bytes + r.cost > BATCH_BYTES) {
                    break;
                }
                bytes += r.cost;
                n += 1;
            }
            let recs: Vec<QueuedRecord> = self.queue.drain(..n).collect();
            let heads: Vec<_> = recs.iter().map(|r| &r.head).collect();
            let header = BatchHeader {
                seq: self.next_seq,
                first: recs[0].idx,
                count: 0,
                open_count: self.superblock.open_count,
                durable: self.durable.min(self.durable_limit),
                generation: self.superblock.generation,
                head_len: 0,
                body_len: 0,
            };
            let (header, head) = encode_batch(header, &heads);
            let pos = self.space.head;
            let mut at = pos + u64::from(header.head_len);
            let mut payloads = Vec::with_capacity(recs.len());
            let mut pieces = vec![head.freeze()];
            for r in recs {
                payloads.push(at);
                at += u64::from(r.head.payload_len);
                self.journal_reserved -= r.cost;
                pieces.extend(r.payload);
            }
            self.space.head = at;
            assert!(self.space.used() <= self.space.size, "journal space is reserved when a record is accepted");
            let writes = self.space.split(pos, pieces);
            let left = writes.len() as u32;
            self.batches.push_back(BatchInfo { pos, seq: header.seq, first: header.first, payloads, left });
            self.next_seq += 1;
            self.writing += 1;
            for (offset, data) in writes {
                let op = DiskOp::Write { file: self.files.journal, offset, data };
                self.submit(Pending::Journal { seq: header.seq }, op, fx);
            }
        }
    }

    /// Handles the completion of one write of batch `seq`.
    pub(crate) fn journal_written(&mut self, seq: u64, fx: &mut Effects) {
        let i = self.batches.partition_point(|b| b.seq < seq);
        let b = &mut self.batches[i];
        b.left -= 1;
        if b.left > 0 {
            return;
        }
        self.writing -= 1;
        let from = self.batches.partition_point(|b| b.first <= self.journaled);
        let mut to = self.journaled;
        for b in self.batches.range(from..) {
            if b.left > 0 {
                break;
            }
            to = b.first + b.payloads.len() as u64 - 1;
        }
        if to > self.journaled {
            self.journaled = to;
            self.release_ring();
            let crash_safe = self.crash_safe_through();
            while let Some(&(idx, chunk)) = self.journal_waiters.front() {
                if idx > crash_safe {
                    break;
                }
                self.journal_waiters.pop_front();
                self.ack_crash_safe(chunk, fx);
            }
            self.trim_resident();
        }
    }

    /// Handles the completion of a data-area write of redirected units.
    pub(crate) fn data_written(&mut self, chunk: ChunkId, idx: u64, seg: usize, units: Vec<u32>, fx: &mut Effects) {
        self.dirty_segs.insert(seg);
        if let Some(c) = self.replicas.get_mut(&chunk) {
            for u in units {
                if c.in_flight.get(&u).is_some_and(|f| f.0 == idx) {
                    c.in_flight.remove(&u);
                }
            }
        }
        let left = self.unit_writes.get_mut(&(chunk, idx)).expect("every record with units in flight has a counter");
        *left -= 1;
        if *left == 0 {
            self.unit_writes.remove(&(chunk, idx));
            self.unit_write_records.remove(&idx);
            self.release_ring();
            self.ack_crash_safe(chunk, fx);
        }
    }

    /// Records in the ring which writes have completed, so that recovery after a process kill can distinguish
    /// corruption from incomplete writes.
    fn release_ring(&mut self) {
        let (journaled, written) = (self.journaled, self.completed());
        if let Some(r) = &mut self.ring {
            r.release(journaled, written);
        }
    }

    /// Returns the number up to which all records have completed all their writes.
    pub(crate) fn completed(&self) -> u64 {
        self.unit_write_records.first().map_or(self.journaled, |f| self.journaled.min(f - 1))
    }

    /// Starts a flush round if one is forced, or if it would make progress for a waiting request or checkpoint.
    pub(crate) fn step_flush_rounds(&mut self, fx: &mut Effects) {
        let target = self.completed();
        if self.round_left > 0 {
            return;
        }
        let waits = self.durable_waiters.first_key_value().map_or(u64::MAX, |h| h.0.0);
        let helps = target > self.durable && (waits <= target || self.durable_wanted > self.durable);
        if !helps && !self.round_forced {
            return;
        }
        self.round_forced = false;
        self.round_target = target;
        self.rounds_started += 1;
        let mut files = vec![self.files.journal];
        files.extend(std::mem::take(&mut self.dirty_segs).into_iter().map(|s| self.files.segs[s]));
        self.round_left = files.len() as u32;
        for file in files {
            self.submit(Pending::Flush, DiskOp::Flush { file }, fx);
        }
    }

    /// Handles the completion of one flush of the current round.
    pub(crate) fn flush_completed(&mut self, fx: &mut Effects) {
        self.round_left -= 1;
        if self.round_left > 0 {
            return;
        }
        self.rounds_done = self.rounds_started;
        self.durable = self.durable.max(self.round_target);
        while let Some((&(idx, t), _)) = self.durable_waiters.first_key_value() {
            if idx > self.durable {
                break;
            }
            self.durable_waiters.remove(&(idx, t));
            self.acknowledge(t, fx);
        }
    }

    /// Evicts the oldest journal-resident blocks from memory until they are within the limit. Only blocks that can be
    /// read back from the journal are evicted.
    pub(crate) fn trim_resident(&mut self) {
        while self.over.resident.len() * BLOCK as usize > self.options.overlay_bytes {
            let Some(&(chunk, block, idx)) = self.over.resident.front() else { return };
            if idx > self.journaled {
                return;
            }
            self.over.resident.pop_front();
            if let Some(o) = self.replicas.get_mut(&chunk).and_then(|c| c.overlay.get_mut(&block))
                && let (true, OverlayContent::Data { mem, .. }) = (o.idx == idx, &mut o.held)
            {
                *mem = None;
            }
        }
    }
}
