//! Self-identifying block content, from which torn, mixed and misplaced writes can be detected.

use types::BLOCK;

/// The content found in a block.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Seen {
    /// The complete content of the write with this value. 0 means all zeros.
    Value(u64),
    /// Content that no write produced: the value in its first word, and the byte offset of the first mismatch.
    Torn(u64, usize),
}

/// The bytes in half a block.
pub const HALF: usize = BLOCK as usize / 2;

/// Each half starts with the value, so that it can be decoded alone.
fn word(value: u64, i: usize) -> u64 {
    let i = i as u64;
    if value == 0 || i.is_multiple_of(HALF as u64 / 8) {
        return value;
    }
    value.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left((i % 63) as u32) ^ i.wrapping_mul(0xd6e8_feb8_6659_fd93)
}

/// Returns the first or second half of the block of `value`.
pub fn half(value: u64, is_second: bool) -> [u8; HALF] {
    let mut bytes = [0; HALF];
    if value != 0 {
        let (mut at, first) = (0, usize::from(is_second) * HALF / 8);
        let words = bytes.as_chunks_mut().0;
        while at < words.len() {
            words[at] = word(value, first + at).to_le_bytes();
            at += 1;
        }
    }
    bytes
}

/// Appends the 4096 bytes of `value` to `out`. Value 0 is the block of zeros.
pub fn fill(value: u64, out: &mut Vec<u8>) {
    [false, true].into_iter().for_each(|is_second| out.extend_from_slice(&half(value, is_second)));
}

/// Decodes a block. At the end of a file `data` may be short; the rest counts as zeros.
pub fn read(data: &[u8]) -> Seen {
    let (mut words, have) = ([[0; 8]; BLOCK as usize / 8], data.len().min(BLOCK as usize));
    words.as_flattened_mut()[..have].copy_from_slice(&data[..have]);
    let value = u64::from_le_bytes(words[0]);
    if words.as_flattened() == [half(value, false), half(value, true)].as_flattened() {
        return Seen::Value(value);
    }
    let mismatch = (0..words.len()).find(|i| u64::from_le_bytes(words[*i]) != word(value, *i));
    Seen::Torn(value, 8 * mismatch.unwrap_or(0))
}

/// Decodes `count` blocks. Bytes missing at the end count as zeros.
pub fn read_all(data: &[u8], count: u32) -> Vec<Seen> {
    let piece = |i: u32| {
        let at = (i * BLOCK) as usize;
        read(data.get(at..).map_or(&[], |d| &d[..d.len().min(BLOCK as usize)]))
    };
    (0..count).map(piece).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intact_blocks_decode_to_their_value_and_torn_blocks_do_not() {
        let mut b = Vec::new();
        fill(77, &mut b);
        fill(0, &mut b);
        fill(78, &mut b);
        assert_eq!(read_all(&b, 4), [Seen::Value(77), Seen::Value(0), Seen::Value(78), Seen::Value(0)]);
        for sector in 1..8 {
            let mut torn = b[..4096].to_vec();
            torn[sector * 512..].copy_from_slice(&b[8192 + sector * 512..]);
            assert_eq!(read(&torn), Seen::Torn(77, sector * 512));
        }
        assert_eq!(read(&b[..4095]), Seen::Torn(77, 4088));
    }
}
