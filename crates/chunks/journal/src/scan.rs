//! The recovery scan: reads batches in sequence until one is invalid, then searches for evidence that later records
//! were durable.

use crate::{BatchHeader, Reader, RecordHead};
use host::disk::{Directory, DiskError, FileId};

/// The point at which replay begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Start {
    /// The journal position.
    pub pos: u64,
    /// The sequence number of the batch that is, or will be, at that position.
    pub seq: u64,
    /// The first record to replay. The batch may begin with older records, which the store skips.
    pub record: u64,
    /// The lowest open count of a valid batch. This excludes batches that an earlier process left beyond a truncation
    /// point.
    pub open_count: u32,
}

/// A record and the position of its payload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScannedRecord {
    /// The decoded record head.
    pub head: RecordHead,
    /// The journal position of the payload.
    pub payload: u64,
}
/// A valid batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScannedBatch {
    /// The journal position of the batch.
    pub pos: u64,
    /// The decoded batch header.
    pub header: BatchHeader,
    /// The records, in order.
    pub records: Vec<ScannedRecord>,
}
/// The result of scanning a journal.
#[derive(Clone, Debug)]
pub struct Scan {
    /// The valid batches, in order.
    pub batches: Vec<ScannedBatch>,
    /// Where the next batch will be written.
    pub end: Start,
    /// Records up to this number are known to have been durable.
    pub durable: u64,
    /// The highest superblock generation found in any batch.
    pub generation: u64,
    /// The reason why the scan stopped.
    pub stop: String,
}

fn batch_at(
    dir: &mut dyn Directory,
    reader: &mut Reader,
    pos: u64,
    available: u64,
) -> Result<Result<(BatchHeader, Vec<RecordHead>), String>, DiskError> {
    if available < 4096 {
        return Ok(Err("the journal is full".into()));
    }
    let first = reader.read(dir, pos, 4096)?;
    let h = match BatchHeader::peek(&first) {
        Ok(h) => h,
        Err(e) => return Ok(Err(e.to_string())),
    };
    if u64::from(h.head_len) + u64::from(h.body_len) > available {
        return Ok(Err("batch is longer than the remaining journal space".into()));
    }
    let head = if h.head_len == 4096 { first } else { reader.read(dir, pos, h.head_len as usize)? };
    Ok(BatchHeader::decode(&head).map_err(|e| e.to_string()))
}

/// Reads all batches from `start` in a journal of `size` bytes. Payloads are not verified. Fails only on disk errors.
pub fn read_batches(dir: &mut dyn Directory, file: FileId, size: u64, start: Start) -> Result<Scan, DiskError> {
    let mut reader = Reader::new(file, size);
    let mut s = Scan { batches: Vec::new(), end: start, durable: 0, generation: 0, stop: String::new() };
    let mut open_count = start.open_count;
    loop {
        let available = size - (s.end.pos - start.pos);
        let (h, heads) = match batch_at(dir, &mut reader, s.end.pos, available)? {
            Ok(x) => x,
            Err(e) => {
                s.stop = e;
                break;
            }
        };
        let first_ok = h.first == s.end.record || (s.batches.is_empty() && h.first <= s.end.record);
        if h.seq != s.end.seq || h.open_count < open_count || !first_ok {
            s.stop = format!("found batch {} with open count {}, expected batch {}", h.seq, h.open_count, s.end.seq);
            break;
        }
        open_count = h.open_count;
        s.durable = s.durable.max(h.durable);
        s.generation = s.generation.max(h.generation);
        let mut at = s.end.pos + u64::from(h.head_len);
        let mut records = Vec::with_capacity(heads.len());
        for head in heads {
            let payload = at;
            at += u64::from(head.payload_len);
            records.push(ScannedRecord { head, payload });
        }
        s.batches.push(ScannedBatch { pos: s.end.pos, header: h, records });
        s.end = Start { pos: at, seq: h.seq + 1, record: h.first + u64::from(h.count), open_count };
    }
    Ok(s)
}

/// Like [`read_batches`], and then searches every remaining block for batches with later sequence numbers.
pub fn scan(dir: &mut dyn Directory, file: FileId, size: u64, start: Start) -> Result<Scan, DiskError> {
    let (mut s, mut reader) = (read_batches(dir, file, size, start)?, Reader::new(file, size));
    let Start { mut pos, open_count, .. } = s.end;
    while pos < start.pos + size {
        let step = (1 << 20).min(start.pos + size - pos) as usize;
        let bytes = reader.read(dir, pos, step)?;
        for i in (0..step).step_by(4096) {
            let Ok(h) = BatchHeader::peek(&bytes[i..]) else { continue };
            let available = start.pos + size - (pos + i as u64);
            if h.seq < s.end.seq || h.open_count < open_count || u64::from(h.head_len) > available {
                continue;
            }
            if let Ok((h, _)) = batch_at(dir, &mut reader, pos + i as u64, available)? {
                s.durable = s.durable.max(h.durable);
                s.generation = s.generation.max(h.generation);
            }
        }
        pos += step as u64;
    }
    Ok(s)
}
