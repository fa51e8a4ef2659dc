//! Block contents. A block repeats one stamp together with its location, so that torn writes and misplaced data can be
//! detected.

use anyhow::{Context, Result};
use std::fmt;
use std::str::FromStr;

/// Block size in bytes.
pub const BLOCK: usize = 4096;
/// Size in bytes of a cell, which holds a stamp and its location.
const CELL: usize = 16;

/// Uniquely identifies a write. The stamp 0.0 denotes a block that was never written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Stamp {
    /// The number of the writing process, starting at 1.
    pub writer: u32,
    /// The writer's write counter, starting at 1.
    pub version: u32,
}
/// The stamp of a block that was never written and contains zeros.
pub const UNWRITTEN: Stamp = Stamp { writer: 0, version: 0 };

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.writer, self.version)
    }
}
impl FromStr for Stamp {
    type Err = anyhow::Error;
    fn from_str(s: &str) -> Result<Stamp> {
        let (writer, version) = s.split_once('.').with_context(|| format!("invalid stamp `{s}`"))?;
        Ok(Stamp { writer: writer.parse()?, version: version.parse()? })
    }
}

/// The location of a block.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BlockId {
    /// Zero-based file number.
    pub file: u16,
    /// Zero-based block number within the file.
    pub block: u16,
}
impl fmt::Display for BlockId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "file {} block {}", self.file, self.block)
    }
}

/// The decoded content of a block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Content {
    /// The complete data of one write.
    Whole(Stamp),
    /// Parts of several writes, in order of first appearance.
    Mixed(Vec<Stamp>),
    /// A short read, or data that is never written to this block.
    Foreign,
}

const FOREIGN: &str = "foreign";

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Content::Whole(stamp) => stamp.fmt(f),
            Content::Mixed(all) => f.write_str(&all.iter().map(Stamp::to_string).collect::<Vec<_>>().join("+")),
            Content::Foreign => f.write_str(FOREIGN),
        }
    }
}
impl FromStr for Content {
    type Err = anyhow::Error;
    fn from_str(s: &str) -> Result<Content> {
        if s == FOREIGN {
            return Ok(Content::Foreign);
        }
        let all: Vec<Stamp> = s.split('+').map(str::parse).collect::<Result<_>>()?;
        Ok(if let [one] = all[..] { Content::Whole(one) } else { Content::Mixed(all) })
    }
}

fn cell(place: BlockId, stamp: Stamp, number: usize) -> [u8; CELL] {
    let mut c = [0; CELL];
    if stamp != UNWRITTEN {
        c[..4].copy_from_slice(&stamp.writer.to_le_bytes());
        c[4..8].copy_from_slice(&stamp.version.to_le_bytes());
        c[8..10].copy_from_slice(&place.file.to_le_bytes());
        c[10..12].copy_from_slice(&place.block.to_le_bytes());
        c[12..].copy_from_slice(&(number as u32).to_le_bytes());
    }
    c
}

/// Fills `block` with the content for the given location and stamp.
pub fn fill(block: &mut [u8], place: BlockId, stamp: Stamp) {
    for (i, c) in block.as_chunks_mut::<CELL>().0.iter_mut().enumerate() {
        *c = cell(place, stamp, i);
    }
}

/// Decodes the bytes that were read from `place`.
pub fn decode(bytes: &[u8], place: BlockId) -> Content {
    let mut all: Vec<Stamp> = Vec::new();
    for (i, c) in bytes.as_chunks::<CELL>().0.iter().enumerate() {
        let [a, b, ..] = c.as_chunks::<4>().0 else { return Content::Foreign };
        let stamp = Stamp { writer: u32::from_le_bytes(*a), version: u32::from_le_bytes(*b) };
        if *c != cell(place, stamp, i) {
            return Content::Foreign;
        }
        if !all.contains(&stamp) {
            all.push(stamp);
        }
    }
    match all[..] {
        _ if bytes.len() != BLOCK => Content::Foreign,
        [one] => Content::Whole(one),
        _ => Content::Mixed(all),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: BlockId = BlockId { file: 1, block: 2 };
    const A: Stamp = Stamp { writer: 3, version: 4 };
    const B: Stamp = Stamp { writer: 3, version: 5 };

    fn block(place: BlockId, stamp: Stamp) -> Vec<u8> {
        let mut b = vec![9; BLOCK];
        fill(&mut b, place, stamp);
        b
    }

    #[test]
    fn distinguishes_whole_torn_and_foreign_blocks() {
        assert_eq!(decode(&block(HERE, A), HERE), Content::Whole(A));
        assert_eq!(decode(&[0; BLOCK], HERE), Content::Whole(UNWRITTEN));
        let mut torn = block(HERE, A);
        torn[512..1024].copy_from_slice(&block(HERE, B)[512..1024]);
        assert_eq!(decode(&torn, HERE), Content::Mixed(vec![A, B]));
        torn[2048..].fill(0);
        assert_eq!(decode(&torn, HERE), Content::Mixed(vec![A, B, UNWRITTEN]));
        assert_eq!(decode(&block(BlockId { block: 3, ..HERE }, A), HERE), Content::Foreign);
        assert_eq!(decode(&block(HERE, A)[..BLOCK - CELL], HERE), Content::Foreign);
        let mut moved = block(HERE, A);
        moved.rotate_left(512);
        assert_eq!(decode(&moved, HERE), Content::Foreign);
    }

    #[test]
    fn content_round_trips_through_text() {
        for seen in [Content::Whole(A), Content::Mixed(vec![A, UNWRITTEN]), Content::Foreign] {
            assert_eq!(seen.to_string().parse::<Content>().unwrap(), seen);
        }
        assert!("3".parse::<Content>().is_err());
    }
}
