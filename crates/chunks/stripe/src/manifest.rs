//! The description with which every shard of a stripe begins, and the positions of blocks that follow from it.

use crate::blocks::BLOCKS_MAX;
use crate::{BlockSet, Contents, Shown};
use serde::{Deserialize, Serialize};
use std::fmt;
use types::{BLOCK, CHUNK_LOG2_MIN, Encoding, Scheme};
use wire::file_snapshots::bitmap_range;
use wire::stripes::{Built, Geometry};

pub const MANIFEST_VERSION: u16 = 1;
/// The blocks at the start of a shard that are kept for the manifest.
pub const MANIFEST_BLOCKS_MAX: u32 = 1024;
const MAGIC: [u8; 4] = *b"PSEC";
const HEADER_LEN: usize = 16;
/// The smallest unit, so that a read of a nearly empty chunk does not go to all shards.
const UNIT_MIN: u32 = 8;
/// The unit is a multiple of this, so that a clone's bitmap is on one shard.
const BITMAP_BLOCKS_MAX: u32 = 4;
/// From this many rows of the largest unit on, the last row wastes too little to choose another.
const FULL_UNIT_ROWS: u32 = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ManifestError {
    Malformed,
    Version(u16),
    /// The old content or its description does not fit into a shard.
    TooLarge,
}

impl fmt::Display for ManifestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ManifestError::Malformed => f.write_str("the shard's manifest is corrupt"),
            ManifestError::Version(version) => {
                write!(f, "the shard has the unknown format version {version}; upgrade this server")
            }
            ManifestError::TooLarge => f.write_str("its snapshots keep too much old content; delete some of them"),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Stored {
    chunk_log2: u8,
    geometry: Geometry,
    contents: Contents,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Manifest {
    stored: Stored,
    /// For each data shard, its old content as ascending (snapshot, block).
    old: Vec<Vec<(u32, u32)>>,
}

/// Returns the blocks of a chunk with those of a clone's bitmap.
fn chunk_blocks(chunk_log2: u8) -> u32 {
    let (offset, length) = bitmap_range(chunk_log2);
    (offset + length) / BLOCK
}

/// Chooses the unit so that the data shards of a small chunk are about equally long.
fn unit_for(scheme: Scheme, blocks: u32) -> u16 {
    let (data, largest) = (u32::from(scheme.data), u32::from(Geometry::UNIT_MAX));
    match blocks.div_ceil(data * largest).max(1) {
        FULL_UNIT_ROWS.. => Geometry::UNIT_MAX,
        rows => blocks.div_ceil(data * rows).next_multiple_of(BITMAP_BLOCKS_MAX).max(UNIT_MIN) as u16,
    }
}

impl Manifest {
    pub fn new(chunk_log2: u8, scheme: Scheme, contents: Contents) -> Result<Manifest, ManifestError> {
        if !scheme.is_valid() || chunk_log2 > Encoding::CHUNK_LOG2_MAX {
            return Err(ManifestError::Malformed);
        }
        let sets = contents.old.iter().map(|old| &old.data).chain([&contents.current]);
        let end = sets.map(|set| set.within(0..(1 << chunk_log2) / BLOCK).end()).max().unwrap_or(0);
        let geometry = Geometry { scheme, unit: unit_for(scheme, end) };
        let manifest = Manifest::index(Stored { chunk_log2, geometry, contents })?;
        let fits = manifest.encode().len() <= (MANIFEST_BLOCKS_MAX * BLOCK) as usize;
        fits.then_some(manifest).ok_or(ManifestError::TooLarge)
    }

    fn index(stored: Stored) -> Result<Manifest, ManifestError> {
        let Stored { chunk_log2, geometry, ref contents } = stored;
        let is_valid = (CHUNK_LOG2_MIN..=Encoding::CHUNK_LOG2_MAX).contains(&chunk_log2)
            && geometry.is_valid()
            && contents.snapshots.is_sorted()
            && contents.old.is_sorted_by(|a, b| a.snapshot < b.snapshot)
            && contents
                .old
                .iter()
                .map(|old| &old.data)
                .chain([&contents.current])
                .all(|set| set.end() <= chunk_blocks(chunk_log2));
        if !is_valid {
            return Err(ManifestError::Malformed);
        }
        let mut manifest = Manifest { old: vec![Vec::new(); geometry.scheme.data.into()], stored };
        let limit = (BLOCKS_MAX - manifest.old_start()) as usize;
        for old in &manifest.stored.contents.old {
            for block in old.data.blocks() {
                let shard = &mut manifest.old[geometry.shard_of(block)];
                (shard.len() < limit).then(|| shard.push((old.snapshot, block))).ok_or(ManifestError::TooLarge)?;
            }
        }
        Ok(manifest)
    }

    /// Returns whole blocks.
    pub fn encode(&self) -> Vec<u8> {
        let body = postcard::to_vec(&self.stored).expect("postcard can encode a manifest");
        let mut bytes = Vec::with_capacity(HEADER_LEN + body.len());
        bytes.extend(MAGIC);
        bytes.extend(checksum::crc32c(&body).to_le_bytes());
        bytes.extend(MANIFEST_VERSION.to_le_bytes().into_iter().chain([0; 2]));
        bytes.extend((body.len() as u32).to_le_bytes());
        bytes.extend(body);
        bytes.resize(bytes.len().next_multiple_of(BLOCK as usize), 0);
        bytes
    }

    /// Returns the checksum and the length of the body.
    fn header(bytes: &[u8]) -> Result<(u32, usize), ManifestError> {
        let [magic, crc, version, length] = bytes.as_chunks::<4>().0.first_chunk().ok_or(ManifestError::Malformed)?;
        let length = u32::from_le_bytes(*length) as usize;
        match *version {
            _ if *magic != MAGIC || length > (MANIFEST_BLOCKS_MAX * BLOCK) as usize - HEADER_LEN => {
                Err(ManifestError::Malformed)
            }
            [a, b, 0, 0] if u16::from_le_bytes([a, b]) == MANIFEST_VERSION => Ok((u32::from_le_bytes(*crc), length)),
            [a, b, ..] => Err(ManifestError::Version(u16::from_le_bytes([a, b]))),
        }
    }

    /// Returns how many blocks a manifest has, given the first.
    pub fn blocks_of(first: &[u8]) -> Result<u32, ManifestError> {
        Manifest::header(first).map(|(_, length)| ((HEADER_LEN + length) as u32).div_ceil(BLOCK))
    }

    pub fn decode(bytes: &[u8]) -> Result<Manifest, ManifestError> {
        let (crc, length) = Manifest::header(bytes)?;
        let body = bytes.get(HEADER_LEN..HEADER_LEN + length).filter(|body| checksum::crc32c(body) == crc);
        match body.map(postcard::take_from_bytes) {
            Some(Ok((stored, []))) => Manifest::index(stored),
            _ => Err(ManifestError::Malformed),
        }
    }

    pub fn geometry(&self) -> Geometry {
        self.stored.geometry
    }

    pub fn contents(&self) -> &Contents {
        &self.stored.contents
    }

    /// Returns about how many bytes of memory it takes.
    pub fn memory(&self) -> usize {
        let Contents { current, old, snapshots, .. } = self.contents();
        let sets = old.iter().flat_map(|old| [&old.data, &old.holes]).chain([current]);
        let entries = sets.map(|set| 4 + set.runs().len()).chain(self.old.iter().map(|shard| 3 + shard.len()));
        size_of::<Manifest>() + 8 * entries.sum::<usize>() + 4 * snapshots.len()
    }

    /// Returns the position of a block's current content in its shard. A hole has one too, which reads as zeros.
    pub fn current_position(&self, block: u32) -> u32 {
        let (unit, data) = (u32::from(self.geometry().unit), u32::from(self.geometry().scheme.data));
        MANIFEST_BLOCKS_MAX + block / unit / data * unit + block % unit
    }

    /// Returns the position at which the old content starts, after the last whole row.
    fn old_start(&self) -> u32 {
        let row = u32::from(self.geometry().unit) * u32::from(self.geometry().scheme.data);
        self.current_position(chunk_blocks(self.stored.chunk_log2).next_multiple_of(row))
    }

    /// Returns the position in the block's shard of what a snapshot shows, unless that is a hole.
    pub fn position(&self, snapshot: u32, block: u32) -> Option<u32> {
        match self.contents().shown(snapshot, block) {
            Shown::Hole => None,
            Shown::Current => Some(self.current_position(block)),
            Shown::Old(snapshot) => {
                let rank = self.old[self.geometry().shard_of(block)].binary_search(&(snapshot, block)).ok()?;
                Some(self.old_start() + rank as u32)
            }
        }
    }

    /// Returns the positions after the manifest at which a shard has data. A parity shard has it where any data shard does.
    pub fn positions(&self, shard: usize) -> BlockSet {
        let (geometry, is_parity) = (self.geometry(), shard >= self.old.len());
        let unit = u32::from(geometry.unit);
        let pieces = self.contents().current.runs().iter().flat_map(|run| {
            (run.start / unit..run.end.div_ceil(unit))
                .map(move |nth| run.start.max(nth * unit)..run.end.min((nth + 1) * unit))
        });
        let own = pieces.filter(|piece| is_parity || geometry.shard_of(piece.start) == shard);
        let current = own.map(|piece| self.current_position(piece.start)..self.current_position(piece.end - 1) + 1);
        let old = self.old.get(shard).map(Vec::len).or(self.old.iter().map(Vec::len).max()).unwrap_or(0);
        current.chain(std::iter::once(self.old_start()..self.old_start() + old as u32)).collect()
    }

    pub fn describe(&self) -> Built {
        let (encoded, Contents { current, old, .. }) = (self.encode(), self.contents());
        let old_blocks =
            Vec::from_iter(old.iter().map(|old| (old.snapshot, old.data.len())).filter(|(_, blocks)| *blocks > 0));
        let content_blocks = current.len() + old_blocks.iter().map(|(_, blocks)| blocks).sum::<u32>();
        let scheme = self.geometry().scheme;
        let parity = self.positions(scheme.data.into()).len() * u32::from(scheme.parity);
        let stored_blocks = content_blocks + parity + (scheme.shards() * encoded.len()) as u32 / BLOCK;
        Built {
            geometry: self.geometry(),
            digest: checksum::crc32c(&encoded),
            content_blocks,
            stored_blocks,
            old_blocks,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OldContent;
    use crate::contents::tests::{example, set};

    const SCHEME: Scheme = Scheme { data: 4, parity: 2 };

    #[test]
    fn the_format_and_the_positions_are_fixed() {
        let manifest = Manifest::decode(include_bytes!("../golden/manifest-1.bin")).unwrap();
        assert_eq!(manifest, Manifest::new(20, SCHEME, example()).unwrap());
        assert_eq!(manifest.encode(), include_bytes!("../golden/manifest-1.bin"));
        assert_eq!((manifest.geometry().unit, manifest.geometry().shard_of(40)), (12, 3));
        let wanted = [(7, 1), (7, 40), (7, 9), (2, 1), (3, 1), (3, 9)];
        let positions = [Some(1025), Some(1028), None, Some(1096), Some(1097), Some(1098)];
        assert_eq!(wanted.map(|(snapshot, block)| manifest.position(snapshot, block)), positions);
        assert_eq!([1, 3].map(|shard| manifest.positions(shard)), [set(&[]), set(&[1028])]);
        assert_eq!(manifest.positions(5), set(&[1024, 1025, 1026, 1028, 1096, 1097, 1098]));
    }

    #[test]
    fn whole_and_partial_chunks_take_little_more_than_their_scheme_needs() {
        for blocks in [64, 300, 1100, 5000, 16_384] {
            let contents = Contents { current: (0..blocks).into(), ..Contents::default() };
            let built = Manifest::new(26, SCHEME, contents).unwrap().describe();
            assert!(built.stored_blocks - 6 <= blocks * 151 / 100, "{built:?}");
        }
    }

    #[test]
    fn damage_and_excess_are_refused() {
        let encoded = Manifest::new(20, SCHEME, example()).unwrap().encode();
        for at in 0..40 {
            let mut damaged = encoded.clone();
            damaged[at] ^= 4;
            assert!(Manifest::decode(&damaged).is_err(), "byte {at}");
        }
        let old = (1..=64).map(|snapshot| OldContent { snapshot, data: (0..16_384).into(), holes: set(&[]) }).collect();
        assert_eq!(Manifest::new(26, SCHEME, Contents { old, ..example() }), Err(ManifestError::TooLarge));
    }
}
