//! Read-only listing of a store's on-disk layout, for tools and tests that inspect or corrupt a server's disk.

use crate::config::map_name;
use crate::error::StoreError;
use crate::journal_file::JournalFile;
use crate::leaf::{self, UNIT_PARTS};
use crate::open::read_super;
use crate::record::Ext;
use crate::superblock::Superblock;
use host::disk::Directory;
use journal::{Space, scan};
use std::collections::BTreeMap;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};

/// A data-area block that the last checkpoint refers to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LiveBlock {
    /// The segment number, as in the file name `seg-NNNNN`.
    pub segment: u32,
    /// The byte offset in the segment.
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
    /// The byte offset of the current superblock slot in `super`.
    pub superblock: u64,
    /// The head of each batch that recovery would read, as (byte offset in the journal file, length).
    pub batches: Vec<(u64, u32)>,
    /// The start and end positions of the live part of the journal. Both only increase.
    pub journal: (u64, u64),
    /// The newest version of each block in these batches, as (chunk, block, byte offset in the journal file, CRC32C).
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
    let mut out = Survey { superblock: crate::checkpoint::superblock_offset(sb.generation), ..Survey::default() };
    for n in (0..geo.leaves() * sb.segments).filter(|n| bitmap[*n as usize / 8] >> (n % 8) & 1 == 1) {
        let (file, offset) = geo.leaf_at(n);
        let name = map_name(file as u32);
        let id = dir.open(&name)?;
        let bytes = dir.read(id, offset, BLOCK as usize)?;
        let (_, items) = leaf::decode(n, &bytes).map_err(corrupt)?;
        for ((chunk, part), v) in items.iter().filter(|i| i.0.1 >= UNIT_PARTS && i.0.0.is_some()) {
            let units =
                leaf::decode_units(*part, v).ok_or_else(|| corrupt("a map leaf contains a corrupt unit table"))?;
            for (unit, u) in units {
                for b in 0..BLOCKS_PER_UNIT {
                    let Some(loc) = u.at(b) else { continue };
                    let (segment, offset) = geo.locate(loc);
                    let (segment, block) = (segment as u32, unit * BLOCKS_PER_UNIT + b);
                    out.blocks.push(LiveBlock { segment, offset, chunk: *chunk, block, crc: u.crcs[b as usize] });
                }
            }
        }
        out.leaves.push((name, offset));
    }
    out.blocks.sort_by_key(|b| (b.chunk, b.block));
    survey_journal(dir, &sb, &mut out)?;
    Ok(out)
}

fn survey_journal(dir: &mut dyn Directory, sb: &Superblock, out: &mut Survey) -> Result<(), StoreError> {
    let file = dir.open(&JournalFile::of(sb).name())?;
    let found = scan(dir, file, sb.geometry.journal_bytes, sb.replay)?;
    let space = Space { size: sb.geometry.journal_bytes, tail: sb.replay.pos, head: found.end.pos };
    let mut newest: BTreeMap<(ChunkId, u32), (u64, u32)> = BTreeMap::new();
    for b in &found.batches {
        out.batches.push((space.offset(b.pos), b.header.head_len));
        for r in &b.records {
            let Ok(ext) = Ext::decode(&r.head.header, &r.head.ext) else { continue };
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
    let blocks = ext.spans.iter().filter(|s| s.data).flat_map(|s| s.first..s.end());
    blocks.zip(crcs.iter().copied()).filter(|(b, _)| ext.redirect(b / BLOCKS_PER_UNIT).is_none()).collect()
}
