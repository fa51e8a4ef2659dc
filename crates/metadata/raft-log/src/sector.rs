//! Sector marks, which distinguish a torn batch from a corrupt one by ensuring that no written sector of a batch is
//! blank.
//!
//! After a power cut, each sector of a batch is either fully written or still blank, because segments are created
//! zeroed and recovery zeroes torn data. Corruption produces other bytes. An invalid batch without a blank sector must
//! therefore have been written completely.

use crate::block::{padded, put};

/// The unit that a power cut does not tear, in bytes.
pub(crate) const SECTOR: usize = 512;
/// Bytes of content per sector. The mark fills the rest.
pub(crate) const CONTENT: usize = SECTOR - 4;

/// Returns the on-disk size of `content` bytes, including marks and padding to whole blocks.
pub(crate) fn span(content: usize) -> usize {
    padded(content.div_ceil(CONTENT) * SECTOR)
}
/// Returns the mark for batch `seq`, which is never zero.
fn mark_of(seq: u64) -> [u8; 4] {
    (seq as u32 | 1 << 31).to_le_bytes()
}
/// Copies `content` to `out` and marks every sector. `out` must be zeroed and [`span`] bytes long.
pub(crate) fn mark(content: &[u8], seq: u64, out: &mut [u8]) {
    let mut pieces = content.chunks(CONTENT);
    for s in out.chunks_mut(SECTOR) {
        put(s, 0, pieces.next().unwrap_or(&[]));
        put(s, CONTENT, &mark_of(seq));
    }
}
/// Returns the content of marked sectors, including its zero padding, or `None` if a mark does not belong to batch
/// `seq`.
pub(crate) fn unmark(sectors: &[u8], seq: u64) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(sectors.len());
    for s in sectors.chunks(SECTOR) {
        if s.get(CONTENT..) != Some(&mark_of(seq)[..]) {
            return None;
        }
        out.extend_from_slice(&s[..CONTENT]);
    }
    Some(out)
}
/// Returns true if any of the sectors is blank, or if there are none.
pub(crate) fn has_blank_sector(sectors: &[u8]) -> bool {
    sectors.is_empty() || sectors.chunks(SECTOR).any(host::buffer::is_all_zeros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_round_trips_and_no_sector_is_blank() {
        for n in [1, 64, CONTENT - 1, CONTENT, CONTENT + 1, 8 * CONTENT, 8 * CONTENT + 1, 20_000] {
            let content: Vec<u8> = vec![0; n];
            let mut out = vec![0; span(n)];
            mark(&content, 7, &mut out);
            assert!(!has_blank_sector(&out) && out.len().is_multiple_of(4096), "{n}");
            assert_eq!(unmark(&out, 7).map(|p| p[..n].to_vec()), Some(content));
            assert_eq!(unmark(&out, 8), None);
            out[SECTOR - 1] ^= 1;
            assert_eq!(unmark(&out, 7), None);
        }
        assert!(has_blank_sector(&[]) && has_blank_sector(&[0; SECTOR]));
    }
}
