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

fn word(value: u64, i: u64) -> u64 {
    value.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left((i % 63) as u32) ^ i.wrapping_mul(0xd6e8_feb8_6659_fd93)
}

/// Appends the 4096 bytes of `value` to `out`. Value 0 is the block of zeros.
pub fn fill(value: u64, out: &mut Vec<u8>) {
    if value == 0 {
        out.resize(out.len() + BLOCK as usize, 0);
        return;
    }
    let mut words: [[u8; 8]; BLOCK as usize / 8] = std::array::from_fn(|i| word(value, i as u64).to_le_bytes());
    words[0] = value.to_le_bytes();
    out.extend_from_slice(words.as_flattened());
}

/// Decodes a block. At the end of a file `data` may be short; the rest counts as zeros.
pub fn read(data: &[u8]) -> Seen {
    let (mut words, have) = ([[0; 8]; BLOCK as usize / 8], data.len().min(BLOCK as usize));
    words.as_flattened_mut()[..have].copy_from_slice(&data[..have]);
    let word_at = |i: usize| u64::from_le_bytes(words[i]);
    let value = word_at(0);
    for i in 1..BLOCK as usize / 8 {
        let want = if value == 0 { 0 } else { word(value, i as u64) };
        if word_at(i) != want {
            return Seen::Torn(value, i * 8);
        }
    }
    Seen::Value(value)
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
