//! Reads the blobs of one backup while a prune may be moving them to other packs.

use crate::parallel::Shared;
use crate::storage::blobs::Blobs;
use crate::storage::damage::{Damage, Records};
use crate::storage::index::{Index, MAX_RELOADS, RetainedIndex};
use crate::storage::lock::Lock;
use crate::storage::store::Store;
use crate::{Backup, Error, Id, Monitor, Result};
use std::sync::Arc;

pub struct ReadSession {
    store: Arc<Store>,
    pub backup: Backup,
    retained: Arc<RetainedIndex>,
    index: Shared<Arc<Index>>,
    /// Keeps the data from being pruned if the backup is forgotten during the session.
    _lock: Option<Lock>,
}

impl ReadSession {
    pub fn open(store: &Arc<Store>, retained: &Arc<RetainedIndex>, backup: Id, monitor: &dyn Monitor) -> Result<Self> {
        let lock = Lock::if_writable(Lock::announce(store))?;
        let backup = store.load_backup(backup)?;
        let index = Shared::new(retained.refresh(store, monitor)?);
        Ok(Self { store: store.clone(), backup, retained: retained.clone(), index, _lock: lock })
    }

    /// Repeats `action` with a new index if it finds damage. Pruning replaces the index before it deletes a pack, so the damage
    /// is real if the index has not changed.
    pub fn read<T>(&self, monitor: &dyn Monitor, mut action: impl FnMut(Blobs) -> Result<T>) -> Result<T> {
        let mut reloads = 0;
        loop {
            let index = self.index.lock().clone();
            let blobs = Blobs { store: &self.store, index: &index, damaged_packs: &Shared::default() };
            let error = match action(blobs) {
                Err(error) if error.is_damage() => error,
                result => return result,
            };
            let latest = self.retained.refresh(&self.store, monitor)?;
            if latest.file_ids() == index.file_ids() || reloads == MAX_RELOADS {
                return Err(self.report(error, &blobs.damage([self.backup.id])));
            }
            *self.index.lock() = latest;
            reloads += 1;
        }
    }

    fn report(&self, error: Error, found: &Damage) -> Error {
        if let Err(forgotten @ Error::NoSuchBackup(_)) = self.store.load_snapshot(self.backup.id) {
            return forgotten;
        }
        // The target may be read-only, and the original error matters more.
        _ = Records::list(&self.store).and_then(|records| records.add(&self.store, found));
        error
    }
}
