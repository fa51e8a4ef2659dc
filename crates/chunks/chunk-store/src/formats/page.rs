//! Pages: parts of a unit table that are stored in the data area and read on demand. A page owns two blocks and is written
//! to the one that the last checkpoint does not refer to, so rewriting it never needs free space.

use super::leaf::{self, Key, UNITS_PER_PART, part_of, units_of};
use super::record::BLOCKS_MAX;
use super::unit::Unit;
use super::versions::{DATA_AREA, INDEX_AREA};
use crate::config::Geometry;
use host::buffer::AlignedBuf;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use types::BLOCKS_PER_UNIT;

/// A table whose units all lie below this one stays in the leaves, so that a small file costs no page.
pub(crate) const SMALL_UNITS: u32 = 8;
/// The most bytes of such a table.
pub(crate) const SMALL_TABLE_MAX: u64 = SMALL_UNITS as u64 * 76;
/// The most bytes that a page adds to the state of its replica.
pub(crate) const ENTRY_MAX: u64 = 168;
const SLOTS: usize = UNITS_PER_PART as usize;

/// The masks of the units of one part.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Masks {
    /// This many leading units are complete, and the others do not exist.
    Leading(u8),
    Each(Box<[u16]>),
}

impl Default for Masks {
    fn default() -> Masks {
        Masks::Leading(0)
    }
}

impl Masks {
    pub fn get(&self, unit: u32) -> u16 {
        let slot = (unit % UNITS_PER_PART) as usize;
        match self {
            Masks::Leading(count) if slot < usize::from(*count) => u16::MAX,
            Masks::Leading(_) => 0,
            Masks::Each(masks) => masks[slot],
        }
    }

    /// Returns a copy in which these units have these masks.
    pub fn with(&self, changes: impl IntoIterator<Item = (u32, u16)>) -> Masks {
        let mut masks: [u16; SLOTS] = std::array::from_fn(|slot| self.get(slot as u32));
        changes.into_iter().for_each(|(unit, mask)| masks[(unit % UNITS_PER_PART) as usize] = mask);
        let leading = masks.iter().take_while(|mask| **mask == u16::MAX).count();
        match masks[leading..].iter().all(|mask| *mask == 0) {
            true => Masks::Leading(leading as u8),
            false => Masks::Each(masks.into()),
        }
    }
}

/// What is always in memory of a page. The order of the fields defines the stored form, in which all units are cold.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Page {
    pub part: u16,
    /// The first has the newest content.
    pub blocks: [u64; 2],
    /// The checksum of that content.
    pub crc: u32,
    pub cold: Masks,
    /// The number of the checkpoint that the newest content belongs to, counted from 1 at startup.
    #[serde(skip)]
    pub checkpoint: u32,
}

impl Page {
    pub fn is_cold(&self) -> bool {
        self.cold != Masks::Leading(0)
    }

    /// Returns the number and mask of each cold unit.
    pub fn cold_units(&self) -> impl Iterator<Item = (u32, u16)> {
        units_of(self.part).map(|unit| (unit, self.cold.get(unit))).filter(|(_, mask)| *mask != 0)
    }

    /// Checks a page that was read from a leaf.
    pub fn is_valid(&self, geo: &Geometry, segments: u32) -> bool {
        let has_valid_masks = match &self.cold {
            Masks::Leading(count) => (1..=SLOTS).contains(&usize::from(*count)),
            Masks::Each(masks) => masks.len() == SLOTS && masks.iter().any(|mask| *mask != 0),
        };
        let covers = |area: Range<u32>| {
            (part_of(area.start / BLOCKS_PER_UNIT)..=part_of((area.end - 1) / BLOCKS_PER_UNIT)).contains(&self.part)
        };
        (covers(0..BLOCKS_MAX) || covers(INDEX_AREA.start..DATA_AREA.end))
            && has_valid_masks
            && self.blocks[0] != self.blocks[1]
            && self.blocks.iter().all(|block| geo.is_valid_extent(*block, 1, segments))
    }
}

/// Encodes a list of pages of a version area. An empty one is not stored.
pub(crate) fn encode_list(pages: &[Page]) -> Vec<u8> {
    if pages.is_empty() { Vec::new() } else { postcard::to_vec(pages).expect("postcard can serialize every page") }
}

/// Decodes the item `part`. Returns `None` if it is malformed.
pub(crate) fn decode_list(part: u16, bytes: &[u8]) -> Option<Vec<Page>> {
    let (pages, rest) = postcard::take_from_bytes::<Vec<Page>>(bytes).ok()?;
    (rest.is_empty() && pages.iter().all(|page| leaf::page_list_of(page.part) == Some(part))).then_some(pages)
}

/// Encodes a page as a leaf with one item, and returns it with its checksum.
pub(crate) fn encode<'a>(key: Key, units: impl Iterator<Item = (u32, &'a Unit)>) -> (AlignedBuf, u32) {
    let block = leaf::encode(0, 0, &[(key, leaf::encode_units(units))]);
    let crc = leaf::crc_of(&block);
    (block, crc)
}

/// Decodes the page `key` with the checksum `crc`. Returns `None` if the block holds anything else.
pub(crate) fn decode(key: Key, crc: u32, block: &[u8], geo: &Geometry, segments: u32) -> Option<Vec<(u32, Unit)>> {
    let (_, mut items) = leaf::decode(0, block).ok().filter(|_| block[4..8] == crc.to_le_bytes())?;
    let units = leaf::decode_units(key.1, &items.pop().filter(|item| item.0 == key)?.1)?;
    let is_valid = |unit: &Unit| unit.extents().all(|(loc, len)| geo.is_valid_extent(loc, len, segments));
    units.iter().all(|(_, unit)| is_valid(unit)).then_some(units)
}
