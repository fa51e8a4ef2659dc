//! Loads the leaves at startup: the states, the unit tables or their pages, and the free blocks.

use super::leaves::read_leaves;
use super::{OpenReport, mark_corrupt};
use crate::block_set::BlockSet;
use crate::config::OpenOptions;
use crate::disk::Disk;
use crate::error::StoreError;
use crate::formats::leaf::{self, FREE_PART, PAGE_LISTS, UNIT_PARTS};
use crate::formats::page::{self, Page};
use crate::formats::state::{decode_server_state, decode_state};
use crate::formats::unit::Unit;
use crate::leaves::Leaves;
use crate::replicas::{Replica, ReplicaTable};
use crate::space::FreeSpace;
use host::disk::Directory;
use replica::state::ReplicaState;
use std::collections::BTreeMap;
use types::{ChunkId, ReplicaId};

const INVALID_EXTENTS: &str = "the block map refers to invalid or overlapping extents";

/// Returns the store as its last checkpoint has left it.
pub(crate) fn load(
    dir: &mut dyn Directory,
    disk: &Disk,
    options: &OpenOptions,
    report: &mut OpenReport,
) -> Result<(Leaves, ReplicaTable, FreeSpace), StoreError> {
    let (leaves, items) = read_leaves(dir, disk, options.rules, report)?;
    let mut replicas = ReplicaTable::new(options.incarnation, options.overlay_bytes);
    let mut loader = Loader { disk, leaves: &leaves, replicas: &mut replicas, report };
    let (mut unmapped, mut is_intact) = (BlockSet::default(), disk.is_paged());
    for (chunk, mut parts) in items {
        if let Some(region) = parts.remove(&FREE_PART) {
            is_intact &= unmapped.insert_encoded(chunk.0, &region).is_some();
        }
        if !parts.is_empty() {
            loader.load_chunk(chunk, parts);
        }
    }
    // The segments that were added after the checkpoint are empty.
    let mut changed = disk.geo().segment(disk.superblock().segments).start..disk.geo().segment(disk.segments()).start;
    unmapped.truncate(changed.start);
    unmapped.insert(changed.clone());
    if !is_intact || loader.report.replicas_lost || !loader.report.corrupt.is_empty() || loader.uses_any(&unmapped) {
        (unmapped, changed.start) = (loader.find_free_blocks(dir), 0);
    }
    let mut space = FreeSpace::new(unmapped, disk, options.rules);
    space.mark_changed(&changed);
    Ok((leaves, replicas, space))
}

struct Loader<'a> {
    disk: &'a Disk,
    leaves: &'a Leaves,
    replicas: &'a mut ReplicaTable,
    report: &'a mut OpenReport,
}

impl Loader<'_> {
    fn load_chunk(&mut self, chunk: ChunkId, mut parts: BTreeMap<u16, Vec<u8>>) {
        let tables = parts.split_off(&UNIT_PARTS);
        let state = leaf::join(&parts);
        if chunk.is_some() {
            self.load_replica(chunk, state, &tables);
        } else if let Some((server, lineage)) = state.as_deref().and_then(decode_server_state) {
            self.replicas.restore_server(server, lineage);
        } else {
            self.report.events.push("the stored server state is corrupt".into());
            self.report.replicas_lost = true;
        }
    }

    fn load_replica(&mut self, chunk: ChunkId, state: Option<Vec<u8>>, tables: &BTreeMap<u16, Vec<u8>>) {
        let (geo, segments, is_paged) = (self.disk.geo(), self.disk.segments(), self.disk.is_paged());
        let has_valid_pages = |pages: &[Page]| {
            pages.is_sorted_by(|a, b| a.part < b.part)
                && pages.iter().all(|page| is_paged && page.is_valid(geo, segments) && !tables.contains_key(&page.part))
        };
        let item = state.and_then(|bytes| decode_state(&bytes)).and_then(|mut item| {
            for (part, bytes) in tables.range(PAGE_LISTS..) {
                item.pages.extend(page::decode_list(*part, bytes)?);
            }
            Some(item)
        });
        let (state, pages, mut fault) = match item
            .filter(|item| item.state.chunk == chunk && has_valid_pages(&item.pages))
        {
            Some(item) => {
                let fault = (!item.parts.iter().eq(tables.keys())).then_some("part of the block map is missing");
                (item.state, item.pages, fault)
            }
            None => {
                (ReplicaState::new(chunk, ReplicaId::NONE), Vec::new(), Some("the replica state is missing or corrupt"))
            }
        };
        let mut units = BTreeMap::new();
        for (part, bytes) in tables.range(..PAGE_LISTS) {
            let Some(decoded) = leaf::decode_units(*part, bytes) else {
                fault = Some("part of the block map is corrupt");
                continue;
            };
            for (n, unit) in decoded {
                let has_valid_extents = unit.extents().all(|(loc, len)| geo.is_valid_extent(loc, len, segments));
                match has_valid_extents && (is_paged || !unit.is_lost()) {
                    true => _ = units.insert(n, unit),
                    false => fault = Some(INVALID_EXTENTS),
                }
            }
        }
        self.replicas.insert(Replica::loaded(state, units, pages));
        if let Some(why) = fault {
            self.mark_map_corrupt(chunk, why);
        }
    }

    fn mark_map_corrupt(&mut self, chunk: ChunkId, why: &str) {
        mark_corrupt(chunk, why, self.replicas, self.report);
        self.replicas.mark_state_changed(chunk);
        self.replicas.mark_parts_changed(self.leaves.keys(chunk, UNIT_PARTS..=FREE_PART - 1));
    }

    /// Returns true if a unit in the leaves occupies any of these blocks.
    fn uses_any(&self, blocks: &BlockSet) -> bool {
        let units = self.replicas.iter().flat_map(|replica| replica.units(..));
        units.flat_map(|(_, unit)| unit.extents()).any(|(loc, len)| blocks.contains_any(loc..loc + u64::from(len)))
    }

    /// Derives the free blocks from all unit tables, and drops the units and pages that overlap others. Format 1 does not
    /// store them. Format 2 needs this only after corruption, and then reads every page.
    fn find_free_blocks(&mut self, dir: &mut dyn Directory) -> BlockSet {
        let mut claims = Claims::new(self.disk);
        for chunk in self.replicas.iter().map(Replica::chunk).collect::<Vec<_>>() {
            let Some(mut replica) = self.replicas.edit(chunk) else { continue };
            let has_lost_units = replica.drop_invalid_units(|unit| claims.claim_all(unit.extents()));
            let has_lost_pages = replica.drop_invalid_pages(|page| {
                self.disk.read_page_blocking(dir, chunk, page).is_some_and(|units| claims.claim_page(page, &units))
            });
            if has_lost_units || has_lost_pages {
                self.mark_map_corrupt(chunk, INVALID_EXTENTS);
            }
        }
        claims.free
    }
}

/// The blocks that no unit and no page has claimed so far.
struct Claims<'a> {
    disk: &'a Disk,
    free: BlockSet,
}

impl Claims<'_> {
    fn new(disk: &Disk) -> Claims<'_> {
        let mut free = BlockSet::default();
        free.insert(0..disk.geo().segment(disk.segments()).start);
        Claims { disk, free }
    }

    /// Takes an extent out of the free blocks. Returns false if it is invalid or in use.
    fn claim(&mut self, loc: u64, len: u32) -> bool {
        let is_free = self.disk.geo().is_valid_extent(loc, len, self.disk.segments())
            && self.free.contains_all(loc..loc + u64::from(len));
        if is_free {
            self.free.remove(loc..loc + u64::from(len));
        }
        is_free
    }

    /// Claims all of these extents, or none of them.
    fn claim_all(&mut self, extents: impl Iterator<Item = (u64, u32)>) -> bool {
        let extents: Vec<(u64, u32)> = extents.collect();
        let claimed = extents.iter().take_while(|(loc, len)| self.claim(*loc, *len)).count();
        if claimed < extents.len() {
            extents[..claimed].iter().for_each(|(loc, len)| self.free.insert(*loc..loc + u64::from(*len)));
        }
        claimed == extents.len()
    }

    fn claim_page(&mut self, page: &Page, units: &[(u32, Unit)]) -> bool {
        self.claim_all(units.iter().flat_map(|(_, unit)| unit.extents()).chain(page.blocks.map(|block| (block, 1))))
    }
}

/// Returns true if the free blocks of a store without unmerged changes are those that its tables leave.
pub(crate) fn has_consistent_free_map(
    dir: &mut dyn Directory,
    disk: &Disk,
    replicas: &ReplicaTable,
    space: &FreeSpace,
) -> bool {
    let (mut claims, mut extents) = (Claims::new(disk), Vec::new());
    for replica in replicas.iter() {
        let stored =
            replica.pages().iter().filter_map(|page| disk.read_page_blocking(dir, replica.chunk(), page)).flatten();
        stored.filter(|(n, _)| replica.cold_mask(*n) != 0).for_each(|(_, unit)| extents.extend(unit.extents()));
        extents.extend(replica.units(..).flat_map(|(_, unit)| unit.extents()));
        extents.extend(replica.pages().iter().flat_map(|page| page.blocks).map(|block| (block, 1)));
    }
    extents.into_iter().all(|(loc, len)| claims.claim(loc, len)) && claims.free == *space.unmapped()
}
