//! Numbers records, appends them to the shared ring, and writes them to the journal in batches.

use crate::disk::{Disk, Pending};
use crate::formats::superblock::Superblock;
use crate::request::Effects;
use bytes::Bytes;
use host::disk::DiskOp;
use journal::{BatchHeader, RecordHead, Scan, SharedLog, Space, Start, encode_batch, head_bytes};
use std::collections::VecDeque;
use std::ops::Range;
use types::BLOCK;

/// Maximum number of batches in flight: one being written and one queued at the device. Further records accumulate.
const BATCHES_MAX: usize = 2;
const BATCH_RECORDS: usize = 256;
const BATCH_BYTES: u64 = 1 << 20;

/// A record that is queued for the journal.
struct QueuedRecord {
    number: u64,
    head: RecordHead,
    payload: Vec<Bytes>,
    /// Journal bytes reserved for the record.
    cost: u64,
}

/// A batch that is in the journal or being written to it.
struct Batch {
    pos: u64,
    seq: u64,
    first_record: u64,
    /// The journal position of each record's payload.
    payloads: Vec<u64>,
    writes_left: u32,
}

impl Batch {
    fn records(&self) -> Range<u64> {
        self.first_record..self.first_record + self.payloads.len() as u64
    }
}

pub(crate) struct JournalWriter {
    ring: Option<SharedLog>,
    space: Space,
    open_count: u32,
    /// The journal position of the first batch written since the store was opened.
    head_at_open: u64,
    next_seq: u64,
    last_record: u64,
    /// The journal writes of all records up to this number have completed.
    journaled: u64,
    batches: VecDeque<Batch>,
    batches_in_flight: usize,
    queue: VecDeque<QueuedRecord>,
    /// The journal bytes that the queued records will take.
    reserved: u64,
    /// While set, queued records are not formed into batches.
    is_held: bool,
}

impl JournalWriter {
    /// Continues the journal after the batches that `scan` has found.
    pub fn new(superblock: &Superblock, scan: &Scan) -> JournalWriter {
        let batches = scan.batches.iter().map(|batch| Batch {
            pos: batch.pos,
            seq: batch.header.seq,
            first_record: batch.header.first,
            payloads: batch.records.iter().map(|record| record.payload).collect(),
            writes_left: 0,
        });
        let last_record = (scan.end.record - 1).max(superblock.covered);
        JournalWriter {
            ring: None,
            space: Space { size: superblock.geometry.journal_bytes, tail: superblock.replay.pos, head: scan.end.pos },
            open_count: superblock.open_count,
            head_at_open: scan.end.pos,
            next_seq: scan.end.seq,
            last_record,
            journaled: last_record,
            batches: batches.collect(),
            batches_in_flight: 0,
            queue: VecDeque::new(),
            reserved: 0,
            is_held: false,
        }
    }

    /// Treats all records up to `record` as journaled, so that the numbers of lost records are not used again.
    pub fn skip_to(&mut self, record: u64) {
        (self.last_record, self.journaled) = (record, record);
    }

    pub fn attach_ring(&mut self, ring: SharedLog) {
        self.ring = Some(ring);
    }

    pub fn ring_id(&self) -> Option<u64> {
        self.ring.as_ref().map(SharedLog::id)
    }

    pub fn has_ring(&self) -> bool {
        self.ring.is_some()
    }

    pub fn last_record(&self) -> u64 {
        self.last_record
    }

    pub fn journaled(&self) -> u64 {
        self.journaled
    }

    /// Returns the number up to which all records survive a process crash, not counting the data of redirected units.
    pub fn crash_safe_through(&self) -> u64 {
        self.ring.as_ref().map_or(0, |ring| ring.next() - 1).max(self.journaled)
    }

    /// Returns the range of the journal that batches occupy.
    pub fn space(&self) -> &Space {
        &self.space
    }

    /// Returns the bytes that are in use or reserved.
    pub fn used(&self) -> u64 {
        self.space.used() + self.reserved
    }

    /// Returns the position at which the queued records will end.
    pub fn end(&self) -> u64 {
        self.space.head + self.reserved
    }

    pub fn has_space_for(&self, bytes: u64) -> bool {
        self.used() + bytes <= self.space.size
    }

    pub fn is_over_half_full(&self) -> bool {
        self.used() * 2 > self.space.size
    }

    pub fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.queue.is_empty()
    }

    /// Returns true if the queued records are safe in the ring, and their batch has space for more.
    pub fn can_delay_batch(&self) -> bool {
        self.crash_safe_through() == self.last_record && self.reserved < BATCH_BYTES / 2
    }

    pub fn hold_batches(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    /// Queues the record that follows [`Self::last_record`]. Also appends it to the shared ring if it is the ring's next record
    /// and fits.
    pub fn enqueue(&mut self, head: RecordHead, payload: Vec<Bytes>) {
        self.last_record += 1;
        let number = self.last_record;
        let cost = head_bytes(head.encoded_len()) as u64 + u64::from(head.payload_len);
        self.reserved += cost;
        if let Some(ring) = &mut self.ring {
            // After a record did not fit, the ring is reset as soon as the journal holds all earlier records.
            if ring.next() != number && self.journaled + 1 == number {
                ring.reset(number, self.open_count);
            }
            ring.append(number, &head, &payload);
        }
        self.queue.push_back(QueuedRecord { number, head, payload, cost });
    }

    /// Forms and submits batches from the queued records, up to the in-flight limit. Their headers report the records up to
    /// `durable` as durable. `is_written_durably` gets the records of each batch, and whether any of them has redirected units.
    pub fn form_batches(
        &mut self,
        durable: u64,
        disk: &mut Disk,
        fx: &mut Effects,
        mut is_written_durably: impl FnMut(Range<u64>, bool) -> bool,
    ) {
        while !self.is_held && self.batches_in_flight < BATCHES_MAX && !self.queue.is_empty() {
            let records = self.take_batch();
            let heads: Vec<_> = records.iter().map(|record| &record.head).collect();
            let header = BatchHeader {
                seq: self.next_seq,
                first: records[0].number,
                count: 0,
                open_count: self.open_count,
                durable,
                generation: disk.superblock().required_generation(),
                head_len: 0,
                body_len: 0,
            };
            let has_redirects = heads.iter().any(|head| head.header.has_flag(wire::flags::REDIRECTED));
            let is_durable = is_written_durably(header.first..header.first + heads.len() as u64, has_redirects);
            let (header, head) = encode_batch(header, &heads);
            let pos = self.space.head;
            let mut at = pos + u64::from(header.head_len);
            let mut payloads = Vec::with_capacity(records.len());
            let mut pieces = vec![head.freeze()];
            for record in records {
                payloads.push(at);
                at += u64::from(record.head.payload_len);
                self.reserved -= record.cost;
                pieces.extend(record.payload);
            }
            self.space.head = at;
            assert!(self.space.used() <= self.space.size, "journal space is reserved when a record is accepted");
            let writes = self.space.split(pos, pieces);
            let writes_left = writes.len() as u32;
            self.batches.push_back(Batch { pos, seq: header.seq, first_record: header.first, payloads, writes_left });
            self.next_seq += 1;
            self.batches_in_flight += 1;
            for (offset, data) in writes {
                let file = disk.journal_file();
                let op = if is_durable {
                    DiskOp::DurableWrite { file, offset, data }
                } else {
                    DiskOp::Write { file, offset, data }
                };
                disk.submit(Pending::Journal { seq: header.seq }, op, fx);
            }
        }
    }

    fn take_batch(&mut self) -> Vec<QueuedRecord> {
        let (mut count, mut bytes) = (0, 0);
        for record in &self.queue {
            if count == BATCH_RECORDS || (count > 0 && bytes + record.cost > BATCH_BYTES) {
                break;
            }
            bytes += record.cost;
            count += 1;
        }
        self.queue.drain(..count).collect()
    }

    /// Handles the completion of one write of batch `seq`. Returns true if [`Self::journaled`] has advanced.
    pub fn on_written(&mut self, seq: u64) -> bool {
        let at = self.batches.partition_point(|batch| batch.seq < seq);
        self.batches[at].writes_left -= 1;
        if self.batches[at].writes_left > 0 {
            return false;
        }
        self.batches_in_flight -= 1;
        let from = self.batches.partition_point(|batch| batch.first_record <= self.journaled);
        let written = self.batches.range(from..).take_while(|batch| batch.writes_left == 0);
        let journaled = written.last().map_or(self.journaled, |batch| batch.records().end - 1);
        std::mem::replace(&mut self.journaled, journaled) < journaled
    }

    /// Records in the ring that all writes of the records up to `written` have completed, so that recovery after a process kill
    /// can distinguish corruption from incomplete writes.
    pub fn release_ring(&mut self, written: u64) {
        if let Some(ring) = &mut self.ring {
            ring.release(self.journaled, written);
        }
    }

    /// Lets new batches overwrite the journal before `tail`.
    pub fn advance_tail(&mut self, tail: u64) {
        self.space.tail = self.space.tail.max(tail);
    }

    /// Like [`Self::advance_tail`], and forgets the batches there.
    pub fn release_before(&mut self, tail: u64) {
        self.advance_tail(tail);
        while self.batches.front().is_some_and(|batch| batch.pos < tail) {
            self.batches.pop_front();
        }
    }

    fn batch_of(&self, record: u64) -> Option<&Batch> {
        let at = self.batches.partition_point(|batch| batch.first_record <= record).checked_sub(1)?;
        Some(&self.batches[at]).filter(|batch| batch.records().contains(&record))
    }

    /// Returns the journal position of inline block `nth` of `record`, or `None` if the record is not in a batch.
    pub fn position_of(&self, record: u64, nth: u32) -> Option<u64> {
        let batch = self.batch_of(record)?;
        Some(batch.payloads[(record - batch.first_record) as usize] + u64::from(nth) * u64::from(BLOCK))
    }

    /// Returns where a replay must start that needs `record` and all later ones. `current` is where it starts now.
    pub fn replay_start(&self, record: u64, current: &Start) -> Start {
        let (pos, seq) = self.batch_of(record).map_or((self.space.head, self.next_seq), |batch| (batch.pos, batch.seq));
        // Batches from before this open remain only if recovery could not merge their blocks.
        let open_count = if pos < self.head_at_open { current.open_count } else { self.open_count };
        Start { pos, seq, record, open_count }
    }

    /// Returns the sequence number of each batch that has been written, and the positions of its head.
    pub fn written_heads(&self) -> impl Iterator<Item = (u64, Range<u64>)> {
        let written = self.batches.iter().filter(|batch| batch.writes_left == 0);
        written.map(|batch| (batch.seq, batch.pos..batch.payloads.first().copied().unwrap_or(batch.pos)))
    }
}
