//! Finds damaged objects, and the backups that depend on them.

use super::walk::Walker;
use crate::monitor::Meter;
use crate::parallel::{self, Shared};
use crate::storage::blobs::Blobs;
use crate::storage::damage::Records;
use crate::storage::index::{Index, PackEntries};
use crate::storage::keys;
use crate::storage::lock::{Lock, Mode};
use crate::storage::objects::{Kind, Sizes};
use crate::storage::store::Store;
use crate::{Corruption, Error, Id, Monitor, Phase, Result};
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Reads the keys, the index, the snapshots and the trees, and compares the sizes of the packs. It also downloads the
    /// packs that are recorded as damaged.
    Structure,
    /// Also downloads every pack, and checks every blob.
    Data,
}

#[derive(Debug, Default)]
pub struct VerifyReport {
    pub snapshots: usize,
    pub packs: usize,
    /// By their names in the target.
    pub damaged_objects: BTreeMap<String, Corruption>,
    /// The snapshots that cannot be restored completely, each with the first obstacle.
    pub unrestorable: BTreeMap<Id, Error>,
    /// Whether later backups will avoid the damage. This is false for a healthy, read-only or full target.
    pub is_damage_recorded: bool,
}

impl VerifyReport {
    pub fn is_healthy(&self) -> bool {
        self.damaged_objects.is_empty() && self.unrestorable.is_empty()
    }

    /// Records and returns damage. Any other error ends the verification.
    fn record(&mut self, result: Result<()>) -> Result<Option<Error>> {
        if let Err(Error::Damaged { object, cause }) = &result {
            self.damaged_objects.entry(object.clone()).or_insert(*cause);
        }
        match result {
            Err(error) if !error.is_damage() => Err(error),
            result => Ok(result.err()),
        }
    }
}

/// For each entry of the index, why the blob cannot be read.
type Losses = Shared<Vec<Option<Corruption>>>;

pub fn run(store: &Arc<Store>, depth: Depth, monitor: &dyn Monitor) -> Result<VerifyReport> {
    let lock = Lock::if_writable(Lock::acquire(store, Mode::Shared, monitor))?;
    let records = match &lock {
        Some(lock) => Records::load(store, &lock.damage_records)?,
        None => Records::list(store)?,
    };
    // This is the reverse of the order in which a concurrent backup writes.
    let snapshots = store.objects.list(Kind::Snapshot)?;
    let index = Index::load(store, monitor)?;
    let listed = store.objects.list(Kind::Pack)?;

    let blobs = Blobs { store, index: &index, damaged_packs: &Shared::default() };
    let packs = index.group_by_pack();
    let mut report = VerifyReport { snapshots: snapshots.len(), packs: packs.len(), ..VerifyReport::default() };
    for result in index.damage().map(Err).chain([keys::verify(store)]) {
        report.record(result)?;
    }

    let losses = Losses::new(vec![None; index.entries.len()]);
    let shared = Shared::new(&mut report);
    let meter = Meter::start(monitor, Phase::VerifyPacks, packs.len())?;
    parallel::for_each(store.options.threads, packs.into_iter(), |pack| {
        // A pack of the wrong size is always read, to find out which of its blobs have survived.
        let size = index.check_size(&pack, &listed);
        if depth == Depth::Data || size.is_err() || records.damage.packs.contains(&pack.id) {
            for result in [size, check_pack(blobs, &pack, &losses)] {
                shared.lock().record(blobs.note(pack.id, result))?;
            }
        }
        meter.advance(1)
    })?;

    check_snapshots(blobs, &snapshots, &losses.into_inner(), &mut report, monitor)?;
    // If the lock was lost, the findings may be the effects of pruning.
    lock.as_ref().map_or(Ok(()), Lock::check)?;
    let found = blobs.damage(report.unrestorable.keys().copied());
    // The findings are worth reporting even if they cannot be recorded.
    report.is_damage_recorded = lock.is_some() && records.replace(store, &found).is_ok() && !report.is_healthy();
    Ok(report)
}

fn check_pack(blobs: Blobs, pack: &PackEntries, losses: &Losses) -> Result<()> {
    let data = blobs.store.objects.read_unverified(Kind::Pack, pack.id).inspect_err(|error| {
        if let Error::Damaged { cause, .. } = error {
            pack.positions.iter().for_each(|&position| losses.lock()[position] = Some(*cause));
        }
    })?;
    let mut result = match Id::of(&data) {
        hash if hash == pack.id => blobs.index.describe(pack).check_header(&blobs.store.key, &data),
        _ => Err(Corruption::Hash),
    };
    for &position in &pack.positions {
        if let Err(Error::Damaged { cause, .. }) = blobs.extract(&blobs.index.entries[position], &data, 0) {
            losses.lock()[position] = Some(cause);
            result = result.and(Err(cause));
        }
    }
    result.map_err(|cause| cause.at(Kind::Pack.name(pack.id)))
}

fn check_snapshots(
    blobs: Blobs,
    snapshots: &Sizes,
    losses: &[Option<Corruption>],
    report: &mut VerifyReport,
    monitor: &dyn Monitor,
) -> Result<()> {
    let meter = Meter::start(monitor, Phase::ScanSnapshots, snapshots.len())?;
    let mut walker = Walker::new(blobs);
    for &snapshot in snapshots.keys() {
        let result = walker.walk(snapshot, &mut |copies| match losses[copies.start] {
            Some(cause) if !losses[copies.clone()].contains(&None) => {
                Err(cause.at(Kind::Pack.name(blobs.index.pack_id(&blobs.index.entries[copies.start]))))
            }
            _ => Ok(()),
        });
        if let Some(error) = report.record(result)? {
            report.unrestorable.insert(snapshot, error);
        }
        meter.advance(1)?;
    }
    Ok(())
}
