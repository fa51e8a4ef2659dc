//! Chooses the one copy of each needed blob that pruning keeps.

use super::walk::Walker;
use crate::monitor::Meter;
use crate::storage::blobs::Blobs;
use crate::storage::objects::{Kind, Sizes};
use crate::{Error, Id, Monitor, Phase, Result};
use std::collections::HashMap;
use std::ops::Range;

/// Returns whether each entry of the index is used. Fails if a snapshot or tree is unreadable, because it could need any blob,
/// or if a needed blob has no intact copy. A blob's only copy is read if its pack is among [`Blobs::damaged_packs`].
pub fn find(blobs: Blobs, snapshots: &Sizes, monitor: &dyn Monitor) -> Result<Vec<bool>> {
    let meter = Meter::start(monitor, Phase::ScanSnapshots, snapshots.len())?;
    let (index, suspects) = (blobs.index, blobs.damaged_packs.lock().clone());
    let mut is_used = vec![false; index.entries.len()];
    let mut walker = Walker::new(blobs);
    let mut chooser = Chooser { blobs, is_intact: HashMap::new() };
    let (mut backups, mut cause) = (Vec::new(), None);
    for &snapshot in snapshots.keys() {
        let mut mark = |copies: Range<usize>| {
            if copies.len() == 1 && !suspects.contains(&index.pack_id(&index.entries[copies.start])) {
                is_used[copies.start] = true;
            } else if !is_used[copies.clone()].contains(&true) {
                is_used[chooser.choose(copies)?] = true;
                meter.advance(0)?;
            }
            Ok(())
        };
        let result =
            walker.load(snapshot).and_then(|found| found.map_or(Ok(()), |found| walker.walk(found.tree, &mut mark)));
        match result {
            Err(error) if error.is_damage() => {
                backups.push(snapshot);
                cause.get_or_insert(Box::new(error));
            }
            result => result?,
        }
        meter.advance(1)?;
    }
    cause.map_or(Ok(is_used), |cause| Err(Error::PruneBlocked { backups, cause }))
}

/// Reads a copy before it lets the others be deleted, because one of those may be the only intact one.
struct Chooser<'a> {
    blobs: Blobs<'a>,
    /// Duplicates usually fill whole packs, so checking a pack at once saves requests.
    is_intact: HashMap<Id, bool>,
}

impl Chooser<'_> {
    fn choose(&mut self, copies: Range<usize>) -> Result<usize> {
        let index = self.blobs.index;
        let mut failure = Error::MissingBlob(index.entries[copies.start].blob.id);
        let mut copies = Vec::from_iter(copies);
        copies.sort_by_key(|&position| index.entries[position].pack);
        for &position in &copies {
            if self.is_pack_intact(index.pack_id(&index.entries[position]))? {
                return Ok(position);
            }
        }
        for position in copies {
            match self.blobs.read_copy(&index.entries[position]) {
                Err(error) if error.is_damage() => failure = error,
                result => return result.map(|_| position),
            }
        }
        Err(failure)
    }

    fn is_pack_intact(&mut self, pack: Id) -> Result<bool> {
        if let Some(&is_intact) = self.is_intact.get(&pack) {
            return Ok(is_intact);
        }
        let is_intact = match self.blobs.note(pack, self.blobs.store.objects.read(Kind::Pack, pack)) {
            Err(error) if !error.is_damage() => return Err(error),
            result => result.is_ok(),
        };
        self.is_intact.insert(pack, is_intact);
        Ok(is_intact)
    }
}
