//! The part of a verification that checks the packs, and downloads those that are due.

use super::verify::{Depth, VerifyReport};
use crate::monitor::Meter;
use crate::parallel::{self, Shared};
use crate::storage::blobs::Blobs;
use crate::storage::index::PackEntries;
use crate::storage::objects::{Kind, Sizes};
use crate::storage::read_log::{NEVER, ReadLog, ReadTime, key};
use crate::{Corruption, Error, Id, Monitor, Phase, Result};
use backup_target::ErrorKind;
use std::collections::BTreeSet;

/// For each entry of the index, why the blob cannot be read.
pub type Losses = Vec<Option<Corruption>>;

struct Check<'a> {
    blobs: Blobs<'a>,
    listed: Sizes,
    losses: Shared<Losses>,
    report: Shared<&'a mut VerifyReport>,
}

/// Brings the packs of `log` up to date. `suspects` are read at any depth.
pub fn run(
    blobs: Blobs,
    depth: Depth,
    suspects: &BTreeSet<Id>,
    log: &mut ReadLog,
    report: &mut VerifyReport,
    monitor: &dyn Monitor,
) -> Result<Losses> {
    let Blobs { store, index, .. } = blobs;
    let (objects, packs) = (store.objects.describe(Kind::Pack)?, index.group_by_pack());
    report.packs = packs.len();
    let check = Check {
        blobs,
        listed: objects.iter().map(|(id, object)| (*id, object.size)).collect(),
        losses: Shared::new(vec![None; index.entries.len()]),
        report: Shared::new(report),
    };
    let sizes = Vec::from_iter(packs.iter().map(|pack| (pack.id, check.size(pack.id))));
    let now = store.now().as_second().max(1).cast_unsigned();
    let due = match depth {
        Depth::Structure => Vec::new(),
        Depth::Share(percent) => log.choose(&sizes, percent, now),
        Depth::Data => sizes.iter().map(|(id, _)| *id).collect(),
    };

    let urgent = Shared::new(BTreeSet::new());
    let meter = Meter::start(monitor, Phase::VerifyPacks, packs.len())?;
    parallel::for_each(store.options.threads, packs.iter(), |pack| {
        // A pack of the wrong size is always read, to find out which of its blobs have survived.
        if index.check_size(pack, &check.listed).is_err() || suspects.contains(&pack.id) {
            urgent.lock().insert(pack.id);
        } else if objects[&pack.id].is_archived {
            // The listing also names the archive's class while a copy is readable.
            let probe = check.note_archived(pack, store.objects.read_pack_range(pack.id, 0..1));
            check.report.lock().record(probe.map(drop))?;
        }
        meter.advance(1)
    })?;

    let times = Shared::new(prepare_log(log, &sizes, &due, depth));
    let urgent = urgent.into_inner();
    let queue = Vec::from_iter(urgent.iter().chain(due.iter().filter(|id| !urgent.contains(*id))).copied());
    // Every verification makes some progress.
    let required = urgent.len() + store.options.threads;
    let meter = Meter::start(monitor, Phase::ReadPacks, queue.iter().map(|id| check.size(*id) as usize).sum())?;
    parallel::for_each(store.options.threads, queue.into_iter().enumerate(), |(position, id)| {
        if position >= required && matches!(depth, Depth::Share(_)) && monitor.should_stop_reading() {
            check.report.lock().packs_postponed += 1;
            return Ok(());
        }
        let is_intact = check.download(&packs[index.pack_number(id).expect("the index lists the pack")])?;
        times.lock().packs.insert(key(id), if is_intact { now } else { NEVER });
        meter.advance(check.size(id) as usize)
    })?;
    Ok(check.losses.into_inner())
}

/// Leaves only the packs that exist and are not due, so that those which this verification does not reach stay due.
fn prepare_log<'a>(log: &'a mut ReadLog, packs: &[(Id, u64)], due: &[Id], depth: Depth) -> &'a mut ReadLog {
    let due = BTreeSet::from_iter(due);
    let backlog: Option<ReadTime> = (depth != Depth::Structure).then_some(NEVER);
    let entry = |id: Id| Some((key(id), log.packs.get(&key(id)).copied().or(backlog)?));
    log.packs = packs.iter().filter(|(id, _)| !due.contains(id)).filter_map(|(id, _)| entry(*id)).collect();
    log
}

impl Check<'_> {
    fn size(&self, pack: Id) -> u64 {
        self.listed.get(&pack).copied().unwrap_or(0)
    }

    fn lose_all(&self, pack: &PackEntries, cause: Corruption) {
        let mut losses = self.losses.lock();
        pack.positions.iter().for_each(|&position| losses[position] = Some(cause));
    }

    /// Returns `None` for an archived pack. It does not count as damaged, because backups would then upload its data again.
    fn note_archived<T>(&self, pack: &PackEntries, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if matches!(error.target_kind(), Some(ErrorKind::Archived)) => {
                self.lose_all(pack, Corruption::Archived);
                self.report.lock().damaged_objects.insert(Kind::Pack.name(pack.id), Corruption::Archived);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Returns whether the pack is intact.
    fn download(&self, pack: &PackEntries) -> Result<bool> {
        let Blobs { store, index, .. } = self.blobs;
        let content = match self.note_archived(pack, store.objects.read_unverified(Kind::Pack, pack.id)) {
            Ok(None) => return Ok(false),
            Ok(Some(data)) => self.check_content(pack, &data),
            Err(error) => {
                if let Error::Damaged { cause, .. } = error {
                    self.lose_all(pack, cause);
                }
                Err(error)
            }
        };
        let mut is_intact = true;
        for result in [index.check_size(pack, &self.listed), content] {
            is_intact &= self.report.lock().record(self.blobs.note(pack.id, result))?.is_none();
        }
        Ok(is_intact)
    }

    fn check_content(&self, pack: &PackEntries, data: &[u8]) -> Result<()> {
        let Blobs { store, index, .. } = self.blobs;
        self.report.lock().bytes_read += data.len() as u64;
        let mut result = match Id::of(data) {
            hash if hash == pack.id => index.describe(pack).check_header(&store.key, data),
            _ => Err(Corruption::Hash),
        };
        for &position in &pack.positions {
            if let Err(Error::Damaged { cause, .. }) = self.blobs.extract(&index.entries[position], data, 0) {
                self.losses.lock()[position] = Some(cause);
                result = result.and(Err(cause));
            }
        }
        result.map_err(|cause| cause.at(Kind::Pack.name(pack.id)))
    }
}
