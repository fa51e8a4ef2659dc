//! Reads the live leaves at startup, and verifies that they are those which the superblock has committed.
//!
//! If the write of a leaf was lost, its place holds an earlier leaf that is valid in itself.

use super::OpenReport;
use crate::disk::Disk;
use crate::error::StoreError;
use crate::formats::leaf::{self, live_leaves};
use crate::leaves::Leaves;
use crate::rules::StoreRules;
use bytes::Bytes;
use host::disk::{Directory, DiskError};
use std::collections::{BTreeMap, BTreeSet};
use types::{BLOCK, ChunkId};

/// The most leaves that one read covers.
const READ_MAX: u32 = 256;
const OUTDATED: &str = "a newer leaf has one of its items";

/// The items of each chunk, by part.
type Items = BTreeMap<ChunkId, BTreeMap<u16, Vec<u8>>>;

pub(super) fn read_leaves(
    dir: &mut dyn Directory,
    disk: &Disk,
    rules: StoreRules,
    report: &mut OpenReport,
) -> Result<(Leaves, Items), StoreError> {
    let (sb, per_map, (file, offset, len)) = (disk.superblock(), disk.geo().leaves(), disk.bitmap_range());
    let bitmap = dir.read(file, offset, len as usize)?;
    if checksum::crc32c(&bitmap) != sb.bitmap_crc {
        return Err(StoreError::CorruptMetadata("the bitmap of live leaves does not match its checksum".into()));
    }
    let count = per_map * disk.map_count();
    let mut found = Found { leaves: Leaves::default(), items: Items::new(), generations: BTreeMap::new(), report };
    found.leaves.grow(count);
    let live: Vec<u32> = live_leaves(&bitmap).take_while(|n| *n < count).collect();
    let mut read = |first: u32, last: u32| -> Result<Bytes, DiskError> {
        let (file, offset) = disk.leaf_at(first);
        dir.read(file, offset, ((last - first + 1) * BLOCK) as usize)
    };
    for group in live.chunk_by(|a, b| a / READ_MAX == b / READ_MAX && a / per_map == b / per_map) {
        let all = read(group[0], group[group.len() - 1]);
        for &n in group {
            let at = ((n - group[0]) * BLOCK) as usize;
            let block = all.as_ref().map(|all| all.slice(at..at + BLOCK as usize)).or_else(|_| read(n, n));
            let added = block.map_err(|e| e.to_string()).and_then(|block| Ok(found.add(n, &block, sb.generation)?));
            if let Err(why) = added {
                found.leaves.add_corrupt(n);
                found.report_corrupt(n, &why);
            }
        }
    }
    let Found { leaves, items, report, .. } = found;
    if sb.is_chained() && rules.leaves_match_super && !leaves.has_corrupt() && leaves.crc() != sb.leaves_crc {
        let event = "the map does not match the superblock, so the disk has lost a write; marking all replicas unclean";
        report.events.push(event.into());
        report.replicas_lost = true;
    }
    Ok((leaves, items))
}

/// The leaves that have been read so far.
struct Found<'a> {
    leaves: Leaves,
    items: Items,
    /// The generation that has written each leaf.
    generations: BTreeMap<u32, u64>,
    report: &'a mut OpenReport,
}

impl Found<'_> {
    /// Adds leaf `number`, or returns why it is corrupt. Of two leaves that have the same item, only the newer one stays.
    fn add(&mut self, number: u32, block: &[u8], newest_generation: u64) -> Result<(), &'static str> {
        let (generation, items) = leaf::decode(number, block)?;
        if generation > newest_generation {
            return Err("its generation is newer than the superblock's");
        }
        let rivals = BTreeSet::from_iter(items.iter().filter_map(|(key, _)| self.leaves.leaf_of(*key)));
        if rivals.iter().any(|rival| self.generations[rival] >= generation) {
            return Err(OUTDATED);
        }
        rivals.into_iter().for_each(|rival| self.discard(rival));
        let lengths = items.iter().map(|(key, bytes)| (*key, bytes.len() as u16)).collect();
        self.leaves.add_loaded(number, leaf::crc_of(block), lengths);
        self.generations.insert(number, generation);
        for ((chunk, part), bytes) in items {
            self.items.entry(chunk).or_default().insert(part, bytes);
        }
        Ok(())
    }

    fn discard(&mut self, number: u32) {
        for (chunk, part) in self.leaves.discard(number) {
            self.items.entry(chunk).or_default().remove(&part);
        }
        self.report_corrupt(number, OUTDATED);
    }

    fn report_corrupt(&mut self, number: u32, why: &str) {
        let event = format!("map leaf {number} is corrupt ({why}); the replicas it describes are unclean or lost");
        self.report.events.push(event);
        self.report.replicas_lost = true;
    }
}
