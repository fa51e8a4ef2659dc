//! Map leaves: 4 KiB blocks of items, each holding part of a replica's state or unit table. Leaves are copy-on-write: a
//! leaf is never overwritten while a committed bitmap marks it live.

use super::unit::{ENCODED_MAX, SHORT_LOCATION, Unit, blocks_in};
use super::versions::INDEX_AREA;
use host::buffer::AlignedBuf;
use std::collections::BTreeMap;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};

const MAGIC: u32 = 0x464c_5350; // "PSLF"
pub(crate) const HEADER: usize = 32;
pub(crate) const ITEM_HEADER: usize = 12;
/// Maximum size of an item in bytes.
pub(crate) const ITEM_MAX: usize = BLOCK as usize - HEADER - ITEM_HEADER;
/// Part numbers below this one are fragments of the state. Higher ones are parts of the unit table.
pub(crate) const UNIT_PARTS: u16 = 256;
/// The items from this part on each list [`PAGES_PER_LIST`] pages of a version area.
pub(crate) const PAGE_LISTS: u16 = 0xf000;
pub(crate) const PAGES_PER_LIST: u16 = 24;
/// The part of an item that holds the free blocks of one region. The region's number stands in place of a chunk.
pub(crate) const FREE_PART: u16 = u16::MAX;
/// The bytes that a leaf has for items.
pub(crate) const CAPACITY: u64 = BLOCK as u64 - HEADER as u64;
/// The number of units in one part of the unit table.
pub(crate) const UNITS_PER_PART: u32 = 48;
const _: () = assert!((UNITS_PER_PART * ENCODED_MAX) as usize <= ITEM_MAX);
/// Marks the entry of a scattered unit, in its first byte.
const SCATTERED: u8 = 0x80;
/// Maximum size of an encoded state in bytes.
pub(crate) const STATE_MAX: usize = (UNIT_PARTS as usize) * (ITEM_MAX - 2);

/// Identifies an item as (chunk, part). Chunk 0 holds the server state.
pub(crate) type Key = (ChunkId, u16);

/// Returns the part of the unit table that contains `unit`.
pub(crate) fn part_of(unit: u32) -> u16 {
    UNIT_PARTS + (unit / UNITS_PER_PART) as u16
}

/// Returns the units of a part of the unit table.
pub(crate) fn units_of(part: u16) -> std::ops::Range<u32> {
    let first = u32::from(part - UNIT_PARTS) * UNITS_PER_PART;
    first..first + UNITS_PER_PART
}

/// Returns true if `part` is a part of a unit table.
pub(crate) fn has_units(part: u16) -> bool {
    (UNIT_PARTS..PAGE_LISTS).contains(&part)
}

/// Returns the item that lists the page of `part`, or `None` if the replica's state does.
pub(crate) fn page_list_of(part: u16) -> Option<u16> {
    let is_listed = has_units(part) && units_of(part).start >= INDEX_AREA.start / BLOCKS_PER_UNIT;
    is_listed.then(|| PAGE_LISTS + (part - UNIT_PARTS) / PAGES_PER_LIST)
}

/// Splits an encoded state into items.
pub(crate) fn fragments(bytes: &[u8]) -> Vec<Vec<u8>> {
    let n = bytes.len().div_ceil(ITEM_MAX - 2).max(1);
    (0..n)
        .map(|i| {
            let s = &bytes[i * (ITEM_MAX - 2)..bytes.len().min((i + 1) * (ITEM_MAX - 2))];
            let mut v = (n as u16).to_le_bytes().to_vec();
            v.extend_from_slice(s);
            v
        })
        .collect()
}

/// Reassembles a state from its numbered fragments. Returns `None` if one is missing.
pub(crate) fn join(parts: &BTreeMap<u16, Vec<u8>>) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    for (i, (k, v)) in parts.iter().enumerate() {
        let n = u16::from_le_bytes([*v.first()?, *v.get(1)?]);
        if usize::from(*k) != i || usize::from(n) != parts.len() {
            return None;
        }
        out.extend_from_slice(&v[2..]);
    }
    (!parts.is_empty()).then_some(out)
}

/// Encodes the units of one part.
pub(crate) fn encode_units<'a>(units: impl Iterator<Item = (u32, &'a Unit)>) -> Vec<u8> {
    let mut v = Vec::new();
    for (n, unit) in units {
        let (slot, separate) = ((n % UNITS_PER_PART) as u8, unit.separate_mask());
        v.push(if separate == 0 { slot } else { slot | SCATTERED });
        v.extend_from_slice(&unit.mask.to_le_bytes());
        if separate == 0 {
            v.extend_from_slice(&unit.loc.to_le_bytes());
        } else {
            v.extend_from_slice(&separate.to_le_bytes());
            unit.extents().for_each(|(loc, _)| v.extend_from_slice(&loc.to_le_bytes()[..SHORT_LOCATION]));
        }
        blocks_in(unit.mask).for_each(|b| v.extend_from_slice(&unit.crcs[b as usize].to_le_bytes()));
    }
    v
}

/// Decodes the units of one part. Returns `None` if the bytes are malformed.
pub(crate) fn decode_units(part: u16, mut bytes: &[u8]) -> Option<Vec<(u32, Unit)>> {
    let first = u32::from(part.checked_sub(UNIT_PARTS)?) * UNITS_PER_PART;
    let mut out: Vec<(u32, Unit)> = Vec::new();
    while let Some(head) = bytes.split_off_first() {
        let (slot, mask) = (u32::from(head & !SCATTERED), take_integer(&mut bytes, 2)? as u16);
        let mut unit = match head & SCATTERED {
            0 => Unit::contiguous(take_integer(&mut bytes, 8)?, mask, [0; BLOCKS_PER_UNIT as usize]),
            _ => take_scattered(&mut bytes, mask)?,
        };
        for b in blocks_in(mask) {
            unit.crcs[b as usize] = take_integer(&mut bytes, 4)? as u32;
        }
        if slot >= UNITS_PER_PART || mask == 0 || out.last().is_some_and(|last| last.0 >= first + slot) {
            return None;
        }
        out.push((first + slot, unit));
    }
    Some(out)
}

/// Removes the locations of a scattered unit from the start of `bytes`.
fn take_scattered(bytes: &mut &[u8], mask: u16) -> Option<Unit> {
    let separate = take_integer(bytes, 2)? as u16;
    let loc = take_integer(bytes, SHORT_LOCATION)?;
    let mut unit = Unit::contiguous(loc, mask & !separate, [0; BLOCKS_PER_UNIT as usize]);
    if separate == 0 || separate & !mask != 0 || unit.mask == 0 || !unit.can_add_separately(separate) {
        return None;
    }
    for b in blocks_in(separate) {
        unit.add_separately(b, take_integer(bytes, SHORT_LOCATION)?);
    }
    Some(unit)
}

/// Removes an integer of `len` bytes from the start of `bytes`.
#[inline]
fn take_integer(bytes: &mut &[u8], len: usize) -> Option<u64> {
    let mut value = [0; 8];
    value[..len].copy_from_slice(bytes.split_off(..len)?);
    Some(u64::from_le_bytes(value))
}

/// Encodes leaf `number` as one checksummed block.
pub(crate) fn encode(number: u32, generation: u64, items: &[(Key, Vec<u8>)]) -> AlignedBuf {
    let mut b = AlignedBuf::zeroed(BLOCK as usize);
    b[0..4].copy_from_slice(&MAGIC.to_le_bytes());
    b[8..12].copy_from_slice(&number.to_le_bytes());
    b[12..14].copy_from_slice(&(items.len() as u16).to_le_bytes());
    b[16..24].copy_from_slice(&generation.to_le_bytes());
    let mut at = HEADER;
    for ((chunk, part), v) in items {
        b[at..at + 8].copy_from_slice(&chunk.0.to_le_bytes());
        b[at + 8..at + 10].copy_from_slice(&part.to_le_bytes());
        b[at + 10..at + 12].copy_from_slice(&(v.len() as u16).to_le_bytes());
        b[at + 12..at + 12 + v.len()].copy_from_slice(v);
        at += ITEM_HEADER + v.len();
    }
    let crc = checksum::crc32c(&b);
    b[4..8].copy_from_slice(&crc.to_le_bytes());
    b
}

/// Returns the checksum that an encoded leaf has in its header.
pub(crate) fn crc_of(block: &[u8]) -> u32 {
    u32::from_le_bytes([block[4], block[5], block[6], block[7]])
}

/// Decodes leaf `number` into its generation and items. The error describes what is invalid.
pub(crate) fn decode(number: u32, b: &[u8]) -> Result<(u64, Vec<(Key, Vec<u8>)>), &'static str> {
    if b.len() != BLOCK as usize || b[0..4] != MAGIC.to_le_bytes() {
        return Err("invalid magic number");
    }
    let c = checksum::crc32c_with_zeroed_field(b, 4);
    if c.to_le_bytes() != b[4..8] {
        return Err("checksum mismatch");
    }
    if b[8..12] != number.to_le_bytes() {
        return Err("leaf number does not match its location");
    }
    let mut generation = [0; 8];
    generation.copy_from_slice(&b[16..24]);
    let mut at = HEADER;
    let mut items = Vec::new();
    for _ in 0..u16::from_le_bytes([b[12], b[13]]) {
        let h = b.get(at..at + ITEM_HEADER).ok_or("item extends past the end of the leaf")?;
        let mut chunk = [0; 8];
        chunk.copy_from_slice(&h[..8]);
        let n = usize::from(u16::from_le_bytes([h[10], h[11]]));
        let v = b.get(at + ITEM_HEADER..at + ITEM_HEADER + n).ok_or("item extends past the end of the leaf")?;
        items.push(((ChunkId(u64::from_le_bytes(chunk)), u16::from_le_bytes([h[8], h[9]])), v.to_vec()));
        at += ITEM_HEADER + n;
    }
    if b[14..16] != [0; 2] || b[24..32] != [0; 8] || b[at..].iter().any(|x| *x != 0) {
        return Err("reserved bytes are not zero");
    }
    Ok((u64::from_le_bytes(generation), items))
}

/// Returns the leaves whose bits are set.
pub(crate) fn live_leaves(bitmap: &[u8]) -> impl Iterator<Item = u32> {
    let bytes = (0..).step_by(8).zip(bitmap).filter(|(_, byte)| **byte != 0);
    bytes.flat_map(|(first, byte)| (0..8).filter(move |bit| byte >> bit & 1 == 1).map(move |bit| first + bit))
}
