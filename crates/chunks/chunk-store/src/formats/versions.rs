//! The version area: the blocks of a replica beyond the largest chunk. They hold the old content that snapshots need, and an
//! index of it. The rest of the store treats them like any other block.

use super::leaf::{PAGES_PER_LIST, UNITS_PER_PART};
use bytes::Bytes;
use host::buffer::AlignedBuf;
use std::ops::Range;
use types::{BLOCK, BLOCKS_PER_UNIT};
pub use wire::versions::Version;
use zerocopy::little_endian::U32;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// The blocks whose pages share one list.
const LIST_BLOCKS: u32 = PAGES_PER_LIST as u32 * UNITS_PER_PART * BLOCKS_PER_UNIT;
/// The blocks of the index, in the order in which their entries were added.
pub(crate) const INDEX_AREA: Range<u32> = 16 * LIST_BLOCKS..32 * LIST_BLOCKS;
/// The blocks for old content, 175 GiB.
pub(crate) const DATA_AREA: Range<u32> = INDEX_AREA.end..2528 * LIST_BLOCKS;
pub(crate) const ENTRIES_PER_BLOCK: usize = (BLOCK as usize - size_of::<Header>()) / size_of::<RawEntry>();

const MAGIC: u32 = 0x5856_5350; // "PSVX"
const ZEROS: u32 = 0;
const LOST: u32 = 1;

/// What a block of a replica holds, by its number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Area {
    Current,
    VersionIndex,
    VersionData,
}

impl Area {
    pub fn of(block: u32) -> Area {
        match block {
            _ if block < INDEX_AREA.start => Area::Current,
            _ if block < DATA_AREA.start => Area::VersionIndex,
            _ => Area::VersionData,
        }
    }
}

/// Where the content of a version is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Place {
    Zeros,
    /// The block was corrupt or unreadable when it was overwritten.
    Lost,
    /// A block of [`DATA_AREA`].
    Block(u32),
}

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct IndexBlock {
    /// No entry in an earlier block has a higher snapshot id.
    pub earlier_max: u32,
    pub entries: Vec<(Version, Place)>,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Header {
    magic: U32,
    count: U32,
    earlier_max: U32,
    reserved: U32,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct RawEntry {
    block: U32,
    snapshot: U32,
    place: U32,
}

impl IndexBlock {
    /// The highest snapshot id up to the end of this block.
    pub fn max(&self) -> u32 {
        self.entries.iter().map(|(version, _)| version.snapshot).fold(self.earlier_max, u32::max)
    }

    pub fn encode(&self) -> Bytes {
        self.fill(AlignedBuf::zeroed(BLOCK as usize), 0, &self.entries)
    }

    /// Returns the encoding of this block with further entries, which must fit. `encoded` is its own encoding.
    pub fn encode_with(&self, encoded: &[u8], added: &[(Version, Place)]) -> Bytes {
        self.fill(AlignedBuf::from_slice(encoded), self.entries.len(), added)
    }

    /// Writes the header, and the last entries from number `first` on.
    fn fill(&self, mut block: AlignedBuf, first: usize, entries: &[(Version, Place)]) -> Bytes {
        let (head, rest) = block.split_at_mut(size_of::<Header>());
        let (count, earlier_max) = (((first + entries.len()) as u32).into(), self.earlier_max.into());
        head.copy_from_slice(Header { magic: MAGIC.into(), count, earlier_max, reserved: 0.into() }.as_bytes());
        for (bytes, (version, place)) in
            rest.as_chunks_mut::<{ size_of::<RawEntry>() }>().0.iter_mut().skip(first).zip(entries)
        {
            let place = match *place {
                Place::Zeros => ZEROS,
                Place::Lost => LOST,
                Place::Block(block) => block,
            };
            let raw = RawEntry { block: version.block.into(), snapshot: version.snapshot.into(), place: place.into() };
            bytes.copy_from_slice(raw.as_bytes());
        }
        block.freeze()
    }

    /// Returns `None` if the block is malformed. One without entries is never stored.
    pub fn decode(block: &[u8]) -> Option<IndexBlock> {
        let (head, rest) = Header::ref_from_prefix(block).ok()?;
        let (raw, rest) = <[RawEntry]>::ref_from_prefix_with_elems(rest, head.count.get() as usize).ok()?;
        let entry = |raw: &RawEntry| {
            let version = Version { block: raw.block.get(), snapshot: raw.snapshot.get() };
            let place = match raw.place.get() {
                ZEROS => Place::Zeros,
                LOST => Place::Lost,
                block => DATA_AREA.contains(&block).then_some(Place::Block(block))?,
            };
            version.is_valid().then_some((version, place))
        };
        let entries = raw.iter().map(entry).collect::<Option<Vec<_>>>()?;
        let is_valid = head.magic.get() == MAGIC && head.reserved.get() == 0 && rest.iter().all(|byte| *byte == 0);
        (is_valid && !entries.is_empty()).then_some(IndexBlock { earlier_max: head.earlier_max.get(), entries })
    }
}
