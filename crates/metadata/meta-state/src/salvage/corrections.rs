//! The changes with which a restore repeats what the ledger has recorded since the backup. See
//! `docs/internals/protocols/ledger.md`.

use crate::events::{self, messages};
use crate::kv::Kv;
use crate::router::State;
use crate::table::{self, Row, RowError, system, system_key};
use crate::{access, chunks, namespace, trust};
use wire::admin::corrections::Correction;
use wire::admin::ledger::{Fork, LEDGER_LEVEL, Stamp};

impl Row for Stamp {}

/// Validates the row of this module.
pub(crate) fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    let key = system_key(system::BACKUP_STAMP);
    kv.get(&key).map(|value| table::decode::<Stamp>(&key, &value)).transpose().map(drop)
}

impl<K: Kv> State<K> {
    /// Returns the place of this state among all that the cluster has had.
    pub fn stamp(&self) -> Stamp {
        Stamp { history: self.restore().map_or(0, |restore| restore.first_new_chunk.0), index: self.position().index }
    }

    /// Returns the stamp of the state from which the latest restore began. All of the ledger is newer than a state below
    /// [`LEDGER_LEVEL`].
    pub fn backup_stamp(&self) -> Stamp {
        table::get(&self.kv, &system_key(system::BACKUP_STAMP)).unwrap_or_default()
    }

    /// Returns where this history has left the earlier one, once its restore has finished.
    pub fn fork(&self) -> Option<Fork> {
        let restore = self.restore().filter(|restore| restore.is_finished)?;
        let newest_old_chunk = chunks::newest_before(&self.kv, restore.first_new_chunk);
        Some(Fork { as_of: restore.as_of, newest_old_chunk, first_new_chunk: restore.first_new_chunk })
    }

    /// Call this before a restore changes anything. An unfinished one keeps its starting point.
    pub(crate) fn record_backup_stamp(&mut self) {
        if self.feature_level() >= LEDGER_LEVEL && self.restore().is_none_or(|restore| restore.is_finished) {
            let stamp = self.stamp();
            table::put(&mut self.kv, &system_key(system::BACKUP_STAMP), &stamp);
        }
    }

    /// Returns false if the correction had no effect.
    pub(crate) fn apply_correction(&mut self, correction: &Correction, time: i64) -> bool {
        match *correction {
            Correction::Revoke { ref name, version } => {
                if !trust::revoke_below(&mut self.kv, name, version) {
                    return false;
                }
                // A host that was readmitted is listed again when it connects.
                access::forget_key(&mut self.kv, name);
                events::record(&mut self.kv, time, messages::revocation_restored(name));
            }
            Correction::AdoptChunk { ino, index, chunk, ref view } => {
                let Some(file) = namespace::live(&self.kv, ino) else { return false };
                return self.chunks.adopt_chunk(&mut self.kv, (ino, index), &file.layout, chunk, view).is_some();
            }
            Correction::Quarantine { ino, .. } if namespace::live(&self.kv, ino).is_none() => return false,
            Correction::Quarantine { ino, ref quarantine } => self.add_quarantine(ino, quarantine),
            Correction::Release { ino } => self.release_quarantine(ino),
        }
        true
    }
}
