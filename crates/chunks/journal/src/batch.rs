//! Batches, the unit of writing to the journal. A batch consists of its header and all record heads, together padded to
//! a multiple of 4 KiB, followed by the payloads.

use crate::{JournalError, RecordHead, put_u32, put_u64, u32_at, u64_at};
use host::buffer::AlignedBuf;

/// Size of a batch header in bytes.
pub const BATCH_HEADER_LEN: usize = 64;
/// The batch format version that this build writes.
pub const BATCH_VERSION: u16 = 1;
const MAGIC: u32 = 0x424a_5350; // "PSJB"
const CRC_AT: usize = 8;
/// Exclusive upper bound on positions, sequence numbers, record numbers and generations. No store ever reaches it, so a
/// larger value indicates corruption.
pub const COUNTER_LIMIT: u64 = 1 << 62;

/// The header at the start of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchHeader {
    /// The batch sequence number, which increases by one per batch.
    pub seq: u64,
    /// The number of the batch's first record. Records are numbered consecutively from 1.
    pub first: u64,
    /// The number of records.
    pub count: u32,
    /// The store's open count when it wrote the batch. It never decreases along the journal, so that batches left
    /// beyond a truncation point by an earlier process are not mistaken for a continuation.
    pub open_count: u32,
    /// Records up to this number were durable when the batch was formed. An invalid record in that range is corruption,
    /// not a torn tail.
    pub durable: u64,
    /// The superblock generation that was current when the batch was formed.
    pub generation: u64,
    /// Size of the header and record heads in bytes, padded to a multiple of 4096.
    pub head_len: u32,
    /// Total size of the payloads in bytes.
    pub body_len: u32,
}

/// Returns the padded size of a batch header followed by `heads` bytes of record heads.
pub fn head_bytes(heads: usize) -> usize {
    (BATCH_HEADER_LEN + heads).next_multiple_of(4096)
}

fn head_crc(head: &[u8]) -> u32 {
    checksum::crc32c_with_zeroed_field(head, CRC_AT)
}

/// Encodes the head of a batch. Computes `count`, `head_len` and `body_len` from `records`, and returns the completed
/// header along with the encoded bytes.
pub fn encode_batch(mut h: BatchHeader, records: &[&RecordHead]) -> (BatchHeader, AlignedBuf) {
    let heads: usize = records.iter().map(|r| r.encoded_len()).sum();
    h.count = records.len() as u32;
    h.head_len = head_bytes(heads) as u32;
    h.body_len = records.iter().map(|r| r.payload_len).sum();
    let mut b = AlignedBuf::zeroed(h.head_len as usize);
    put_u32(&mut b, 0, MAGIC);
    b[4..6].copy_from_slice(&BATCH_VERSION.to_le_bytes());
    put_u32(&mut b, 12, h.open_count);
    put_u64(&mut b, 16, h.seq);
    put_u64(&mut b, 24, h.first);
    put_u64(&mut b, 32, h.durable);
    put_u64(&mut b, 40, h.generation);
    put_u32(&mut b, 48, h.count);
    put_u32(&mut b, 52, h.head_len);
    put_u32(&mut b, 56, h.body_len);
    let mut at = BATCH_HEADER_LEN;
    for r in records {
        let n = r.encoded_len();
        r.encode_into(&mut b[at..at + n]);
        at += n;
    }
    let crc = head_crc(&b);
    put_u32(&mut b, CRC_AT, crc);
    (h, b)
}

impl BatchHeader {
    /// Decodes only the fixed header, without verifying the checksum, so that the caller learns the size of the head.
    /// Fails if the input is too short or the magic number, version, lengths or counters are invalid.
    pub fn peek(bytes: &[u8]) -> Result<BatchHeader, JournalError> {
        if bytes.len() < BATCH_HEADER_LEN {
            return Err(JournalError::Short);
        }
        if u32_at(bytes, 0) != MAGIC {
            return Err(JournalError::Magic);
        }
        let version = u16::from_le_bytes([bytes[4], bytes[5]]);
        if version != BATCH_VERSION {
            return Err(JournalError::Version(version));
        }
        let h = BatchHeader {
            seq: u64_at(bytes, 16),
            first: u64_at(bytes, 24),
            count: u32_at(bytes, 48),
            open_count: u32_at(bytes, 12),
            durable: u64_at(bytes, 32),
            generation: u64_at(bytes, 40),
            head_len: u32_at(bytes, 52),
            body_len: u32_at(bytes, 56),
        };
        if !h.head_len.is_multiple_of(4096) || h.head_len == 0 || !h.body_len.is_multiple_of(4096) || h.count == 0 {
            return Err(JournalError::Field("batch lengths"));
        }
        if h.seq.max(h.first).max(h.durable).max(h.generation) >= COUNTER_LIMIT {
            return Err(JournalError::Field("counters"));
        }
        if bytes[6..8] != [0; 2] || bytes[60..64] != [0; 4] {
            return Err(JournalError::Field("reserved"));
        }
        Ok(h)
    }

    /// Decodes a complete head of `head_len` bytes into the header and record heads. Fails as [`Self::peek`] does, on a
    /// checksum mismatch, or if the records do not fill the head exactly.
    pub fn decode(head: &[u8]) -> Result<(BatchHeader, Vec<RecordHead>), JournalError> {
        let h = BatchHeader::peek(head)?;
        if head.len() != h.head_len as usize {
            return Err(JournalError::Short);
        }
        if head_crc(head) != u32_at(head, CRC_AT) {
            return Err(JournalError::Crc);
        }
        let mut at = BATCH_HEADER_LEN;
        let mut body = 0u64;
        let mut records = Vec::new();
        for _ in 0..h.count {
            let (r, n) = RecordHead::decode(&head[at..])?;
            at += n;
            body += u64::from(r.payload_len);
            records.push(r);
        }
        if body != u64::from(h.body_len) || head_bytes(at - BATCH_HEADER_LEN) != head.len() {
            return Err(JournalError::Field("batch lengths"));
        }
        if head[at..].iter().any(|b| *b != 0) {
            return Err(JournalError::Field("padding"));
        }
        Ok((h, records))
    }
}
