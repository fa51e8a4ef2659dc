//! Plans changes of a version area. Each is stored in one record, so a crash never separates an entry from its content.

use super::VersionIndex;
use crate::copies::Deferred;
use crate::formats::record::Span;
use crate::formats::unit::ZERO_CRC;
use crate::formats::versions::{DATA_AREA, ENTRIES_PER_BLOCK, INDEX_AREA, IndexBlock, Place, Version};
use crate::replicas::Replica;
use bytes::Bytes;
use host::buffer::AlignedBuf;
use std::collections::BTreeSet;
use types::{BLOCK, BLOCKS_PER_UNIT};

/// The most index blocks that one step of a removal rewrites.
const STEP_BLOCKS: usize = 4;
/// Index blocks are moved down once they lie this far beyond twice the place that they would have without gaps.
const GAPS_MAX: u32 = 64;

/// The content of a version.
#[derive(Clone, Debug)]
pub(crate) enum Content {
    Zeros,
    Lost,
    Data {
        data: Bytes,
        crc: u32,
    },
    /// It is not read before the write. It must become `Placed` before it is added.
    Deferred(Deferred),
    /// The record gives it this block by a copy or a handover.
    Placed(u32),
}

impl Content {
    /// Checks a block against its checksum.
    pub fn verified(data: Bytes, crc: u32) -> Content {
        if checksum::crc32c(&data) != crc {
            Content::Lost
        } else if crc == ZERO_CRC && data.iter().all(|byte| *byte == 0) {
            Content::Zeros
        } else {
            Content::Data { data, crc }
        }
    }
}

/// The progress of removing versions from one replica, with [`crate::ChunkStore::remove_versions`].
#[derive(Debug)]
pub struct Removal {
    versions: BTreeSet<Version>,
    /// The index blocks before this one are done. `None` while unused blocks may remain.
    next: Option<u32>,
}

impl FromIterator<Version> for Removal {
    fn from_iter<I: IntoIterator<Item = Version>>(versions: I) -> Removal {
        Removal { versions: versions.into_iter().collect(), next: None }
    }
}

#[derive(Default)]
pub(crate) struct Edit {
    /// Ascending.
    blocks: Vec<(u32, IndexBlock)>,
    /// Instead of those, the number and the new content of the last block, if it takes all added entries.
    extended: Option<(u32, Bytes)>,
    added: Vec<(Version, Place)>,
    removed: Vec<Version>,
    /// The new content, by ascending block of the data area.
    data: Vec<(u32, Bytes, u32)>,
    freed: Vec<u32>,
}

impl Edit {
    /// Appends versions to an index whose last block is in memory. `free_from` is where the search for free blocks starts, and
    /// is advanced. It passes over the units in `taken`. Returns `None` if the version area is full.
    pub fn add(
        index: &VersionIndex,
        replica: &Replica,
        free_from: &mut u32,
        taken: &[u32],
        versions: Vec<(Version, Content)>,
    ) -> Option<Edit> {
        let mut edit = Edit::default();
        for (version, content) in versions {
            let place = match content {
                Content::Zeros => Place::Zeros,
                Content::Lost => Place::Lost,
                Content::Deferred(_) => unreachable!("deferred content is placed first"),
                Content::Placed(block) => Place::Block(block),
                Content::Data { data, crc } => {
                    let block = free_block(replica, *free_from, taken)?;
                    edit.data.push((block, data, crc));
                    *free_from = block + 1;
                    Place::Block(block)
                }
            };
            edit.added.push((version, place));
        }
        // Most edits come from one small write, and find the last block still in memory as the previous one has stored it.
        if let Some((&number, last)) = index.blocks().last_key_value()
            && last.entries.len() + edit.added.len() <= ENTRIES_PER_BLOCK
            && let Some(encoded) = replica.overlay_entry(number).and_then(|entry| entry.in_memory())
        {
            return Some(Edit { extended: Some((number, last.encode_with(encoded, &edit.added))), ..edit });
        }
        let (first, last) = match index.blocks().last_key_value() {
            Some((number, last)) if last.entries.len() < ENTRIES_PER_BLOCK => (*number, last.clone()),
            Some((number, last)) => (number + 1, IndexBlock { earlier_max: last.max(), entries: Vec::new() }),
            None => (INDEX_AREA.start, IndexBlock::default()),
        };
        edit.blocks = (first..).zip(pack(last.earlier_max, &[&last.entries[..], &edit.added].concat())).collect();
        edit.blocks.iter().all(|(number, _)| INDEX_AREA.contains(number)).then_some(edit)
    }

    /// Returns the next step of a removal from a complete index, and where to continue after it. With `in_place`, the step needs no
    /// free space.
    pub fn remove(
        index: &VersionIndex,
        replica: &Replica,
        removal: &Removal,
        in_place: bool,
    ) -> Option<(Edit, Option<u32>)> {
        if removal.next.is_none() {
            // A block that was zeroed stays allocated if its unit had no space to move to.
            let (used, stored) = (index.used_blocks(), replica.data_blocks(INDEX_AREA.start..DATA_AREA.end));
            let most = STEP_BLOCKS * ENTRIES_PER_BLOCK;
            let freed: Vec<u32> = stored.into_iter().filter(|block| !used.contains(block)).take(most).collect();
            if !freed.is_empty() {
                let next = (freed.len() < most).then_some(0);
                return Some((Edit { freed, ..Edit::default() }, next));
            }
        }
        let stays = |(version, place): &(Version, Place)| {
            !removal.versions.contains(version) && index.place(*version) == Some(*place)
        };
        let is_due = |(rank, (number, block)): &(u32, (&u32, &IndexBlock))| {
            let is_scattered = !in_place && **number > INDEX_AREA.start + 2 * rank + GAPS_MAX;
            Some(**number) >= removal.next && (is_scattered || !block.entries.iter().all(stays))
        };
        let (_, (&due, _)) = (0..).zip(index.blocks()).find(is_due)?;
        // The block before it takes entries until it is full.
        let mut earlier = index.blocks().range(..due).rev().peekable();
        let first =
            earlier.next_if(|(_, block)| block.entries.len() < ENTRIES_PER_BLOCK).map_or(due, |(number, _)| *number);
        let (start, earlier_max) =
            earlier.next().map_or((INDEX_AREA.start, 0), |(number, block)| (number + 1, block.max()));
        let old: Vec<_> = index.blocks().range(first..).take(STEP_BLOCKS).collect();
        let (kept, dropped): (Vec<_>, Vec<_>) =
            old.iter().flat_map(|(_, block)| &block.entries).copied().partition(stays);

        let numbers: Vec<u32> = old.iter().map(|(number, _)| **number).collect();
        let new = pack(earlier_max, &kept);
        let mut blocks: Vec<_> =
            if in_place { numbers.iter().copied().zip(new).collect() } else { (start..).zip(new).collect() };
        let emptied = numbers.iter().filter(|number| blocks.last().is_none_or(|(last, _)| *number > last));
        blocks.extend(Vec::from_iter(emptied.map(|number| (*number, IndexBlock::default()))));

        let content = |(_, place): &(Version, Place)| if let Place::Block(block) = place { Some(*block) } else { None };
        let mut freed: Vec<u32> = dropped.iter().filter_map(content).collect();
        freed.sort_unstable();
        // An entry that a later one has replaced leaves the version to that one.
        let removed =
            dropped.iter().filter(|(version, place)| index.place(*version) == Some(*place)).map(|(v, _)| *v).collect();
        Some((Edit { blocks, removed, freed, ..Edit::default() }, Some(numbers.last()? + 1)))
    }

    /// Returns the ascending spans of the record, each with its checksums and data unless it is zeroed.
    pub fn extents(&self) -> Vec<(Span, Vec<u32>, Option<Bytes>)> {
        let span = |first, count: usize, data| Span { first, count: count as u32, data };
        let mut extents = Vec::new();
        let encoded =
            self.blocks.iter().map(|(number, block)| (*number, (!block.entries.is_empty()).then(|| block.encode())));
        for (number, data) in encoded.chain(self.extended.clone().map(|(number, data)| (number, Some(data)))) {
            extents.push((
                span(number, 1, data.is_some()),
                data.iter().map(|data| checksum::crc32c(data)).collect(),
                data,
            ));
        }
        for run in self.data.chunk_by(|a, b| a.0 + 1 == b.0) {
            let mut joined = AlignedBuf::unwritten(run.len() * BLOCK as usize);
            joined.chunks_mut(BLOCK as usize).zip(run).for_each(|(to, (_, data, _))| to.copy_from_slice(data));
            extents.push((
                span(run[0].0, run.len(), true),
                run.iter().map(|block| block.2).collect(),
                Some(joined.freeze()),
            ));
        }
        let freed = self.freed.chunk_by(|a, b| a + 1 == *b);
        extents.extend(freed.map(|run| (span(run[0], run.len(), false), Vec::new(), None)));
        extents
    }

    pub fn content_bytes(&self) -> u64 {
        self.data.len() as u64 * u64::from(BLOCK)
    }

    /// Updates the index once the store has accepted the record.
    pub fn apply(self, index: &mut VersionIndex) {
        if self.extended.is_some() {
            index.extend_last_block(&self.added);
        }
        index.apply(self.blocks, &self.added, &self.removed);
    }
}

impl Removal {
    pub(crate) fn advance(&mut self, next: Option<u32>) {
        self.next = next;
    }
}

fn pack(mut earlier_max: u32, entries: &[(Version, Place)]) -> Vec<IndexBlock> {
    let block = |entries: &[(Version, Place)]| {
        let block = IndexBlock { earlier_max, entries: entries.to_vec() };
        earlier_max = block.max();
        block
    };
    entries.chunks(ENTRIES_PER_BLOCK).map(block).collect()
}

/// Returns the first free block from `from` on. Adding to a unit rewrites it, so no unit that is more than half full is begun.
fn free_block(replica: &Replica, from: u32, taken: &[u32]) -> Option<u32> {
    (from / BLOCKS_PER_UNIT..DATA_AREA.end / BLOCKS_PER_UNIT).filter(|unit| !taken.contains(unit)).find_map(|unit| {
        let (used, first) = (replica.needed_mask(unit) | replica.allocated_mask(unit), unit * BLOCKS_PER_UNIT);
        let is_suitable = first < from || used.count_ones() <= BLOCKS_PER_UNIT / 2;
        (first.max(from)..first + BLOCKS_PER_UNIT).find(|block| is_suitable && used >> (block - first) & 1 == 0)
    })
}
