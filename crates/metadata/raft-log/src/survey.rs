//! Read-only listing of a log's batches, for tools and tests that inspect or corrupt a server's disk.

use crate::block::{BLOCK, SUPER, SUPER_BYTES, SegmentHead, SuperBlock, segment_name, segment_number};
use crate::error::LogError;
use crate::record::BatchHead;
use host::disk::Directory;

/// The on-disk location of a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchLocation {
    /// The file name of the segment.
    pub file: String,
    /// The byte offset in the segment.
    pub offset: u64,
    /// The size in bytes, including padding.
    pub length: u64,
    /// The batch sequence number.
    pub seq: u64,
}

/// Lists every batch with a valid header, sorted by sequence number, without writing anything.
///
/// Errors: `NotFormatted` if there is no valid superblock, `Disk`.
pub fn survey(dir: &mut dyn Directory) -> Result<Vec<BatchLocation>, LogError> {
    let file = dir.open(SUPER)?;
    let both = dir.read(file, 0, SUPER_BYTES as usize)?;
    let sup = both.chunks(BLOCK).filter_map(|b| SuperBlock::decode(b).ok()).max_by_key(|s| s.generation);
    let Some(sup) = sup else { return Err(LogError::NotFormatted("`super` contains no valid superblock".into())) };
    let mut out = Vec::new();
    for (name, size) in dir.list()? {
        let Some(number) = segment_number(&name) else { continue };
        let file = dir.open(&name)?;
        let bytes = dir.read(file, 0, size as usize / BLOCK * BLOCK)?;
        if SegmentHead::decode(&bytes).is_err() {
            continue;
        }
        let mut at = BLOCK;
        while let Some(h) = bytes.get(at..).and_then(|b| BatchHead::decode(sup.id, number, at as u64, b)) {
            out.push(BatchLocation {
                file: segment_name(number),
                offset: at as u64,
                length: h.span() as u64,
                seq: h.seq,
            });
            at += h.span();
        }
    }
    out.sort_by_key(|b| b.seq);
    Ok(out)
}
