//! Online scrubbing of the log. Everything that was reported durable is read back and verified, one file at a time and
//! in pieces, while appends continue.

use crate::block::{BLOCK, Identity, SUPER, SegmentHead, SuperBlock, segment_name, snapshot_name};
use crate::error::Corruption;
use crate::log::{Done, Log, OpKind, Ticket};
use crate::record::{BatchHead, decode_batch};
use crate::snapshot::SnapshotInfo;
use bytes::Bytes;
use host::disk::{DiskDone, DiskError, DiskOp, FileId, Tag};
use std::collections::VecDeque;

/// The maximum size of one read in bytes.
const READ_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Super,
    Segment { number: u64, first_seq: u64 },
    Snapshot { index: u64, term: u64, len: u64 },
}
#[derive(Clone, Copy, Debug)]
struct Target {
    kind: Kind,
    file: FileId,
    /// The number of bytes to read.
    end: u64,
}
/// A scrub in progress.
#[derive(Debug)]
pub(crate) struct Check {
    ticket: Ticket,
    todo: VecDeque<Target>,
    /// The number of bytes read from the current file.
    offset: u64,
    /// What has been read from the current file. Of a snapshot, which can be very large, only the header is retained.
    bytes: Vec<u8>,
    /// The checksum of the snapshot data read so far.
    crc: u32,
    busy: bool,
    found: Vec<Corruption>,
}

impl Check {
    /// Takes the next piece of the current file.
    fn absorb(&mut self, kind: Kind, piece: &[u8]) {
        match kind {
            Kind::Snapshot { len, .. } => {
                let (header, data) = piece.split_at(if self.offset == 0 { BLOCK.min(piece.len()) } else { 0 });
                let left = (BLOCK as u64 + len).saturating_sub(self.offset + header.len() as u64);
                self.bytes.extend_from_slice(header);
                self.crc = checksum::crc32c_append(self.crc, &data[..left.min(data.len() as u64) as usize]);
            }
            Kind::Super | Kind::Segment { .. } => self.bytes.extend_from_slice(piece),
        }
        self.offset += piece.len() as u64;
    }
}

impl Log {
    /// Starts scrubbing all files. [`Done::Checked`] reports the corruption found. The call is ignored while another
    /// scrub is running.
    ///
    /// Corrupt segments and snapshots are not repaired in place. They are removed once a new snapshot moves the start
    /// of the log past them. To make that possible, the next batch starts a new segment if the active one is corrupt.
    pub fn check(&mut self, ticket: Ticket) {
        if self.check.is_some() || self.failure().is_some() {
            return;
        }
        let mut todo: VecDeque<Target> =
            [Target { kind: Kind::Super, file: self.super_file, end: 2 * BLOCK as u64 }].into();
        for s in self.snapshots.files() {
            let SnapshotInfo { index, term, len, .. } = s.info;
            todo.push_back(Target {
                kind: Kind::Snapshot { index, term, len },
                file: s.file,
                end: s.info.file_bytes(),
            });
        }
        for s in self.durable_segments() {
            let kind = Kind::Segment { number: s.number, first_seq: s.first_seq };
            todo.push_back(Target { kind, file: s.file, end: s.end });
        }
        self.check = Some(Check { ticket, todo, offset: 0, bytes: Vec::new(), crc: 0, busy: false, found: Vec::new() });
    }

    /// Submits the next read of the scrub, or completes it.
    pub(crate) fn step_check(&mut self, ops: &mut Vec<(Tag, DiskOp)>) {
        if self.is_stopping() {
            self.check = None; // The next startup verifies everything anyway.
        }
        let Some(c) = self.check.as_mut().filter(|c| !c.busy) else { return };
        let Some(t) = c.todo.front().copied() else {
            let (ticket, found) = (c.ticket, std::mem::take(&mut c.found));
            self.check = None;
            return self.push_done(Done::Checked(ticket, found));
        };
        c.busy = true;
        let offset = c.offset;
        let op = DiskOp::Read { file: t.file, offset, len: (t.end - offset).min(READ_BYTES) as u32 };
        self.submit(OpKind::Check, op, ops);
    }
    /// Handles the completion of a scrub read.
    pub(crate) fn check_read(&mut self, r: DiskDone) {
        let Some(c) = &mut self.check else { return };
        c.busy = false;
        let Some(t) = c.todo.front().copied() else { return };
        let verdict = match r {
            DiskDone::Data(b) => {
                c.absorb(t.kind, &b);
                if c.offset < t.end {
                    return;
                }
                let bytes = Bytes::from(std::mem::take(&mut c.bytes));
                verify_file(&self.sup, t.kind, &bytes, c.crc)
            }
            DiskDone::Failed(DiskError { detail, .. }) => Err((c.offset, detail)),
            DiskDone::Ok | DiskDone::Created(_) => {
                Err((0, "the disk returned a result of the wrong type for a read".into()))
            }
        };
        (c.offset, c.bytes, c.crc) = (0, Vec::new(), 0);
        c.todo.pop_front();
        // Ignore errors in a file that has since been removed, or in a superblock that is being written.
        if let Err((offset, what)) = verdict
            && self.is_still_current(t.kind)
        {
            self.record_corruption(t.kind, offset, what);
        }
    }
    fn is_still_current(&self, kind: Kind) -> bool {
        match kind {
            Kind::Super => !self.super_busy,
            Kind::Segment { number, .. } => self.durable_segments().any(|s| s.number == number),
            Kind::Snapshot { index, .. } => self.snapshot_at(index).is_some(),
        }
    }
    fn record_corruption(&mut self, kind: Kind, offset: u64, what: String) {
        let file = match kind {
            Kind::Super => {
                // Rewrite the superblock from memory.
                self.super_wanted = true;
                SUPER.into()
            }
            Kind::Segment { number, .. } => {
                self.corrupt_through = self.corrupt_through.max(number);
                segment_name(number)
            }
            Kind::Snapshot { index, term, .. } => snapshot_name(index, term),
        };
        if let Some(c) = &mut self.check {
            c.found.push(Corruption { file, offset, from_index: 0, what });
        }
    }
}

/// Verifies the content of a file. The error holds the offset and a description of the corruption.
fn verify_file(sup: &SuperBlock, kind: Kind, bytes: &Bytes, data_crc: u32) -> Result<(), (u64, String)> {
    match kind {
        Kind::Super => {
            let both = [SuperBlock::decode(&bytes[..BLOCK]), SuperBlock::decode(&bytes[BLOCK..])];
            let newest = (sup.generation % 2) as usize;
            match &both[newest] {
                Ok(s) if s.generation == sup.generation => {}
                _ => return Err((sup.offset(), "the newer superblock slot is corrupt".into())),
            }
            match &both[1 - newest] {
                Ok(s) if s.generation < sup.generation => Ok(()),
                // A newly formatted log has only one slot written.
                Err(crate::block::BadBlock::Blank) if sup.generation <= 1 => Ok(()),
                _ => Err(((BLOCK as u64) - sup.offset(), "the older superblock slot is corrupt".into())),
            }
        }
        Kind::Segment { number, first_seq } => verify_segment(sup.id, number, first_seq, bytes),
        Kind::Snapshot { index, term, len } => match SnapshotInfo::decode_header("", bytes) {
            Ok((id, h)) if (id, h.index, h.term, h.len) == (sup.id, index, term, len) => {
                (h.crc == data_crc).then_some(()).ok_or((BLOCK as u64, "checksum mismatch in the snapshot data".into()))
            }
            _ => Err((0, "the snapshot header is corrupt".into())),
        },
    }
}
fn verify_segment(id: Identity, number: u64, first_seq: u64, bytes: &Bytes) -> Result<(), (u64, String)> {
    match SegmentHead::decode(bytes) {
        Ok(h) if h.id == id && h.number == number && h.first_seq == first_seq => {}
        _ => return Err((0, "the segment header is corrupt".into())),
    }
    let (mut at, mut seq) = (BLOCK, first_seq);
    while at < bytes.len() {
        let head = BatchHead::decode(id, number, at as u64, &bytes[at..]).filter(|h| h.seq == seq);
        let Some(head) = head else {
            return Err((at as u64, format!("the header of batch {seq} is missing or corrupt")));
        };
        if decode_batch(&head, &bytes.slice(at..), true).is_err() {
            return Err((at as u64, format!("checksum mismatch in batch {seq}")));
        }
        (at, seq) = (at + head.span(), seq + 1);
    }
    Ok(())
}
