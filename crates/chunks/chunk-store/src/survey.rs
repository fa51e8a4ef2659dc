//! Read-only listing of a store's on-disk layout, for tools and tests that inspect or corrupt a server's disk.

use crate::config::map_name;
use crate::disk::read_super;
use crate::error::StoreError;
use crate::formats::leaf::{self, UNIT_PARTS, live_leaves};
use crate::formats::page;
use crate::formats::record::Ext;
use crate::formats::state::decode_state;
use crate::formats::superblock::{Superblock, superblock_offset};
use host::disk::Directory;
use journal::{Space, scan};
use std::collections::BTreeMap;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};

/// A data-area block that the last checkpoint refers to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LiveBlock {
    /// The name of the data file.
    pub file: String,
    /// The byte offset in that file.
    pub offset: u64,
    /// The chunk that the block belongs to.
    pub chunk: ChunkId,
    /// The block number within the chunk.
    pub block: u32,
    /// The expected CRC32C.
    pub crc: u32,
}

/// The on-disk layout of a store as of its last checkpoint.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Survey {
    /// The data-area blocks, sorted by chunk and block number.
    pub blocks: Vec<LiveBlock>,
    /// The live leaves as (file name, byte offset). Each is 4096 bytes long.
    pub leaves: Vec<(String, u64)>,
    /// The pages of the block map, in the same form.
    pub pages: Vec<(String, u64)>,
    /// The chunks that have a corrupt page. Its blocks are not listed.
    pub corrupt_maps: Vec<ChunkId>,
    /// The byte offset of the current superblock slot in `super`.
    pub superblock: u64,
    /// The head of each batch that recovery would read, as (byte offset in the journal file, length).
    pub batches: Vec<(u64, u32)>,
    /// The start and end positions of the live part of the journal. Both only increase.
    pub journal: (u64, u64),
    /// The newest version of each block in these batches, as (chunk, block, byte offset in the journal file, CRC32C).
    /// Blocks whose newest version is a delta are left out.
    pub journaled: Vec<(ChunkId, u32, u64, u32)>,
}

/// Reads the layout of a store without writing to it, even while a server is using it. A concurrent checkpoint can
/// cause `CorruptMetadata`, in which case the caller should retry.
///
/// Errors: `Missing`, `CorruptMetadata`, `Disk`.
pub fn survey(dir: &mut dyn Directory) -> Result<Survey, StoreError> {
    let (_, sb, _) = read_super(dir)?;
    let geo = sb.geometry;
    let corrupt = |what: &str| StoreError::CorruptMetadata(what.into());
    let map = dir.open(&map_name(0))?;
    let bitmap = dir.read(map, geo.bitmap_at(sb.bitmap_slot), sb.bitmap_len as usize)?;
    if checksum::crc32c(&bitmap) != sb.bitmap_crc {
        return Err(corrupt("the bitmap of live leaves does not match its checksum"));
    }
    let mut out = Survey { superblock: superblock_offset(sb.generation), ..Survey::default() };
    let place = |loc| {
        let (file, offset) = geo.locate(loc);
        (geo.data_file_name(file), offset)
    };
    let mut read =
        |(name, offset): &(String, u64)| dir.open(name).and_then(|file| dir.read(file, *offset, BLOCK as usize));
    let (mut states, mut tables) = (BTreeMap::<ChunkId, BTreeMap<u16, Vec<u8>>>::new(), Vec::new());
    let mut listed = BTreeMap::<ChunkId, Vec<page::Page>>::new();
    for n in live_leaves(&bitmap) {
        let (file, offset) = geo.leaf_at(n);
        let at = (map_name(file as u32), offset);
        for ((chunk, part), v) in
            leaf::decode(n, &read(&at)?).map_err(corrupt)?.1.into_iter().filter(|i| i.0.0.is_some())
        {
            if part < UNIT_PARTS {
                states.entry(chunk).or_default().insert(part, v);
            } else if leaf::has_units(part) {
                tables.push((chunk, leaf::decode_units(part, &v)));
            } else if part != leaf::FREE_PART {
                let list = page::decode_list(part, &v).ok_or_else(|| corrupt("a list of pages is corrupt"))?;
                listed.entry(chunk).or_default().extend(list);
            }
        }
        out.leaves.push(at);
    }
    for (chunk, fragments) in states {
        let state = leaf::join(&fragments).and_then(|bytes| decode_state(&bytes));
        let pages = state.ok_or_else(|| corrupt("a map leaf contains a corrupt state"))?.pages;
        for page in pages.into_iter().chain(listed.remove(&chunk).unwrap_or_default()) {
            let at = place(page.blocks[0]);
            match page::decode((chunk, page.part), page.crc, &read(&at)?, &geo, sb.segments) {
                None => out.corrupt_maps.push(chunk),
                units => tables.push((chunk, units)),
            }
            out.pages.push(at);
        }
    }
    for (chunk, units) in tables {
        let units = units.ok_or_else(|| corrupt("a unit table is corrupt"))?;
        for (unit, u) in units.into_iter().filter(|(_, u)| !u.is_lost()) {
            for (b, (file, offset)) in (0..BLOCKS_PER_UNIT).filter_map(|b| Some((b, place(u.at(b)?)))) {
                out.blocks.push(LiveBlock {
                    file,
                    offset,
                    chunk,
                    block: unit * BLOCKS_PER_UNIT + b,
                    crc: u.crcs[b as usize],
                });
            }
        }
    }
    out.blocks.sort_by_key(|b| (b.chunk, b.block));
    survey_journal(dir, &sb, &mut out)?;
    Ok(out)
}

fn survey_journal(dir: &mut dyn Directory, sb: &Superblock, out: &mut Survey) -> Result<(), StoreError> {
    let file = dir.open(&sb.journal().name())?;
    let found = scan(dir, file, sb.geometry.journal_bytes, sb.replay)?;
    let space = Space { size: sb.geometry.journal_bytes, tail: sb.replay.pos, head: found.end.pos };
    let mut newest: BTreeMap<(ChunkId, u32), (u64, u32)> = BTreeMap::new();
    for b in &found.batches {
        out.batches.push((space.offset(b.pos), b.header.head_len));
        for r in &b.records {
            let Ok(ext) = Ext::decode(&r.head.header, &r.head.ext) else { continue };
            ext.indirect.deltas.iter().for_each(|delta| _ = newest.remove(&(r.head.header.chunk, delta.block)));
            for (nth, (block, crc)) in inline_blocks(&ext, &r.head.crcs).into_iter().enumerate() {
                let at = space.offset(r.payload + nth as u64 * u64::from(BLOCK));
                newest.insert((r.head.header.chunk, block), (at, crc));
            }
        }
    }
    out.journal = (sb.replay.pos, found.end.pos);
    out.journaled = newest.into_iter().map(|((c, b), (at, crc))| (c, b, at, crc)).collect();
    Ok(())
}
/// Returns the blocks in the record's journal payload, in order, with their checksums.
fn inline_blocks(ext: &Ext, crcs: &[u32]) -> Vec<(u32, u32)> {
    let is_inline = |block: u32| ext.redirect(block / BLOCKS_PER_UNIT).is_none() && ext.indirect.delta(block).is_none();
    ext.blocks().zip(crcs.iter().copied()).filter(|(block, _)| is_inline(*block)).collect()
}
