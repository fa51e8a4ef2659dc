//! The journal. A transaction is a commit page followed by the new images of the pages that it changes. A checkpoint writes
//! the images to their own places and then moves the anchor.

use crate::io::{Io, Purpose, write_pages};
use crate::page::{BODY_LEN, Kind, seal, unseal};
use crate::superblock::{ANCHOR_PAGES, Anchor, Stamp, Superblock};
use block::Request;
use bytes::{Buf, BufMut, Bytes};
use std::collections::{BTreeMap, VecDeque};
use types::Nanos;

/// The most new chunks in one transaction.
pub(crate) const CHUNKS_MAX: usize = (BODY_LEN - 20) / 12;
/// An idle journal is emptied after this time. That shortens a failover, and it is the only time in which corruption of the
/// last transaction could be mistaken for a torn write.
const IDLE_CHECKPOINT: Nanos = Nanos::from_secs(1);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CommitPage {
    pub sequence: u64,
    pub pages: u32,
    /// The checksum of the images.
    pub crc: u32,
    /// The blocks that were written for this transaction, with their checksums. One flush covers them and the transaction,
    /// so recovery has to verify them.
    pub chunks: Vec<(u64, u32)>,
}

impl CommitPage {
    pub fn encode(&self, superblock: &Superblock, position: u64) -> Bytes {
        let mut body = self.sequence.to_le_bytes().to_vec();
        [self.pages, self.crc, self.chunks.len() as u32].into_iter().for_each(|n| body.put_u32_le(n));
        for (block, crc) in &self.chunks {
            body.put_u64_le(*block);
            body.put_u32_le(*crc);
        }
        seal(superblock.id, Kind::Commit, superblock.journal_page(position), &body)
    }

    pub fn decode(superblock: &Superblock, position: u64, page: &[u8]) -> Option<CommitPage> {
        let mut body = unseal(superblock.id, Kind::Commit, superblock.journal_page(position), page)?;
        let (sequence, pages, crc, count) =
            (body.get_u64_le(), body.get_u32_le(), body.get_u32_le(), body.get_u32_le());
        if count as usize > CHUNKS_MAX || pages >= superblock.journal_pages {
            return None;
        }
        let chunks = (0..count).map(|_| (body.get_u64_le(), body.get_u32_le())).collect();
        Some(CommitPage { sequence, pages, crc, chunks })
    }
}

/// The checksum of a transaction's images. It skips their own checksums, over which a CRC would be a constant.
pub(crate) fn images_crc<'a>(images: impl Iterator<Item = &'a Bytes>) -> u32 {
    images.fold(0, |crc, page| checksum::crc32c_append(crc, &page[4..]))
}

/// Batches of requests, each of which starts when the previous one has completed.
#[derive(Debug)]
struct Steps {
    purpose: Purpose,
    batches: VecDeque<Vec<Request>>,
    outstanding: usize,
}

impl Steps {
    fn start(purpose: Purpose, batches: impl IntoIterator<Item = Vec<Request>>, io: &mut Io) -> Steps {
        let batches = batches.into_iter().filter(|batch| !batch.is_empty()).collect();
        let mut steps = Steps { purpose, batches, outstanding: 1 };
        steps.complete_one(io);
        steps
    }

    /// Returns true after the last request.
    fn complete_one(&mut self, io: &mut Io) -> bool {
        self.outstanding -= 1;
        if self.outstanding == 0 {
            let batch = self.batches.pop_front().unwrap_or_default();
            self.outstanding = batch.len();
            batch.into_iter().for_each(|request| io.start(self.purpose.clone(), request));
        }
        self.outstanding == 0
    }
}

#[derive(Debug)]
pub(crate) struct Journal {
    superblock: Superblock,
    /// As it is on disk.
    anchor: Anchor,
    /// The anchor that would follow the last durable transaction.
    end: Anchor,
    /// The pages that a replay would write, each with the number of its last transaction.
    images: BTreeMap<u64, (u64, Bytes)>,
    commit: Option<(Steps, BTreeMap<u64, Bytes>)>,
    checkpoint: Option<(Steps, Anchor)>,
    checkpoint_due: Nanos,
}

impl Journal {
    pub fn new(superblock: Superblock, anchor: Anchor, end: Anchor, images: BTreeMap<u64, Bytes>) -> Journal {
        let images = images.into_iter().map(|(number, page)| (number, (end.sequence - 1, page))).collect();
        Journal { superblock, anchor, end, images, commit: None, checkpoint: None, checkpoint_due: Nanos::ZERO }
    }

    /// The number of the last durable transaction.
    pub fn durable(&self) -> u64 {
        self.end.sequence - 1
    }

    /// The number of the last transaction that was started.
    pub fn started(&self) -> u64 {
        self.durable() + u64::from(self.commit.is_some())
    }

    pub fn stamp(&self) -> Stamp {
        self.anchor.stamp
    }

    pub fn set_stamp(&mut self, stamp: Stamp) {
        self.end.stamp = self.end.stamp.max(stamp);
        self.request_checkpoint();
    }

    pub fn request_checkpoint(&mut self) {
        self.checkpoint_due = Nanos::ZERO;
    }

    pub fn is_empty(&self) -> bool {
        self.anchor == self.end && self.commit.is_none()
    }

    /// The latest image of a page that may not be at its own place yet.
    pub fn image(&self, number: u64) -> Option<&Bytes> {
        let newest = self.commit.as_ref().and_then(|(_, pages)| pages.get(&number));
        newest.or_else(|| self.images.get(&number).map(|(_, page)| page))
    }

    fn free_pages(&self) -> u64 {
        u64::from(self.superblock.journal_pages) - (self.end.position - self.anchor.position)
    }

    /// Whether a transaction with this many images can start now.
    pub fn admit(&mut self, pages: usize) -> bool {
        let fits = (pages as u64) < self.free_pages();
        if !fits {
            self.request_checkpoint();
        }
        fits && self.commit.is_none()
    }

    pub fn commit(&mut self, pages: BTreeMap<u64, Bytes>, chunks: Vec<(u64, u32)>, io: &mut Io) {
        let Anchor { sequence, position, .. } = self.end;
        let head = CommitPage { sequence, pages: pages.len() as u32, crc: images_crc(pages.values()), chunks };
        let all = [head.encode(&self.superblock, position)].into_iter().chain(pages.values().cloned());
        let placed: Vec<_> = (position..).map(|at| self.superblock.journal_page(at)).zip(all).collect();
        self.commit = Some((Steps::start(Purpose::Commit, [write_pages(&placed), vec![Request::Flush]], io), pages));
    }

    pub fn deadline(&self) -> Nanos {
        if self.checkpoint.is_some() || self.anchor == self.end { Nanos::NEVER } else { self.checkpoint_due }
    }

    pub fn tick(&mut self, now: Nanos, io: &mut Io) {
        if now < self.deadline() {
            return;
        }
        let pages: Vec<_> = self.images.iter().map(|(number, (_, page))| (*number, page.clone())).collect();
        // Both copies of the anchor are written, one after the other, so that either is enough afterwards.
        let anchors = ANCHOR_PAGES.map(|number| write_pages(&[(number, self.end.encode(self.superblock.id, number))]));
        let batches =
            [write_pages(&pages)].into_iter().chain(anchors).flat_map(|writes| [writes, vec![Request::Flush]]);
        self.checkpoint = Some((Steps::start(Purpose::Checkpoint, batches, io), self.end));
        self.checkpoint_due = now + IDLE_CHECKPOINT;
    }

    pub fn on_commit_io(&mut self, now: Nanos, io: &mut Io) {
        let Some((_, pages)) = self.commit.take_if(|(steps, _)| steps.complete_one(io)) else { return };
        self.end.position += pages.len() as u64 + 1;
        self.images.extend(pages.into_iter().map(|(number, page)| (number, (self.end.sequence, page))));
        self.end.sequence += 1;
        self.reschedule(now);
    }

    pub fn on_checkpoint_io(&mut self, now: Nanos, io: &mut Io) {
        let Some((_, anchor)) = self.checkpoint.take_if(|(steps, _)| steps.complete_one(io)) else { return };
        self.anchor = anchor;
        self.images.retain(|_, (sequence, _)| *sequence >= anchor.sequence);
        self.reschedule(now);
    }

    fn reschedule(&mut self, now: Nanos) {
        let is_half_full = self.free_pages() < u64::from(self.superblock.journal_pages / 2);
        let is_urgent = is_half_full || self.anchor.stamp != self.end.stamp;
        self.checkpoint_due = if is_urgent { now } else { now + IDLE_CHECKPOINT };
    }
}
