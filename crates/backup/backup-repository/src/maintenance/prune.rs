//! Frees the space of the blobs that no snapshot needs.
//!
//! Pruning writes the new packs and a complete new index, then deletes the old index, and deletes the old packs last. Wherever
//! it is interrupted, every needed blob is indexed, and every indexed pack exists.
//!
//! A backup can break the lock of a prune that only seems dead, so the prune confirms its lock before each kind of deletion.
//! Deletions that follow a confirmation are harmless however late they arrive: no later backup refers to an unindexed pack, or
//! relies on a retired index file.

use super::{delete, usage};
use crate::format::pack::IndexFile;
use crate::monitor::Meter;
use crate::options::require;
use crate::parallel::Shared;
use crate::storage::blobs::Blobs;
use crate::storage::damage::{Damage, Records};
use crate::storage::index::{Index, PackEntries};
use crate::storage::index_writer::BLOBS_PER_FILE;
use crate::storage::lock::{Lock, Mode};
use crate::storage::objects::{Kind, Sizes};
use crate::storage::packer::Packer;
use crate::storage::store::Store;
use crate::{Error, Id, Monitor, Phase, Result, parallel};
use std::collections::HashSet;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PruneReport {
    /// Includes the repacked ones.
    pub packs_deleted: usize,
    pub packs_repacked: usize,
    pub bytes_deleted: u64,
    pub bytes_uploaded: u64,
    /// What remains in the packs that were not worth repacking.
    pub bytes_unused: u64,
}

#[derive(Default)]
struct Plan {
    keep: Vec<PackEntries>,
    /// Only their used entries.
    repack: Vec<PackEntries>,
    discard: Vec<PackEntries>,
    bytes_unused: u64,
}

pub fn run(store: &Arc<Store>, max_unused_percent: u8, monitor: &dyn Monitor) -> Result<PruneReport> {
    require(max_unused_percent <= 100, "the tolerated unused space must be from 0 to 100 percent")?;
    let lock = Lock::acquire(store, Mode::Exclusive, monitor)?;
    let records = Records::load(store, &lock.damage_records)?;
    let snapshots = store.objects.list(Kind::Snapshot)?;
    let index = Index::load(store, monitor)?;
    let blobs = Blobs { store, index: &index, damaged_packs: &Shared::new(records.damage.packs.clone()) };
    let result = prune(blobs, &lock, &snapshots, max_unused_percent, monitor);
    let packs = blobs.damaged_packs.lock().clone();
    let lasting = records.damage.lasting(|backup| snapshots.contains_key(backup));
    let (backups, cause) = match result {
        Ok(report) => return records.replace(store, &Damage { packs, ..lasting }).map(|()| report),
        Err(Error::PruneBlocked { backups, cause }) => (backups, cause),
        Err(error) if error.is_damage() => (Vec::new(), Box::new(error)),
        Err(error) => return Err(error),
    };
    // If the lock was lost, the findings may be the effects of another prune.
    lock.confirm()?;
    records.add(store, &blobs.damage(backups.iter().copied()))?;
    Err(Error::PruneBlocked { backups, cause })
}

/// If this succeeds, [`Blobs::damaged_packs`] has only the packs that still exist.
fn prune(
    blobs: Blobs,
    lock: &Lock,
    snapshots: &Sizes,
    max_unused_percent: u8,
    monitor: &dyn Monitor,
) -> Result<PruneReport> {
    let Blobs { store, index, .. } = blobs;
    let listed = store.objects.list(Kind::Pack)?;
    let packs = index.group_by_pack();
    packs.iter().for_each(|pack| _ = blobs.note(pack.id, index.check_size(pack, &listed)));
    let plan = plan(blobs, packs, &usage::find(blobs, snapshots, monitor)?, max_unused_percent);

    // The remnants of interrupted operations go first, which makes space for repacking. But a damaged index file may list
    // those packs, and another host may have an intact copy of it, so they must then outlive that file.
    let has_damaged_index = index.damage().next().is_some();
    let unindexed = Vec::from_iter(listed.keys().copied().filter(|&id| !index.has_pack(id)));
    let (early, late) = unindexed.split_at(if has_damaged_index { 0 } else { unindexed.len() });
    // A file server that has just restarted may list too little, and the data of the omitted backups would look unused.
    let omitted = store.objects.list(Kind::Snapshot)?.into_keys().find(|id| !snapshots.contains_key(id));
    lock.confirm()?;
    omitted.map_or(Ok(()), |id| Err(Error::IncompleteListing(id)))?;
    delete_packs(store, lock, early, monitor)?;
    store.objects.target.remove_partial_uploads()?;

    let obsolete = Vec::from_iter(plan.repack.iter().chain(&plan.discard).map(|pack| pack.id));
    let is_index_fragmented = index.file_ids().len() > index.entries.len().div_ceil(BLOBS_PER_FILE);
    let mut bytes_uploaded = 0;
    if !obsolete.is_empty() || is_index_fragmented || index.has_retired_files() || has_damaged_index {
        let packer = Packer::new(store, lock, index, &Damage::default());
        repack(blobs, &plan.repack, &packer, monitor)?;
        plan.keep.iter().try_for_each(|pack| packer.add_to_index(index.describe(pack)))?;
        bytes_uploaded = packer.finish()?;
        delete_index(store, lock, index.file_ids(), monitor)?;
        delete_packs(store, lock, &[&obsolete, late].concat(), monitor)?;
    }
    let kept = HashSet::<Id>::from_iter(plan.keep.iter().map(|pack| pack.id));
    blobs.damaged_packs.lock().retain(|pack| kept.contains(pack));
    Ok(PruneReport {
        packs_deleted: unindexed.len() + obsolete.len(),
        packs_repacked: plan.repack.len(),
        bytes_deleted: unindexed.iter().chain(&obsolete).filter_map(|id| listed.get(id)).sum(),
        bytes_uploaded,
        bytes_unused: plan.bytes_unused,
    })
}

/// No index file lists these packs. But if the lock is removed meanwhile, `restic repair index` can list them again.
fn delete_packs(store: &Store, lock: &Lock, packs: &[Id], monitor: &dyn Monitor) -> Result<()> {
    let result = delete::objects(store, Some(lock), Kind::Pack, packs, monitor);
    if !packs.is_empty() && matches!(lock.confirm(), Err(Error::LockLost)) {
        lock.record(&Damage { packs: packs.iter().copied().collect(), ..Damage::default() });
    }
    result
}

fn delete_index(store: &Store, lock: &Lock, files: Vec<Id>, monitor: &dyn Monitor) -> Result<()> {
    let notice = IndexFile { packs: Vec::new(), retired: files };
    let notice_id = store.save(Kind::Index, &notice)?;
    lock.confirm()?;
    delete::objects(store, Some(lock), Kind::Index, &notice.retired, monitor)?;
    // A backup that started during the deletions still needs the notice.
    lock.confirm()?;
    store.objects.delete(Kind::Index, notice_id)
}

fn plan(blobs: Blobs, packs: Vec<PackEntries>, is_used: &[bool], max_unused_percent: u8) -> Plan {
    let index = blobs.index;
    let bytes = |positions: &[usize]| -> u64 {
        positions.iter().map(|&position| u64::from(index.entries[position].blob.length)).sum()
    };
    let mut plan = Plan::default();
    for pack in packs {
        let (used, unused): (Vec<usize>, Vec<usize>) = pack.positions.iter().partition(|&&position| is_used[position]);
        if used.is_empty() {
            plan.discard.push(pack);
            continue;
        }
        let must_salvage = max_unused_percent < 100 && blobs.damaged_packs.lock().contains(&pack.id);
        if must_salvage || bytes(&unused) * 100 > bytes(&pack.positions) * u64::from(max_unused_percent) {
            plan.repack.push(PackEntries { positions: used, ..pack });
        } else {
            plan.bytes_unused += bytes(&unused);
            plan.keep.push(pack);
        }
    }
    plan
}

fn repack(blobs: Blobs, packs: &[PackEntries], packer: &Packer, monitor: &dyn Monitor) -> Result<()> {
    let meter = Meter::start(monitor, Phase::Repack, packs.len())?;
    parallel::for_each(blobs.store.options.threads, packs.iter(), |pack| {
        let data = blobs.note(pack.id, blobs.store.objects.read_unverified(Kind::Pack, pack.id))?;
        for entry in pack.positions.iter().map(|&position| &blobs.index.entries[position]) {
            // Unchecked damage would end up in a pack with a valid hash.
            blobs.extract(entry, &data, 0)?;
            packer.add_sealed(entry.blob, &data[entry.blob.range()])?;
        }
        meter.advance(1)
    })
}
