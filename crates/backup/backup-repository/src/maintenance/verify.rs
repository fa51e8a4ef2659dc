//! Finds damaged objects, and the backups that depend on them.

use super::packs;
use super::walk::Walker;
use crate::integrity::check::check_backup;
use crate::integrity::lineage::Lineage;
use crate::monitor::Meter;
use crate::options::require;
use crate::parallel::Shared;
use crate::storage::blobs::Blobs;
use crate::storage::damage::Records;
use crate::storage::index::Index;
use crate::storage::keys;
use crate::storage::lock::{Lock, Mode};
use crate::storage::objects::{Kind, Sizes};
use crate::storage::read_log::{NEVER, ReadLog, ReadTime, key};
use crate::storage::store::Store;
use crate::{Backup, Corruption, Error, Id, Monitor, Phase, Result};
use backup_target::ErrorKind;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Reads the keys, the index, the snapshots and the trees, and compares the sizes of the packs. It also downloads the
    /// packs that are recorded as damaged.
    Structure,
    /// Also downloads the packs that are new since the last such verification, and this percentage of all data, taken from
    /// the packs that were read longest ago.
    Share(u8),
    /// Also downloads every pack, and checks every blob.
    Data,
}

impl Depth {
    /// Returns the deeper of what a user has asked for.
    pub fn new(reads_all: bool, share: Option<u8>) -> Self {
        if reads_all { Self::Data } else { share.map_or(Self::Structure, Self::Share) }
    }
}

#[derive(Debug, Default)]
pub struct VerifyReport {
    pub snapshots: usize,
    pub packs: usize,
    /// The size of the packs that were downloaded.
    pub bytes_read: u64,
    /// The packs that are left for the next verification because of [`Monitor::should_stop_reading`].
    pub packs_postponed: usize,
    /// When each backup was last proved readable, including by this verification.
    pub read_log: ReadLog,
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

    /// Whether some objects are in a storage class from which they cannot be read.
    pub fn has_archived(&self) -> bool {
        self.damaged_objects.values().any(|cause| *cause == Corruption::Archived)
    }

    /// Records and returns damage. Any other error ends the verification.
    pub(super) fn record(&mut self, result: Result<()>) -> Result<Option<Error>> {
        if let Err(Error::Damaged { object, cause }) = &result {
            self.damaged_objects.entry(object.clone()).or_insert(*cause);
        }
        match result {
            Err(error) if matches!(error.target_kind(), Some(ErrorKind::Archived)) => Ok(Some(error)),
            Err(error) if !error.is_damage() => Err(error),
            result => Ok(result.err()),
        }
    }
}

pub fn run(store: &Arc<Store>, depth: Depth, monitor: &dyn Monitor) -> Result<VerifyReport> {
    require(!matches!(depth, Depth::Share(101..)), "the share of the data to read must be from 0 to 100 percent")?;
    let lock = Lock::if_writable(Lock::acquire(store, Mode::Reading, monitor))?;
    let records = match &lock {
        Some(lock) => Records::load(store, &lock.damage_records)?,
        None => Records::list(store)?,
    };
    let (old_log, log_ids) = ReadLog::load(store)?;
    // With the packs, this is the reverse of the order in which a concurrent backup writes.
    let snapshots = store.objects.list(Kind::Snapshot)?;
    let index = Index::load(store, monitor)?;

    let blobs = Blobs { store, index: &index, damaged_packs: &Shared::default() };
    let mut report = VerifyReport { snapshots: snapshots.len(), ..VerifyReport::default() };
    for result in index.damage().map(Err).chain([keys::verify(store)]) {
        report.record(result)?;
    }
    let mut log = old_log.clone();
    let losses = packs::run(blobs, depth, &records.damage.packs, &mut log, &mut report, monitor)?;
    let backups = check_snapshots(blobs, &snapshots, &losses, &mut log, &mut report, monitor)?;
    check_lineage(&backups, &mut report)?;
    for (backup, ancestor) in records.damage.lasting(|backup| snapshots.contains_key(backup)).altered_ancestors {
        report.unrestorable.entry(backup).or_insert(Error::AlteredParent(ancestor));
    }
    for backup in backups.iter().filter(|backup| report.unrestorable.contains_key(&backup.id)) {
        log.roots.remove(&key(backup.tree));
    }

    // If the lock was lost, the findings may be the effects of pruning.
    lock.as_ref().map_or(Ok(()), Lock::confirm)?;
    let mut found = blobs.damage(report.unrestorable.keys().copied());
    for (backup, error) in &report.unrestorable {
        if let Error::AlteredParent(ancestor) = error {
            found.altered_ancestors.insert(*backup, *ancestor);
        }
    }
    // The findings are worth reporting even if they cannot be recorded.
    report.is_damage_recorded = lock.is_some() && records.replace(store, &found).is_ok() && !report.is_healthy();
    let has_log = depth != Depth::Structure || !log_ids.is_empty();
    if lock.is_some() && has_log && (log != old_log || log_ids.len() > 1) {
        _ = log.replace(store, &log_ids);
    }
    Ok(VerifyReport { read_log: log, ..report })
}

/// Brings the roots of `log` up to date, and returns the snapshots that can be read.
fn check_snapshots(
    blobs: Blobs,
    snapshots: &Sizes,
    losses: &[Option<Corruption>],
    log: &mut ReadLog,
    report: &mut VerifyReport,
    monitor: &dyn Monitor,
) -> Result<Vec<Backup>> {
    let meter = Meter::start(monitor, Phase::ScanSnapshots, snapshots.len())?;
    let pack_of = |position: usize| blobs.index.pack_id(&blobs.index.entries[position]);
    let ReadLog { packs, roots } = log;
    let mut last_read = |copies: Range<usize>| -> Result<ReadTime> {
        let intact = copies.clone().filter(|&position| losses[position].is_none());
        let time = intact.map(|position| packs.get(&key(pack_of(position))).copied().unwrap_or(NEVER)).max();
        time.ok_or_else(|| {
            losses[copies.start].unwrap_or(Corruption::Missing).at(Kind::Pack.name(pack_of(copies.start)))
        })
    };
    let (mut walker, mut backups, earlier) = (Walker::new(blobs), Vec::new(), std::mem::take(roots));
    for &id in snapshots.keys() {
        let result = walker.load(id).and_then(|snapshot| {
            let Some(backup) = snapshot.map(|snapshot| Backup::new(id, snapshot)) else { return Ok(()) };
            let checked = walker.walk(backup.tree, &mut last_read).and_then(|time| {
                // Pruning moves blobs into packs that have not been read yet.
                let proved = Some(time).filter(|time| *time != NEVER).or(earlier.get(&key(backup.tree)).copied());
                roots.extend(proved.map(|time| (key(backup.tree), time)));
                check_backup(blobs, &backup)
            });
            backups.push(backup);
            checked
        });
        if let Some(error) = report.record(result)? {
            report.unrestorable.insert(id, error);
        }
        meter.advance(1)?;
    }
    Ok(backups)
}

fn check_lineage(backups: &[Backup], report: &mut VerifyReport) -> Result<()> {
    let altered =
        BTreeSet::from_iter(report.unrestorable.iter().filter(|(_, error)| error.is_alteration()).map(|(id, _)| *id));
    if altered.is_empty() {
        return Ok(());
    }
    let lineage = Lineage::new(backups);
    for backup in backups {
        if let Some(ancestor) = lineage.altered_ancestor(backup, |ancestor| Ok(altered.contains(&ancestor.id)))? {
            report.unrestorable.entry(backup.id).or_insert(Error::AlteredParent(ancestor));
        }
    }
    Ok(())
}
