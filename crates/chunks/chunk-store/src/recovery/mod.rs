//! The steps of opening a store: [`RecoveredRing`] reads the shared ring, [`load()`] reads the leaves, [`Replayer`] applies the
//! journal and the ring on top of them, and [`make_space`] prepares the checkpoint that makes the result durable.

mod indirect;
mod leaves;
mod load;
mod replay;
mod ring;
mod verify;

pub(crate) use load::{has_consistent_free_map, load};
pub(crate) use replay::Replayer;
pub(crate) use ring::{RecoveredRing, mark_in_use};

use crate::error::StoreError;
use crate::formats::leaf::{Key, part_of};
use crate::formats::page::SMALL_TABLE_MAX;
use crate::growth::Grower;
use crate::replicas::ReplicaTable;
use host::disk::Directory;
use std::collections::BTreeSet;
use types::ChunkId;
use types::plural;

/// The results of recovery.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OpenReport {
    /// The number of replicas in the store.
    pub replicas: usize,
    /// The number of records replayed from the journal and the shared ring.
    pub replayed: u64,
    /// The number of replayed records that were only in the shared ring.
    pub from_ring: u64,
    /// Replicas that were found corrupt and marked unclean.
    pub corrupt: Vec<ChunkId>,
    /// Replicas whose replay stopped before their last journal record, as happens with a torn tail.
    pub truncated: Vec<ChunkId>,
    /// Units in which recovery met a corrupt or unreadable block, as (chunk, unit). The caller should scrub them.
    pub suspect_units: Vec<(ChunkId, u32)>,
    /// The total number of unclean replicas.
    pub unclean: usize,
    /// Volatile memory that may have held acknowledged writes was lost, so every replica was marked unclean.
    pub memory_lost: bool,
    /// A leaf or a durable part of the journal is unreadable or outdated, so unknown replicas may have been lost. The server
    /// must register as it does after a loss of memory. The store has forgotten its lineage, so that the leader demands the same
    /// of a later process if this one never registers.
    pub replicas_lost: bool,
    /// The store is intact, but older than its shared ring. It was restored without a reboot, or its disk has lost the latest
    /// writes. This implies `replicas_lost`.
    pub is_behind_ring: bool,
    /// The number of times the store has been opened.
    pub open_count: u32,
    /// Log messages that describe what recovery found.
    pub events: Vec<String>,
}

/// Marks a replica as corrupt and adds it to the report.
fn mark_corrupt(chunk: ChunkId, why: &str, replicas: &mut ReplicaTable, report: &mut OpenReport) {
    report.events.push(format!("chunk {chunk}: {why}; marking the replica unclean"));
    if !report.corrupt.contains(&chunk) {
        report.corrupt.push(chunk);
    }
    replicas.mark_unclean(chunk, true);
}

/// Reserves space for merging the replayed blocks and for their pages, and adds segments if that is necessary.
pub(crate) fn make_space(
    dir: &mut dyn Directory,
    replicas: &mut ReplicaTable,
    mut grower: Grower,
    report: &mut OpenReport,
) -> Result<(), StoreError> {
    let (is_paged, mut has_grown) = (grower.disk.is_paged(), false);
    while let Err(need) = replicas.reserve_replayed(grower.space) {
        if (is_paged || !has_grown) && grower.add_segment_blocking(dir)? {
            has_grown = true;
            continue;
        }
        // Blocks for which no free extent exists stay in the journal, and later checkpoints retry them. That is unsafe after a
        // truncation, because the next replay would treat the dropped records as valid.
        if !report.truncated.is_empty() {
            return Err(StoreError::NoSpace { need: need.into(), free: grower.space.free_blocks(), coming: 0 });
        }
        report
            .events
            .push(format!("no free extent of {}; some blocks stay in the journal", plural::count(need, "block")));
        break;
    }
    while is_paged
        && grower.space.available() < 2 * parts_without_pages(replicas)
        && grower.add_segment_blocking(dir)?
    {}
    Ok(())
}

/// Estimates the bytes that the replayed records add to the leaves in format 2.
pub(crate) fn unstored_bytes(replicas: &ReplicaTable) -> u64 {
    let fragments = replicas.changed_states().flat_map(|chunk| replicas.encode_state(chunk));
    fragments.map(|fragment| fragment.len() as u64).sum::<u64>() + parts_without_pages(replicas) * SMALL_TABLE_MAX
}

/// Returns the number of parts that replayed records have changed and that may need a new page.
fn parts_without_pages(replicas: &ReplicaTable) -> u64 {
    let journaled = replicas.overlay_units().map(|(chunk, unit)| (chunk, part_of(unit)));
    let keys: BTreeSet<Key> = journaled.chain(replicas.changed_tables()).collect();
    keys.into_iter().filter(|key| replicas.without_page(*key).is_some()).count() as u64
}
