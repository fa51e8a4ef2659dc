//! Journal positions. A position counts bytes without wrapping, so positions can be compared; the file offset is
//! derived from the position modulo the ring size.

use bytes::Bytes;

/// The offset of the ring buffer in the journal file, after the file header.
pub const JOURNAL_DATA_START: u64 = 4096;

/// The used range `tail..head` of a ring buffer of `size` bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// Size of the ring buffer in bytes, a multiple of 4096.
    pub size: u64,
    /// The position of the oldest byte that may still be needed.
    pub tail: u64,
    /// The position of the next byte to write.
    pub head: u64,
}

impl Space {
    /// Returns the number of bytes in use.
    pub fn used(&self) -> u64 {
        self.head - self.tail
    }
    /// Returns the file offset of position `pos`.
    pub fn offset(&self, pos: u64) -> u64 {
        JOURNAL_DATA_START + pos % self.size
    }
    /// Splits a write of `pieces` at `pos` where the ring wraps around. Returns one or two writes as (file offset,
    /// pieces), without copying data.
    pub fn split(&self, pos: u64, pieces: Vec<Bytes>) -> Vec<(u64, Vec<Bytes>)> {
        let total: u64 = pieces.iter().map(|p| p.len() as u64).sum();
        let until_wrap = self.size - pos % self.size;
        if total <= until_wrap {
            return vec![(self.offset(pos), pieces)];
        }
        let (mut a, mut b, mut left) = (Vec::new(), Vec::new(), until_wrap as usize);
        for mut p in pieces {
            if p.len() <= left {
                left -= p.len();
                a.push(p);
            } else {
                let rest = p.split_off(left);
                if left > 0 {
                    a.push(p);
                }
                left = 0;
                b.push(rest);
            }
        }
        vec![(self.offset(pos), a), (JOURNAL_DATA_START, b)]
    }
}
