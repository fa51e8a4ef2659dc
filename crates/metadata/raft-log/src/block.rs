//! File names, and the 4 KiB header block at the start of every file, which records its owner, cluster and format
//! version.

use crate::error::LogError;
use types::{ClusterId, MdsId};

/// The alignment of everything on disk. A power cut can tear a block at sector boundaries.
pub(crate) const BLOCK: usize = 4096;
/// The format version that this build writes, and the newest that it reads.
pub(crate) const FORMAT: u16 = 1;
const HEAD: usize = 40;
const CRC_AT: usize = BLOCK - 4;

/// The kind of file that a header block belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Super,
    Segment,
    Snapshot,
}
impl Kind {
    fn magic(self) -> u32 {
        match self {
            Kind::Super => u32::from_le_bytes(*b"PRLB"),
            Kind::Segment => u32::from_le_bytes(*b"PRLS"),
            Kind::Snapshot => u32::from_le_bytes(*b"PRLN"),
        }
    }
}

/// The owner of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The cluster that the log belongs to.
    pub cluster: ClusterId,
    /// The metadata server that writes the log.
    pub owner: MdsId,
}

/// The reason why a header block cannot be used.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum BadBlock {
    /// The block is all zeros, so it was never written.
    Blank,
    /// The block is torn or corrupt, or belongs to another cluster, owner or kind of file.
    Invalid(&'static str),
    /// The block is valid but was written by a newer version.
    Newer(String),
}

pub(crate) fn u64_at(b: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(b[at..at + 8].try_into().expect("the slice has eight bytes"))
}
pub(crate) fn u32_at(b: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(b[at..at + 4].try_into().expect("the slice has four bytes"))
}
pub(crate) fn put(b: &mut [u8], at: usize, bytes: &[u8]) {
    b[at..at + bytes.len()].copy_from_slice(bytes);
}

/// Builds a header block: the common header, the kind-specific fields written by `fill`, and the checksum.
pub(crate) fn encode(kind: Kind, id: Identity, fill: impl FnOnce(&mut [u8])) -> [u8; BLOCK] {
    let mut b = [0u8; BLOCK];
    put(&mut b, 0, &kind.magic().to_le_bytes());
    put(&mut b, 4, &FORMAT.to_le_bytes());
    put(&mut b, 20, &id.owner.0.to_le_bytes());
    put(&mut b, 24, &id.cluster.0.to_le_bytes());
    fill(&mut b[HEAD..CRC_AT]);
    let crc = checksum::crc32c(&b[..CRC_AT]);
    put(&mut b, CRC_AT, &crc.to_le_bytes());
    b
}

/// Validates a header block and returns its identity and kind-specific fields. Only the first `used` bytes of the
/// fields may be non-zero.
pub(crate) fn decode(kind: Kind, b: &[u8], used: usize) -> Result<(Identity, &[u8]), BadBlock> {
    let Some(b) = b.get(..BLOCK) else { return Err(BadBlock::Invalid("block is truncated")) };
    if b.iter().all(|x| *x == 0) {
        return Err(BadBlock::Blank);
    }
    if u32_at(b, 0) != kind.magic() {
        return Err(BadBlock::Invalid("invalid magic number"));
    }
    if checksum::crc32c(&b[..CRC_AT]) != u32_at(b, CRC_AT) {
        return Err(BadBlock::Invalid("checksum mismatch"));
    }
    let format = u16::from_le_bytes([b[4], b[5]]);
    if format != FORMAT {
        return Err(BadBlock::Newer(format!("format {format}")));
    }
    // No optional features exist yet. Unknown compatible bits are harmless by definition. Unknown read-only-compatible
    // bits forbid writing, and a metadata server always writes.
    let (ro_compat, incompat) = (u32_at(b, 12), u32_at(b, 16));
    if ro_compat != 0 || incompat != 0 {
        return Err(BadBlock::Newer(format!("feature bits ro-compat {ro_compat:#x}, incompat {incompat:#x}")));
    }
    if b[6..8] != [0, 0] || b[HEAD + used..CRC_AT].iter().any(|x| *x != 0) {
        return Err(BadBlock::Invalid("reserved bytes are not zero"));
    }
    let cluster = u128::from_le_bytes(b[24..40].try_into().expect("the slice has sixteen bytes"));
    Ok((Identity { cluster: ClusterId(cluster), owner: MdsId(u32_at(b, 20)) }, &b[HEAD..HEAD + used]))
}

pub(crate) const SUPER: &str = "super";
/// Size of the superblock file, which holds two slots that are written alternately.
pub(crate) const SUPER_BYTES: u64 = 2 * BLOCK as u64;

/// Returns the file name of a segment.
pub(crate) fn segment_name(number: u64) -> String {
    format!("log-{number:08}")
}
/// Parses a segment's file name. Returns `None` for any other name.
pub(crate) fn segment_number(name: &str) -> Option<u64> {
    let n = name.strip_prefix("log-")?;
    let number = n.parse().ok()?;
    (segment_name(number) == name).then_some(number)
}
/// Returns the file name of a snapshot.
pub(crate) fn snapshot_name(index: u64, term: u64) -> String {
    format!("snap-{index:016}-{term:08}")
}

/// A decoded superblock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SuperBlock {
    pub id: Identity,
    /// Incremented by every write. Its lowest bit selects the slot.
    pub generation: u64,
    /// The default size of a segment in bytes.
    pub segment_bytes: u64,
    /// The sequence number of a batch that is known to be durable. Recovery must reach it.
    pub durable_seq: u64,
    /// The log was shut down cleanly, so recovery must end exactly at `durable_seq`.
    pub clean: bool,
}
const SUPER_FIELDS: usize = 32;
impl SuperBlock {
    pub fn encode(&self) -> [u8; BLOCK] {
        encode(Kind::Super, self.id, |f| {
            put(f, 0, &self.generation.to_le_bytes());
            put(f, 8, &self.segment_bytes.to_le_bytes());
            put(f, 16, &self.durable_seq.to_le_bytes());
            f[24] = u8::from(self.clean);
        })
    }
    pub fn offset(&self) -> u64 {
        (self.generation & 1) * BLOCK as u64
    }
    pub fn decode(b: &[u8]) -> Result<SuperBlock, BadBlock> {
        let (id, f) = decode(Kind::Super, b, SUPER_FIELDS)?;
        if f[24] > 1 || f[25..].iter().any(|x| *x != 0) {
            return Err(BadBlock::Invalid("invalid clean flag"));
        }
        let s = SuperBlock {
            id,
            generation: u64_at(f, 0),
            segment_bytes: u64_at(f, 8),
            durable_seq: u64_at(f, 16),
            clean: f[24] == 1,
        };
        check_segment_bytes(s.segment_bytes).map_err(|_| BadBlock::Invalid("invalid segment size"))?;
        Ok(s)
    }
}

/// Minimum segment size: enough for the header, a batch with the base and hard state, and a few entries.
pub const SEGMENT_MIN: u64 = 16 << 10;
/// Maximum configurable segment size.
pub const SEGMENT_MAX: u64 = 1 << 30;
pub(crate) fn check_segment_bytes(n: u64) -> Result<(), LogError> {
    if !(SEGMENT_MIN..=SEGMENT_MAX).contains(&n) || !n.is_multiple_of(BLOCK as u64) {
        return Err(LogError::Config(format!(
            "segment size {n} is not a multiple of {BLOCK} between {SEGMENT_MIN} and {SEGMENT_MAX}"
        )));
    }
    Ok(())
}

/// A decoded segment header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentHead {
    pub id: Identity,
    pub number: u64,
    /// The sequence number of the segment's first batch.
    pub first_seq: u64,
    /// The next entry index at the time the segment was started.
    pub next_index: u64,
}
impl SegmentHead {
    pub fn encode(&self) -> [u8; BLOCK] {
        encode(Kind::Segment, self.id, |f| {
            put(f, 0, &self.number.to_le_bytes());
            put(f, 8, &self.first_seq.to_le_bytes());
            put(f, 16, &self.next_index.to_le_bytes());
        })
    }
    pub fn decode(b: &[u8]) -> Result<SegmentHead, BadBlock> {
        let (id, f) = decode(Kind::Segment, b, 24)?;
        Ok(SegmentHead { id, number: u64_at(f, 0), first_seq: u64_at(f, 8), next_index: u64_at(f, 16) })
    }
}

/// Maximum size of a snapshot's metadata in bytes.
pub const SNAPSHOT_META_MAX: usize = 3072;
/// A decoded snapshot header. The snapshot data follows at offset 4096.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotHead {
    pub id: Identity,
    pub index: u64,
    pub term: u64,
    pub data_len: u64,
    pub data_crc: u32,
    pub meta: Vec<u8>,
}
impl SnapshotHead {
    /// The caller must ensure that `meta` is at most [`SNAPSHOT_META_MAX`] bytes long.
    pub fn encode(&self) -> [u8; BLOCK] {
        encode(Kind::Snapshot, self.id, |f| {
            put(f, 0, &self.index.to_le_bytes());
            put(f, 8, &self.term.to_le_bytes());
            put(f, 16, &self.data_len.to_le_bytes());
            put(f, 24, &self.data_crc.to_le_bytes());
            put(f, 28, &(self.meta.len() as u32).to_le_bytes());
            put(f, 32, &self.meta);
        })
    }
    pub fn decode(b: &[u8]) -> Result<SnapshotHead, BadBlock> {
        let (id, f) = decode(Kind::Snapshot, b, 32 + SNAPSHOT_META_MAX)?;
        let meta_len = u32_at(f, 28) as usize;
        if meta_len > SNAPSHOT_META_MAX || f[32 + meta_len..].iter().any(|x| *x != 0) {
            return Err(BadBlock::Invalid("invalid snapshot metadata length"));
        }
        Ok(SnapshotHead {
            id,
            index: u64_at(f, 0),
            term: u64_at(f, 8),
            data_len: u64_at(f, 16),
            data_crc: u32_at(f, 24),
            meta: f[32..32 + meta_len].to_vec(),
        })
    }
}

/// Rounds `n` up to a multiple of the block size.
pub(crate) fn padded(n: usize) -> usize {
    n.next_multiple_of(BLOCK)
}
