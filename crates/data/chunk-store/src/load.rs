//! Loads the leaves at startup: the states, the unit tables or their pages, and the free blocks.

use crate::alloc::Alloc;
use crate::block_set::BlockSet;
use crate::checkpoint::{decode_server_state, decode_state};
use crate::config::Geometry;
use crate::error::StoreError;
use crate::leaf::{self, FREE_PART, UNIT_PARTS};
use crate::open::OpenReport;
use crate::page::Page;
use crate::store::ChunkStore;
use crate::table::{Replica, Unit};
use bytes::Bytes;
use host::disk::{Directory, DiskError};
use replica::state::ReplicaState;
use std::collections::BTreeMap;
use types::{BLOCK, ChunkId, ReplicaId};

/// The most leaves that one read covers.
const READ_MAX: u32 = 256;
const INVALID_EXTENTS: &str = "the block map refers to invalid or overlapping extents";

/// The items of each chunk, by part.
type Items = BTreeMap<ChunkId, BTreeMap<u16, Vec<u8>>>;

/// Returns the leaves whose bits are set.
pub(crate) fn live_leaves(bitmap: &[u8]) -> impl Iterator<Item = u32> {
    let bytes = (0..).step_by(8).zip(bitmap).filter(|(_, byte)| **byte != 0);
    bytes.flat_map(|(first, byte)| (0..8).filter(move |bit| byte >> bit & 1 == 1).map(move |bit| first + bit))
}

fn extent(unit: &Unit) -> std::ops::Range<u64> {
    unit.loc..unit.loc + u64::from(unit.len())
}

/// Takes an extent out of the free blocks. Returns false if it is invalid or in use.
fn claim(free: &mut BlockSet, geo: &Geometry, segments: u32, loc: u64, len: u32) -> bool {
    let is_free = geo.is_valid_extent(loc, len, segments) && free.contains_all(loc..loc + u64::from(len));
    if is_free {
        free.remove(loc..loc + u64::from(len));
    }
    is_free
}

impl ChunkStore {
    pub(crate) fn load_leaves(&mut self, dir: &mut dyn Directory, report: &mut OpenReport) -> Result<(), StoreError> {
        let (mut is_intact, end) = (self.is_paged(), self.geo.segment(self.area.segments).start);
        for (chunk, mut parts) in self.read_leaves(dir, report)? {
            if let Some(region) = parts.remove(&FREE_PART) {
                is_intact &= self.unmapped.insert_encoded(chunk.0, &region).is_some();
            }
            if parts.is_empty() {
                continue;
            }
            let tables = parts.split_off(&UNIT_PARTS);
            if chunk.is_some() {
                self.load_replica(chunk, leaf::join(&parts), &tables, report);
            } else if let Some(stored) = leaf::join(&parts).as_deref().and_then(decode_server_state) {
                (self.server, self.lineage) = stored;
            } else {
                report.events.push("the stored server state is corrupt".into());
                report.replicas_lost = true;
            }
        }
        let counted = self.geo.segment(self.superblock.segments).start;
        self.unmapped.truncate(counted);
        self.unmapped.insert(counted..end);
        self.mark_regions_changed(&(counted..end));
        let mut units = self.replicas.values().flat_map(|c| c.units.values()).filter(|unit| !unit.is_lost());
        if !is_intact
            || report.replicas_lost
            || !report.corrupt.is_empty()
            || units.any(|u| self.unmapped.contains_any(extent(u)))
        {
            self.find_free_blocks(dir, report);
        }

        let mut free = self.unmapped.clone();
        (0..self.area.segments).map(|n| self.geo.segment(n).start).for_each(|header| free.remove(header..header + 1));
        if self.is_paged() {
            self.alloc = Alloc::with_blocks(free);
        } else {
            let runs = free.regions().flat_map(|region| free.runs(region));
            runs.for_each(|run| self.alloc.release(run.start, (run.end - run.start) as u32));
        }
        Ok(())
    }

    fn read_leaves(&mut self, dir: &mut dyn Directory, report: &mut OpenReport) -> Result<Items, StoreError> {
        let (sb, geo, mut items) = (self.superblock, self.geo, Items::new());
        let bitmap = dir.read(self.files.maps[0], geo.bitmap_at(sb.bitmap_slot), sb.bitmap_len as usize)?;
        if checksum::crc32c(&bitmap) != sb.bitmap_crc {
            return Err(StoreError::CorruptMetadata("the bitmap of live leaves does not match its checksum".into()));
        }
        let count = geo.leaves() * self.files.maps.len() as u32;
        self.leaves.grow(count);
        let live: Vec<u32> = live_leaves(&bitmap).take_while(|n| *n < count).collect();
        let mut read = |first: u32, last: u32| -> Result<Bytes, DiskError> {
            let (map, offset) = geo.leaf_at(first);
            dir.read(self.files.maps[map], offset, ((last - first + 1) * BLOCK) as usize)
        };
        for group in live.chunk_by(|a, b| a / READ_MAX == b / READ_MAX && a / geo.leaves() == b / geo.leaves()) {
            let all = read(group[0], group[group.len() - 1]);
            for &n in group {
                let at = ((n - group[0]) * BLOCK) as usize;
                let block = all.as_ref().map(|all| all.slice(at..at + BLOCK as usize)).or_else(|_| read(n, n));
                match block.map_err(|e| e.to_string()).and_then(|b| leaf::decode(n, &b).map_err(str::to_string)) {
                    Ok((generation, found)) if generation <= sb.generation => {
                        self.leaves.add_loaded(n, found.iter().map(|(k, v)| (*k, v.len() as u16)).collect());
                        found
                            .into_iter()
                            .for_each(|((chunk, part), v)| _ = items.entry(chunk).or_default().insert(part, v));
                    }
                    other => {
                        let why = other.err().unwrap_or_else(|| "its generation is newer than the superblock's".into());
                        report.events.push(format!(
                            "map leaf {n} is corrupt ({why}); the replicas it describes are unclean or lost"
                        ));
                        report.replicas_lost = true;
                        self.leaves.add_corrupt(n);
                    }
                }
            }
        }
        Ok(items)
    }

    fn load_replica(
        &mut self,
        chunk: ChunkId,
        state: Option<Vec<u8>>,
        tables: &BTreeMap<u16, Vec<u8>>,
        report: &mut OpenReport,
    ) {
        let (geo, segments) = (self.geo, self.area.segments);
        let has_valid_pages = |pages: &[Page]| {
            pages.is_sorted_by(|a, b| a.part < b.part)
                && pages
                    .iter()
                    .all(|page| self.is_paged() && page.is_valid(&geo, segments) && !tables.contains_key(&page.part))
        };
        let item = state.and_then(|b| decode_state(&b)).filter(|i| i.state.chunk == chunk && has_valid_pages(&i.pages));
        let (mut replica, mut bad) = match item {
            Some(item) => {
                let bad = (!item.parts.iter().eq(tables.keys())).then_some("part of the block map is missing");
                (Replica { pages: item.pages, ..Replica::new(item.state) }, bad)
            }
            None => (
                Replica::new(ReplicaState::new(chunk, ReplicaId::NONE)),
                Some("the replica state is missing or corrupt"),
            ),
        };
        replica.pages.shrink_to_fit();
        for (part, bytes) in tables {
            let Some(units) = leaf::decode_units(*part, bytes) else {
                bad = Some("part of the block map is corrupt");
                continue;
            };
            for (n, u) in units {
                match geo.is_valid_extent(u.loc, u.len(), segments) || (u.is_lost() && self.is_paged()) {
                    true => _ = replica.units.insert(n, u),
                    false => bad = Some(INVALID_EXTENTS),
                }
            }
        }
        self.replicas.insert(chunk, replica);
        bad.into_iter().for_each(|why| self.mark_map_corrupt(chunk, why, report));
    }

    fn mark_map_corrupt(&mut self, chunk: ChunkId, why: &str, report: &mut OpenReport) {
        self.mark_corrupt(chunk, why.into(), report);
        self.dirty_states.insert(chunk);
        self.dirty_parts.extend(self.leaves.keys(chunk, UNIT_PARTS..=FREE_PART - 1));
    }

    /// Derives the free blocks from all unit tables, and drops the units and pages that overlap others. Format 1 does not
    /// store them. Format 2 needs this only after corruption, and then reads every page.
    fn find_free_blocks(&mut self, dir: &mut dyn Directory, report: &mut OpenReport) {
        let (geo, segments, mut free) = (self.geo, self.area.segments, BlockSet::default());
        let all = 0..geo.segment(segments).start;
        free.insert(all.clone());
        for chunk in self.replicas.keys().copied().collect::<Vec<_>>() {
            let Some(mut c) = self.replicas.remove(&chunk) else { continue };
            let before = c.units.len() + c.pages.len();
            c.units.retain(|_, u| u.is_lost() || claim(&mut free, &geo, segments, u.loc, u.len()));
            c.pages.retain(|page| {
                let Some(units) = self.read_page_blocking(dir, chunk, page) else { return false };
                let extents = units.iter().filter(|(_, u)| !u.is_lost()).map(|(_, u)| (u.loc, u.len()));
                let extents: Vec<(u64, u32)> = extents.chain(page.blocks.map(|block| (block, 1))).collect();
                let claimed =
                    extents.iter().take_while(|(loc, len)| claim(&mut free, &geo, segments, *loc, *len)).count();
                if claimed < extents.len() {
                    extents[..claimed].iter().for_each(|(loc, len)| free.insert(*loc..loc + u64::from(*len)));
                }
                claimed == extents.len()
            });
            let is_damaged = c.units.len() + c.pages.len() < before;
            self.replicas.insert(chunk, c);
            if is_damaged {
                self.mark_map_corrupt(chunk, INVALID_EXTENTS, report);
            }
        }
        self.unmapped = free;
        self.mark_regions_changed(&all);
    }

    /// Returns true if the free blocks of a store without unmerged changes are those that its tables leave.
    pub(crate) fn has_consistent_free_map(&self, dir: &mut dyn Directory) -> bool {
        let (geo, segments, mut free) = (self.geo, self.area.segments, BlockSet::default());
        free.insert(0..geo.segment(segments).start);
        let mut extents: Vec<(u64, u32)> = Vec::new();
        for (chunk, c) in &self.replicas {
            let stored = c.pages.iter().filter_map(|page| self.read_page_blocking(dir, *chunk, page)).flatten();
            let cold: Vec<(u32, Unit)> = stored.filter(|(n, _)| c.cold_mask(*n) != 0).collect();
            extents.extend(c.units.values().chain(cold.iter().map(|(_, u)| u)).map(|u| (u.loc, u.len())));
            extents.extend(c.pages.iter().flat_map(|page| page.blocks).map(|block| (block, 1)));
        }
        extents.into_iter().all(|(loc, len)| claim(&mut free, &geo, segments, loc, len)) && free == self.unmapped
    }
}
